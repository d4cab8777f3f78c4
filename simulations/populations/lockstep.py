"""A population in lockstep: the programs of all peers advance together, request by request."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from peer.learning.blend.summary import ErrorSummary
from peer.learning.learner import LocalState, Manifest, Scores, Vector, columns_of
from peer.matching.base import MatcherSettings
from peer.matching.graphs import Neighbourhood, RoundGraphs
from peer.matching.indices import Without, others
from peer.matching.registry import create_matcher
from peer.metrics.rows import TrueClusters, precision_and_recall
from peer.plan import Plan
from peer.rounds import rules
from peer.rounds.blending import BLENDING
from peer.rounds.program import Consult, Evaluate, Program, round_of

if TYPE_CHECKING:
    from simulations.populations.attacks import Models, Threat

Row = dict[str, Any]
"""One peer's line of the metrics: t, index, cluster, accuracy, loss, bag, neighbours, precision,
recall, payload_received (bytes of models and evidence), diverged, epsilon, notes. JSON-able."""
Saved = dict[str, Any]
"""A state between two rounds: numbers, texts and arrays, in Python's containers."""


class Population(ABC):
    """The peers of `plan` in one place; `t` is the last finished round."""

    plan: Plan
    manifest: Manifest
    t = 0

    @property
    @abstractmethod
    def models(self) -> Models:
        """The model [e] that each peer has got from the others, before any fine-tuning."""

    @property
    @abstractmethod
    def exported(self) -> Models:
        """The model [e] that each peer evaluates and exports."""

    @abstractmethod
    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""

    @abstractmethod
    def tensors(self, i: int, model: Vector) -> LocalState:
        """Return all tensors of a `model` [e] of peer i by name, also those that it keeps."""

    @abstractmethod
    def saved(self) -> Saved:
        """Return all that the next round depends on, but for t. The next round may change it."""

    @abstractmethod
    def restore(self, t: int, saved: Saved) -> None:
        """Let a new population go on from what one of the same inputs has `saved` after round t."""

    def run(self, *, evaluate_every: int = 1) -> Iterator[list[Row]]:
        """Yield the rows of every round that is left, as each is finished.

        Accuracy and loss are None except in every `evaluate_every`-th round and the last.
        """
        while (t := self.t + 1) <= self.plan.rounds:
            yield self.step(evaluate=t % evaluate_every == 0 or t == self.plan.rounds)


class Lockstep(Population):
    """The peers of `plan`, all matching by `method` (which need not be the plan's own)."""

    def __init__(self, plan: Plan, method: str, graphs: RoundGraphs | None = None) -> None:
        """Without `graphs`, all peers reach each other. Raises UserError for an unknown method."""
        self.plan, self.method = plan, method
        self.absent: frozenset[int] = frozenset()
        """The peers that leave out the next round, as all others know. Only on graphs."""
        first = MatcherSettings.from_plan(plan, 0)
        self._neighbourhoods = [
            None if graphs is None else Neighbourhood(graphs, i) for i in range(plan.n)
        ]
        self.matchers = [
            create_matcher(method, replace(first, index=i).within(neighbourhood))
            for i, neighbourhood in enumerate(self._neighbourhoods)
        ]
        self.evidence = self.matchers[0].evidence
        self._clusters = TrueClusters(map(plan.cluster_of, range(plan.n)))
        self._quantised: dict[int, int] = {}  # bytes of this round's models
        self._conferred: dict[int, int] = {}  # bytes of this round's accounts, by receiver

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        self.t += 1
        plan, manifest = self.plan, self.manifest
        present = [i for i in range(plan.n) if i not in self.absent]
        programs = [self._program(i) for i in present]
        requests = self._advance(programs, [None] * len(programs))
        while not isinstance(requests[0], Evaluate):
            requests = self._advance(programs, self._answer(requests) or [None] * len(programs))
        payload = rules.Payload.of(plan, self.evidence, manifest.size, manifest.trainable)
        scores = self._evaluate() if evaluate else [None] * len(programs)
        ends = zip(present, requests, scores, strict=True)
        return [self._row(i, end, own, payload) for i, end, own in ends]

    def _program(self, i: int) -> Program:
        """Return peer i's program of the round that begins."""
        known = takers = others(self.plan.n, i)
        if (neighbourhood := self._neighbourhoods[i]) is not None:
            neighbourhood.enter(self.t)
            present = Without(known, self.absent)
            known = neighbourhood.sources(self.t, present)
            takers = neighbourhood.targets(self.t, present)
        matcher = self.matchers[i]
        return round_of(self.plan, i, matcher, self.t, known, finisher=BLENDING, takers=takers)

    @abstractmethod
    def _advance(self, programs: Sequence[Program], answers: Sequence[object]) -> list[Any]:
        """Give every program its answer, and return the next requests."""

    @abstractmethod
    def _answer(self, requests: Sequence[Any]) -> Sequence[object] | None:
        """Answer all peers' requests, which are of one kind; None if that kind has no answer."""

    @abstractmethod
    def _evaluate(self) -> Sequence[Scores | None]:
        """Return every peer's scores of its exported model."""

    @abstractmethod
    def _epsilon(self, i: int) -> float | None:
        """Return what peer i has spent of epsilon, None without privacy."""

    def _sizes(self, _receiver: int, /) -> dict[int, int]:
        """Return by sender the bytes of this round's quantised models, as a peer gets them."""
        return self._quantised

    def _consulted(
        self,
        requests: Sequence[Consult],
        honest: list[ErrorSummary | None],
        threat: Threat | None = None,
    ) -> list[list[ErrorSummary | None]]:
        """Return the answers to `Consult`, of all peers' own summaries."""
        given = honest if threat is None else threat.summaries(self.plan, honest)
        askers = zip(Without(range(len(honest)), self.absent), requests, strict=True)
        return [[given[j] for j in sorted((i, *own.peers))] for i, own in askers]

    def _row(self, i: int, end: Evaluate, scores: Scores | None, payload: rules.Payload) -> Row:
        bag = self.matchers[i].bag
        # In a mean of m networks, m - 1 parts and as many totals of 8 bytes a value travel.
        count = len(end.neighbours) if self.plan.by_sums else 0
        summed = 2 * 8 * self.manifest.size * count // (count + 1)
        received = payload.received(end.heard, end.arrived, self._sizes(i))
        return {
            "t": end.t,
            "index": i,
            "cluster": self.plan.true_cluster(i),
            **columns_of(scores),
            "bag": sorted(bag),
            "neighbours": end.neighbours,
            **precision_and_recall(self.method, bag, end.neighbours, i, self._clusters),
            "payload_received": received + self._conferred.get(i, 0) + summed,
            "diverged": end.diverged,
            "epsilon": self._epsilon(i),
            "notes": end.notes,
        }
