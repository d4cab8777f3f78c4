"""What simulated peers publish, and what of it arrives at the others."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Self

from peer.errors import ProtocolError
from peer.learning.learner import Learner, Manifest, Vector
from peer.matching.base import Evidence
from peer.matching.panm.similarity import GradientEvidence
from peer.matching.panm.sketch import CountSketch
from peer.network.wire.vectors import Precision, decode_vector, encode_vector
from peer.plan import Plan
from peer.rounds import rules


def arrive(
    vector: Vector, plan: Plan, precision: Precision | None = None, *, trainable: int | None = None
) -> Vector | None:
    """Return a vector as it arrives, with the plan's precision unless told otherwise.

    None when the receiver would refuse it: not finite, or of a norm over the limit. Of a model,
    only the first `trainable` values count as weights.
    """
    precision = precision or plan.network.precision
    try:
        return decode_vector(
            [encode_vector(vector, precision)],
            vector.size,
            precision,
            plan.network.norm_limit,
            trainable,
        )
    except ProtocolError:
        return None


def offered(vector: Vector, plan: Plan, trainable: int) -> Vector:
    """Return a vector that nobody refuses, such as a coordinator's mean, as it arrives."""
    sent = arrive(vector, plan, trainable=trainable)
    return vector if sent is None else sent


@dataclass(frozen=True)
class Rules:
    """What snapshots are made by: plan, w_0 [trainable], and the sketch if one is used.

    `method` is the one by which they are compared; None for the plan's.
    """

    plan: Plan
    initial: Vector
    evidence: Evidence
    sketch: CountSketch | None
    method: str | None = None

    @classmethod
    def of(
        cls,
        plan: Plan,
        manifest: Manifest,
        initial: Vector,
        evidence: Evidence,
        method: str | None = None,
    ) -> Self:
        """Return the rules of a plan's peers, which begin with `initial` [e]."""
        sketch, trainable = None, manifest.trainable
        if rules.sketches(plan, evidence):
            sketch = CountSketch(trainable, plan.sketch_buckets(trainable), plan.seed)
        return cls(plan, initial[:trainable], evidence, sketch, method)


@dataclass(eq=False)
class SimulatedSnapshot:
    """The model `sent` [e] that a peer has made of `before` [e], with its `sketches` if known.

    Values are computed when they are asked for; what a receiver would refuse is None. An attacker
    may tell of the g of a `feigned` snapshot: nobody can check g.
    """

    rules: Rules
    before: Vector
    sent: Vector
    sketches: GradientEvidence | None = None
    feigned: SimulatedSnapshot | None = None
    offers_model: bool = True

    @cached_property
    def model(self) -> Vector | None:
        """The model [e] as it arrives."""
        if not self.offers_model:
            return None
        return arrive(self.sent, self.rules.plan, trainable=len(self.rules.initial))

    @cached_property
    def own(self) -> GradientEvidence:
        """What the peer compares others with: its g and h [trainable], or their sketches."""
        if self.sketches is not None:
            return self.sketches
        initial, sketch = self.rules.initial, self.rules.sketch
        g, h = (self.sent - self.before)[: len(initial)], self.sent[: len(initial)] - initial
        return GradientEvidence(*((g, h) if sketch is None else map(sketch.apply, (g, h))))

    def evidence(self) -> GradientEvidence | None:
        """Return the evidence as it arrives: both sketches, or g, and h from the model."""
        if self.rules.sketch is not None:
            g, h = self._arrived_sketches
        else:  # as large as two models: it is not kept
            g, w = arrive((self.feigned or self).own.g, self.rules.plan), self.model
            h = None if w is None else w[: len(self.rules.initial)] - self.rules.initial
        return None if g is None or h is None else GradientEvidence(g, h)

    @cached_property
    def _arrived_sketches(self) -> list[Vector | None]:
        told = (self.feigned or self).own.g, self.own.h
        return [arrive(part, self.rules.plan, rules.SKETCH_PRECISION) for part in told]

    def similarities(
        self, asked: Mapping[int, SimulatedSnapshot], learner: Learner, t: int
    ) -> dict[int, float]:
        """Return the answer to `Compare` in round t, of this snapshot's peer and its `learner`."""
        heard, evidence = sorted(asked.items()), self.rules.evidence
        if not heard or evidence is Evidence.NONE:
            return {}
        if evidence is Evidence.LOSS:
            models = {j: model for j, own in heard if (model := own.model) is not None}
            return rules.similarities_by_loss(models, lambda own: learner.train_losses(own, t))
        return self.compare_updates(heard)

    def compare_updates(self, heard: Iterable[tuple[int, SimulatedSnapshot]]) -> dict[int, float]:
        """Return s_ij by g and h, of each (j, snapshot) of `heard` whose evidence arrives."""
        by = self.rules
        told = ((j, found) for j, own in heard if (found := own.evidence()) is not None)
        return rules.similarities(
            by.plan, by.evidence, self.own, told, method=by.method, initial=by.initial
        )
