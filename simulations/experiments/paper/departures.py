"""Where the plans of a study depart from a paper, and the keys that restore the paper's rules."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter

from peer.plan import Plan
from peer.plan.safety import set_keys
from simulations.experiments.paper.table import PANM, PaperSetup
from simulations.running.maker import ComputeOptions
from simulations.running.study import Study

_BY_LOSS = ("panm-loss", "pens", "ifca")
_LOSS_SAMPLES = "matching.loss_samples"


@dataclass(frozen=True)
class _Rule:
    """A key whose default departs from a paper; `otherwise` says what the default does."""

    key: str
    in_paper: str | float
    methods: Sequence[str]
    otherwise: str
    matters: Callable[[Plan], bool] = lambda _: True


def _has_stage_two(plan: Plan) -> bool:
    return plan.t1 < plan.rounds


_RULES = (
    _Rule(
        "matching.evidence",
        "exact",
        ("panm-grad",),
        "panm-grad estimates its cosines from sketches, and the paper computes them exactly",
    ),
    _Rule(
        "matching.fade",
        0.0,
        ("panm-grad",),
        "panm-grad lets the weight alpha fade, and the paper keeps it constant",
    ),
    _Rule(
        "matching.naem",
        "paper",
        PANM,
        "PANM changes a bag only if it finds two clear groups, and the paper takes every fit",
        matters=_has_stage_two,
    ),
    _Rule(
        "cfl.rule",
        "paper",
        ("cfl",),
        "The rule contrast splits by mean cosines, and the paper's by its bound on gamma",
    ),
)

_PARAMETERS = {
    "": "name n seed rounds method model data",
    "matching": "l k t1 tau alpha fade evidence sketch_buckets loss_samples naem",
    "partition": "kind clusters train_per_peer test_per_peer",
    "training": "epochs batch lr lr_decay momentum",
    "central": "clusters fraction redraws",
    "cfl": "rule eps1 eps2 scale gamma permute",
}
"""By table, the keys that are parameters of the papers' methods, or have a sentence of their own.
Any other key that a plan sets is named, so that a new key cannot depart without a word."""


def by_paper_rules(study: Study) -> Study:
    """Return the study with the papers' rules for the papers' methods; rivals stay as they are.

    A key that the study's settings name, as they do those of `--set`, keeps its value.
    """
    named = {key for setting in study.settings for key in setting.changes}
    most_samples = max(cell.plan.partition.train_per_peer or 1 for cell in study.cells)
    variants = []
    for variant in study.variants:
        rules = {rule.key: rule.in_paper for rule in _RULES if variant.method in rule.methods}
        if variant.method in _BY_LOSS:
            rules[_LOSS_SAMPLES] = most_samples
        changes = {key: value for key, value in rules.items() if key not in named}
        variants.append(replace(variant, changes={**changes, **variant.changes}))
    return replace(study, variants=variants)


def rule_departures(plans: Sequence[Plan]) -> list[str]:
    """Return a sentence for each departure of the plans that `by_paper_rules` can remove."""
    sentences = []
    for rule in _RULES:
        concerned = [plan for plan in plans if plan.method in rule.methods and rule.matters(plan)]
        values = [value for value in map(attrgetter(rule.key), concerned) if value != rule.in_paper]
        if values:
            where = "" if len(values) == len(concerned) else ", in some lines only"
            sentences.append(f"{rule.otherwise} ({rule.key} = {_listed(values)}{where}).")
    if drawing := [plan for plan in plans if _draws_loss_samples(plan)]:
        sentences.append(
            f"The losses of {_listed((plan.method for plan in drawing), 'and')} are taken on "
            f"{_values(drawing, _LOSS_SAMPLES)} of {_values(drawing, 'partition.train_per_peer')} "
            f"training samples, and the paper takes them on all ({_LOSS_SAMPLES})."
        )
    return sentences


def other_departures(
    plans: Sequence[Plan], setup: PaperSetup | None, compute: ComputeOptions
) -> list[str]:
    """Return a sentence for each departure that remains under the papers' rules.

    `setup` is None for a table that is in neither paper.
    """
    if setup is None:
        return ["This table is in neither paper.", *_open_points(plans)]
    sentences = [*_of_setup(plans, setup, compute), *_open_points(plans)]
    if added := [f"{key} = {attrgetter(key)(plan)}" for plan in plans for key in _added(plan)]:
        sentences.append(f"Beyond the paper's parameters, the runs set {_listed(added, 'and')}.")
    if compute.precision != "float32":
        sentences.append(f"Products are computed in {compute.precision}.")
    return sentences


def _draws_loss_samples(plan: Plan) -> bool:
    samples = plan.partition.train_per_peer or 0
    return plan.method in _BY_LOSS and plan.matching.loss_samples < samples


def _of_setup(plans: Sequence[Plan], setup: PaperSetup, compute: ComputeOptions) -> Iterator[str]:
    texts = compute.sources.texts
    data = [texts.data or plan.data for plan in plans]
    if set(data) != set(setup.data):
        yield f"The data are {_listed(data, 'and')}; the paper has {_listed(setup.data, 'and')}."
    for key, in_paper in setup.values.items():
        used = [attrgetter(key)(plan) for plan in plans if plan.traits.reads(key)]
        if others := [value for value in used if value not in in_paper]:
            yield f"{key} is {_listed(others)}; the paper has {_listed(in_paper)}."
    if setup.test_samples is not None:
        yield (
            f"All peers are tested on one pool of up to {_values(plans, 'partition.test_per_peer')}"
            f" images; in the paper each has a local test set of {setup.test_samples}."
        )
    yield (
        f"The model ({texts.model or _values(plans, 'model')}), its optimiser and the size "
        f"({_values(plans, 'rounds')} rounds; {_values(plans, 'partition.train_per_peer')} "
        "training samples a peer) are chosen here, and may differ from the paper's."
    )


def _open_points(plans: Sequence[Plan]) -> Iterator[str]:
    """Yield what panmesh decides for the plans' methods where the papers give no rule, or where
    a rule of ours brings further departures with it."""
    if any(plan.method == "pens" and _has_stage_two(plan) for plan in plans):
        yield (
            "pens keeps the peers that it chose in more than k / l of their meetings; its authors "
            "have one threshold for all peers."
        )
    if any(plan.method == "ifca" and plan.central.redraws for plan in plans):
        yield "ifca redraws its initial models until each suits some peer best (central.redraws)."
    if any(plan.method in PANM for plan in plans):
        yield (
            "NSMC draws its candidates from outside the last neighbours; the paper names no such "
            "exclusion."
        )
    splitting = [plan.cfl for plan in plans if plan.method == "cfl"]
    if splitting:
        yield "The halves of a split begin with their own updates; the paper leaves that open."
    by_contrast = [cfl for cfl in splitting if cfl.rule == "contrast"]
    if any(cfl.scale == "relative" for cfl in by_contrast):
        yield (
            "Under contrast, the halves of a split inherit the largest norm; the paper takes each "
            "cluster's own (cfl.rule)."
        )
    if any(cfl.eps1 is None for cfl in by_contrast):
        yield (
            "Under contrast, eps1 is at least 0.4 of the largest member's norm, and the first "
            "split may wait for the common model to learn; the paper has neither (cfl.eps1)."
        )
    if any(cfl.rule == "paper" and cfl.gamma is None for cfl in splitting):
        yield "cfl estimates gamma from the cosines; the paper takes it as given (cfl.gamma)."


def _added(plan: Plan) -> Iterator[str]:
    for key in set_keys(plan):
        table, _, name = key.rpartition(".")
        if name not in _PARAMETERS.get(table, "").split():
            yield key


def _values(plans: Iterable[Plan], key: str) -> str:
    return _listed(map(attrgetter(key), plans))


def _listed(values: Iterable[object], conjunction: str = "or") -> str:
    *first, last = dict.fromkeys(map(str, values))
    return f"{', '.join(first)} {conjunction} {last}" if first else last
