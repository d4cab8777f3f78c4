"""The matcher protocol: two questions a round, answered without I/O.

The live peer answers the matcher's need for similarities over ZeroMQ, the laboratory from a matrix
that holds all models; the matcher cannot tell which. It sees integer peer indices only.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Protocol, Self, cast

import numpy as np
import numpy.typing as npt

from peer.plan.periods import Periods

if TYPE_CHECKING:
    from peer.matching.graphs import Neighbourhood, RoundGraphs
    from peer.plan import Plan

Vector = npt.NDArray[np.float32]


class Evidence(StrEnum):
    """What a matcher must know of a candidate before it settles on its neighbours."""

    NONE = "none"
    LOSS = "loss"
    """s_ij = 1 / F_i(w_j): needs j's model."""
    GRADIENT = "gradient"
    """s_ij = alpha cos(g_i, g_j) + (1 - alpha) cos(h_i, h_j): needs j's g and h, or sketches."""
    DIRECTION = "direction"
    """s_ij = cos(h_i, h_j) corrected for the peers' own noise: needs the directory of sketches."""


@dataclass(frozen=True, kw_only=True)
class MatcherSettings:
    """What a matcher is built from: its peer's index, the plan's numbers, in the papers' symbols.

    Attributes:
        index: this peer's index i, in [0, n).
        n: number of peers in the federation.
        seed: the plan's seed, for draws that are made once (`fixed`).
        l: candidate list size. k: aggregation list size.
        t1: rounds of stage 1 (T1). tau: NAEM interval.
        clusters: true cluster of every index (length n), for `oracle` only; None where they are not
            known.
        private: whether the plan has differential privacy, which losses would circumvent.
        robust: whether the plan bounds the influence of one model, so that none is taken over.
        rounds: T. merge, merge_rounds: whom to average with in the last rounds, and how many
            those are (`peer.matching.merging`).
        degrees: the degree of each neighbour on a scenario's graph; None where all peers reach
            each other. Of arrows, the incoming ones count. It is renewed before each round.
        mixing: the mixing weight of each neighbour on that graph, which is renewed likewise. It is
            empty or None where the edges have none.
        validated_until: the last round that does not train on the validation samples of a blend.
        periods: where rounds go on after T, those that end with a usable model.
        by_sums: whether only masked sums leave a peer, so that it can choose nobody.
        guards_naem: whether NAEM has the guards that the paper lacks (`peer.matching.panm.naem`).
        by_gain: whether the plan's method leaves peers only where a test shows that this pays.
        classifies: whether losses are in nats. Only users' own methods read it.
        graphs: a scenario's whole graph in each round; None outside a scenario.
    """

    index: int
    n: int
    seed: int
    l: int  # noqa: E741 - the papers' symbol
    k: int
    t1: int
    tau: int
    clusters: tuple[int, ...] | None = None
    private: bool = False
    robust: bool = False
    rounds: int = 0
    merge: str | None = None
    merge_rounds: int = 0
    degrees: Mapping[int, int] | None = None
    mixing: Mapping[int, float] | None = None
    validated_until: int = 0
    periods: Periods | None = None
    by_sums: bool = False
    guards_naem: bool = True
    by_gain: bool = False
    classifies: bool = True
    graphs: RoundGraphs | None = None

    def within(self, neighbourhood: Neighbourhood | None) -> Self:
        """Return the settings of a peer on a scenario's graph, if it has a place there."""
        if neighbourhood is None:
            return self
        degrees, mixing = neighbourhood.degrees, neighbourhood.mixing
        return replace(self, degrees=degrees, mixing=mixing, graphs=neighbourhood.graphs)

    def merges(self, t: int) -> bool:
        """Tell whether round t is one of the `merge_rounds` before a usable model."""
        periods = self.periods or Periods(self.rounds, 1, self.rounds)
        return periods.merges(t, self.merge_rounds)

    @classmethod
    def from_plan(
        cls,
        plan: Plan,
        index: int,
        degrees: Mapping[int, int] | None = None,
        mixing: Mapping[int, float] | None = None,
    ) -> Self:
        """Return the settings of peer `index` of a federation."""
        return cls(
            index=index,
            n=plan.places,
            seed=plan.seed,
            l=plan.matching.l,
            k=plan.matching.k,
            t1=plan.t1,
            tau=plan.matching.tau,
            guards_naem=plan.matching.naem == "guarded",
            clusters=tuple(map(plan.cluster_of, range(plan.n))) if plan.knows_clusters else None,
            private=plan.privacy.enabled,
            robust=plan.defence.is_robust,
            rounds=plan.rounds,
            merge=plan.merge,
            merge_rounds=plan.matching.merge_rounds,
            degrees=degrees,
            mixing=mixing,
            validated_until=plan.validated_until,
            periods=None if plan.until is None else plan.periods,
            by_sums=plan.by_sums,
            by_gain=plan.groups_by_gain,
            classifies=plan.task.kind == "classification",
        )


class Matcher(Protocol):
    """Chooses, at one peer, whom to hear from and whom to average with.

    A round calls `candidates` once, then `settle` once. `known` is the sorted indices of the peers
    that take part in round t, as this peer knows them, without itself; it is the same in both
    calls. `similarities` maps every candidate that could be heard from to a finite s_ij; it is
    empty when `evidence` is NONE or `candidates` returned nothing. Both raise ValueError when an
    index lies outside `known` or t < 1.

    A matcher may have an attribute `weights`, a mapping: how much the models of N_i^t, and the
    peer's own by its index, count in the average after the last `settle`; they need not sum to 1.
    Without it, or where it is None, the plan's weighting decides. A matcher that must see the
    models before it decides is a `WeighingMatcher`, too.
    """

    evidence: ClassVar[Evidence]

    def candidates(self, t: int, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """Return the indices to hear from in round t (1-based), without repetition."""
        ...

    def settle(
        self,
        t: int,
        known: Sequence[int],
        similarities: Mapping[int, float],
        rng: np.random.Generator,
    ) -> list[int]:
        """Return the neighbours N_i^t to average with, sorted, and update the bag."""
        ...

    @property
    def bag(self) -> frozenset[int]:
        """Those this peer takes for its own cluster: B_i in stage 2, N_i^t in stage 1."""
        ...

    @property
    def notes(self) -> dict[str, Any]:
        """What the last `settle` has to say for the metrics (JSON-able; may be empty)."""
        ...

    def state(self) -> dict[str, Any]:
        """Return what must survive a restart, JSON-able."""
        ...

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        ...


Losses = Callable[[list[Vector]], list[float]]
"""Takes the mean loss of each model [e] on samples of the peer."""


class PulledModels(NamedTuple):
    """The models that have arrived from the peers that `settle` named.

    `accepted` and `refused` are those peers, sorted, by the verdict of the gate. `model` returns
    w_j^{t-1/2} [e] of one of them or of the peer itself; nobody may change it. `train_losses` are
    on the round's draw of training samples. `held_losses` are on the held-out samples; they equal
    `train_losses` at a peer that holds out none.
    """

    accepted: list[int]
    refused: list[int]
    model: Callable[[int], Vector]
    train_losses: Losses
    held_losses: Losses


class Choice(NamedTuple):
    """The accepted peers to average with, sorted, and their `weights` as a `Matcher` has them.

    `take_over`: the peer drops its own model and its momentum, and goes on from the model of its
    one neighbour. With clipping or a robust rule in the plan, it averages with that one instead.
    """

    neighbours: list[int]
    weights: Mapping[int, float] | None = None
    take_over: bool = False


class WeighingMatcher(Protocol):
    """A matcher with a third question, which a round asks once after `settle`."""

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:
        """Return which of the accepted models count, and how much."""
        ...


def choice_of(
    matcher: object, pulled: PulledModels, rng: Callable[[], np.random.Generator]
) -> Choice:
    """Return the answer of a `WeighingMatcher`; of another, all accepted peers and its weights."""
    if hasattr(matcher, "weigh"):
        return cast("WeighingMatcher", matcher).weigh(pulled, rng())
    return Choice(pulled.accepted, getattr(matcher, "weights", None))
