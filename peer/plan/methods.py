"""The table of methods: what each is, which keys of the plan it reads, and what others must know.

One line here describes a built-in method to all others: nobody else compares names of methods. A
method of one's own (`peer.matching.registry`) needs no line: `traits_of` takes it for a gossip
method that may read every key. Imports neither torch nor numpy.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

Family = Literal["alone", "gossip", "central", "sums"]
"""No exchange at all; peers among themselves; a coordinator and its peers; masked sums alone."""

_MIX = frozenset({"k", "weighting", "merge", "merge_rounds", "outer_momentum", "ema"})
_SEARCH = _MIX | {"l", "t1"}
_PANM = _SEARCH | {"tau", "naem"}
_GRAPH = (_MIX - {"k", "weighting"}) | {"evidence", "sketch_buckets"}


@dataclass(frozen=True)
class Gate:
    """A method's own numbers of the gate: `gate_samples` and so on of [defence]."""

    samples: int
    share: float
    ratio: float
    margin: float


USUAL_GATE = Gate(samples=60, share=0.25, ratio=1.1, margin=0.02)
"""The gate of a plan that asks for one by a method that has none of its own."""


@dataclass(frozen=True)
class MethodTraits:
    """What a method is.

    Attributes:
        family: who exchanges models with whom.
        matcher: module of `peer.matching` that registers it; empty for a central method.
        search: how its stage 1 looks for the own cluster: as PANM, as PENS, or not at all.
        chooses_by_loss: whether losses on a peer's training samples decide whose model it takes.
        needs_clusters: whether it must be told the true clusters.
        needs_n: whether it draws a graph of all n peers, so that the membership cannot be open.
        several_models: whether the coordinator holds c models from the start.
        sends_updates: whether peers send the coordinator updates instead of models, and it keeps
            a parameter tree.
        matching, central: the keys of [matching] and [central] that it reads; None for all.
        validates: whether it holds out samples as the gate does, to judge models by them.
        sketch_buckets, merge, outer_momentum, proximal, quantisation: its own defaults of these
            keys of the plan.
        momentum_with_adamw: whether its own outer momentum holds with AdamW, too.
        t1_share: the share of the rounds that its stage 1 has where the plan says nothing.
        prior, blend: whether training.prior and final.blend are on where the plan says nothing.
        gate: its own gate, where the plan says nothing of one.
    """

    family: Family = "gossip"
    matcher: str = ""
    search: Literal["nsmc", "pens"] | None = None
    chooses_by_loss: bool = False
    needs_clusters: bool = False
    several_models: bool = False
    sends_updates: bool = False
    matching: frozenset[str] | None = None
    central: frozenset[str] | None = None
    sketch_buckets: int | None = None
    merge: str | None = None
    outer_momentum: float = 0.0
    proximal: float = 0.0
    quantisation: float = 0.0
    validates: bool = False
    momentum_with_adamw: bool = True
    t1_share: float = 0.5
    prior: bool = False
    blend: bool = False
    gate: Gate | None = None
    needs_n: bool = False

    @property
    def is_central(self) -> bool:
        """Whether a coordinator runs it: it has no matcher then."""
        return self.family == "central"

    @property
    def is_alone(self) -> bool:
        """Whether by it no peer ever needs another."""
        return self.family == "alone"

    def reads(self, key: str) -> bool:
        """Tell whether a dotted key of the plan matters to the method."""
        table, _, name = key.partition(".")
        match table:
            case "matching":
                return self.matching is None or name in self.matching
            case "central":
                return self.central is None or name in self.central
            case "cfl":
                return self.sends_updates or self.central is None
            case "defence":
                return self.family not in ("alone", "sums")
            case "network" if name == "quantisation":
                return self.family == "gossip"
        return True


def _gossip(matcher: str, matching: frozenset[str], **traits: Any) -> MethodTraits:
    return MethodTraits("gossip", matcher, matching=matching, central=frozenset(), **traits)


METHODS = {
    "auto": _gossip(
        "auto.gated_panm",
        _SEARCH | {"loss_samples", "tau"},
        t1_share=1 / 3,
        gate=Gate(samples=20, share=0.1, ratio=1.5, margin=0.3),
        merge="bag",
        outer_momentum=0.5,
        momentum_with_adamw=False,
        quantisation=4.0,
        prior=True,
        blend=True,
    ),
    "dac": _gossip("rivals.dac", _MIX | {"loss_samples"}, chooses_by_loss=True),
    "ditto": _gossip("rivals.ditto", (_MIX - {"ema"}) | {"proximal"}, proximal=0.1),
    "dpfl": _gossip("rivals.dpfl", _MIX | {"l"}, chooses_by_loss=True, validates=True),
    "dpsgd": _gossip("rivals.dpsgd", _MIX - {"weighting"}, needs_n=True),
    "epidemic": _gossip("rivals.epidemic", _MIX, needs_n=True),
    "fedfomo": _gossip(
        "rivals.fedfomo", (_MIX - {"k", "weighting"}) | {"l"}, chooses_by_loss=True, validates=True
    ),
    "fixed": _gossip("rivals.baselines", _MIX, needs_n=True),
    "kith": _gossip(
        "auto.kith",
        _MIX | {"l", "loss_samples", "sketch_buckets"},
        sketch_buckets=512,
        merge="bag",
        outer_momentum=0.5,
        quantisation=4.0,
        gate=Gate(samples=20, share=0.1, ratio=1.5, margin=0.3),
    ),
    "local": MethodTraits("alone", "rivals.baselines", matching=frozenset(), central=frozenset()),
    "oracle": _gossip("rivals.baselines", _MIX, needs_clusters=True),
    "oracle-mean": _gossip("rivals.baselines", _MIX - {"k"}, needs_clusters=True),
    "panm-grad": _gossip(
        "panm.matcher", _PANM | {"alpha", "evidence", "fade", "sketch_buckets"}, search="nsmc"
    ),
    "panm-loss": _gossip(
        "panm.matcher", _PANM | {"loss_samples"}, search="nsmc", chooses_by_loss=True
    ),
    "pfedgraph": _gossip("rivals.pfedgraph", _GRAPH),
    "pfedgraph-panm": _gossip("rivals.pfedgraph", _GRAPH | {"alpha", "fade"}),
    "pens": _gossip("rivals.pens", _SEARCH | {"loss_samples"}, search="pens", chooses_by_loss=True),
    "random": _gossip("rivals.baselines", _MIX),
    "fedavg": MethodTraits(
        "central",
        matching=frozenset({"weighting"}),
        central=frozenset({"fraction", "quantisation"}),
    ),
    "ifca": MethodTraits(
        "central",
        chooses_by_loss=True,
        several_models=True,
        matching=frozenset({"weighting", "loss_samples"}),
        central=frozenset({"fraction", "clusters", "redraws", "quantisation"}),
    ),
    "cfl": MethodTraits("central", sends_updates=True),
}
"""The built-in methods by name: those among peers in alphabetical order, then the central ones."""

BY_SUMS = {
    name: MethodTraits(
        "sums", matching=frozenset({"weighting"}), central=frozenset(), prior=on, blend=on
    )
    for name, on in (("auto", True), ("fedavg", False))
}
"""What is left of the methods that can do without single models, under `share = "sums"`: the mean
of all networks, and their final steps."""

VARIANTS = frozenset({"dac", "ditto", "dpfl", "fedfomo", "pens", "pfedgraph", "pfedgraph-panm"})
"""Rivals that differ from their authors' code, as methods.md lists. Comparisons say so."""

AUTO = "auto"
"""The method that is recommended for one's own data."""
TABLE_TRAINING = {
    "optimiser": "adamw", "batch": 32, "lr": 0.01, "lr_decay": 0.9, "weight_decay": 0.1,
}  # fmt: skip
"""[choice] The [training] of the plans that panmesh writes for tables."""
ALONE = "local"
"""The method without any exchange: what learning together is measured against."""


_OF_OTHERS = MethodTraits()
"""Made once: every peer of a population asks several times a round."""
_own_traits: list[Callable[[str], MethodTraits | None]] = []


def offer_own_traits(find: Callable[[str], MethodTraits | None]) -> None:
    """Let `traits_of` ask `find` about names that are not built in.

    What it returns must give a plan the digest that the plan has without it.
    """
    _own_traits.append(find)


def traits_of(name: str) -> MethodTraits:
    """Return what the named method is; of a name that nobody describes, what anybody may assume."""
    if name in METHODS:
        return METHODS[name]
    for find in _own_traits:
        if (traits := find(name)) is not None:
            return traits
    return _OF_OTHERS


def central_methods() -> list[str]:
    """Return the methods that a coordinator runs."""
    return [name for name, own in METHODS.items() if own.is_central]
