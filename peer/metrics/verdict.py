"""The verdict: whether the federation paid at one peer, against its best model alone.

`peer.learning.blend.comparison` computes it. This module imports neither torch nor numpy.
"""

from __future__ import annotations

import math
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field, field_serializer, model_validator

from peer.metrics.difference import LEAST_UNITS, Errors, of_site
from peer.metrics.difference import MAX_SCORE as MAX_SCORE  # noqa: PLC0414
from peer.metrics.difference import Outcome as Outcome  # noqa: PLC0414
from peer.migrate import verdicts

OMITTED_IF_NONE = Field(exclude_if=lambda value: value is None)
"""For a key that is mostly without a value, and is then left out of files and messages."""
Score = Annotated[float, Field(ge=-MAX_SCORE, le=MAX_SCORE)]
PartName = Annotated[str, Field(pattern=r"^[a-z-]{1,32}$")]
Flaw = Literal["not-finite"]
_Sentence = Annotated[str, Field(max_length=300)]
MOST_NEEDED = 1_000_000
"""`rows_needed` at most."""
ONE_CLASS = "one-class"
"""The kind of the warning that all test rows are of one class."""
KEPT_MODEL = "kept-model"
"""That of the warning that a device has kept its model, since a renewal was clearly worse."""
STEP_FAILS = "step-fails"
"""That of the warning that a user's step trains no more, as when its schedule has ended."""
AT_CHANCE = "at-chance"
"""That of the warning that the test rows show a model to have learned next to nothing."""
WITHOUT_FEDERATION = {
    "network": "the model alone, which the site trained without the federation",
    "initial": "the module as it was brought, without the federation's training",
}
"""What a single network is that has nothing of the federation, by the name of its candidate."""
_NOT_OF_ANSWERS = frozenset({KEPT_MODEL, STEP_FAILS})
_IF_AT_CHANCE = (
    "check the site's sensor, inputs and labels, or the training if most sites are at chance"
)
_OWN_BY_DEFAULT = frozenset({"network", "linear", "trees"})
"""The usual own parts. A verdict lists its own parts only if they are others."""
_FROM_SUMS = ("common-", "group-", "personal-")


class NetworkScores(BaseModel):
    """The figures of the single network that stands for an ensemble, on the verdict's test rows."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    candidate: PartName = Field(description="its name among the members; network is the own one")
    score: Score | None = Field(description="as `federated` is of the ensemble")
    error: Score | None = Field(description="in the measure that decides the outcome")

    @property
    def is_without_federation(self) -> bool:
        """Whether it is the model alone, or the module as it was brought."""
        return self.candidate in WITHOUT_FEDERATION


class Verdict(BaseModel):
    """Two scores of the plan's headline metric on a peer's test rows, which no choice has seen.

    Scores are None where these rows do not define them. `interval` is the 95 % confidence interval
    of `difference`, None where the rows are too few for one. The `outcome` goes by `error`, and by
    that interval in a verdict without one, such as that of a user's `evaluate`.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    rows: int = Field(ge=0, le=2**40, description="number of test rows")
    federated: Score | None = Field(description="score of the exported model")
    alone: Score | None = Field(description="score of the best model alone")
    alone_model: PartName = Field(description="its kind, such as network, linear or trees")
    interval: tuple[Score, Score] | None = None
    """The 95 % interval of `difference`; null with too few rows."""
    maximise: bool = Field(default=True, description="whether a larger score is better")
    parts: dict[PartName, Annotated[float, Field(ge=0, le=1)]] = Field(
        default_factory=dict,
        max_length=16,
        description="weights of the ensemble; empty without one",
    )
    own_parts: frozenset[PartName] = Field(
        default=_OWN_BY_DEFAULT,
        max_length=32,
        exclude_if=lambda parts: parts == _OWN_BY_DEFAULT,
        description="the parts that are trained alone",
    )
    error: Annotated[Errors | None, OMITTED_IF_NONE] = None
    """The errors that decide the outcome."""
    network: Annotated[NetworkScores | None, OMITTED_IF_NONE] = None
    """The single network beside an ensemble: its `candidate`, `score` and `error`."""
    probes: Annotated[tuple[Score, ...] | None, OMITTED_IF_NONE] = Field(
        default=None,
        max_length=2,
        description="scores of networks that all sites have, which are equal on equal test rows",
    )
    isolated: bool = Field(default=False, description="whether the peer learned with nobody")
    positive: _Sentence | None = Field(default=None, description="the positive one of two classes")
    metrics: dict[PartName, Score | None] = Field(
        default_factory=dict, max_length=16, description="more scores of the exported model"
    )
    warnings: dict[PartName, _Sentence] = Field(
        default_factory=dict, max_length=4, description="faults of the exported model, by kind"
    )
    measured_by: Annotated[Literal["evaluate", "nothing"] | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="evaluate: the user's function decides, by `interval`; nothing: there is none, "
        "and panmesh is not sure what to measure",
    )
    augmented: Annotated[bool | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="set where the task's measure decides for a step that augments its inputs",
    )
    shared: Annotated[bool | None, OMITTED_IF_NONE] = Field(
        default=None, description="set where evaluate is known to test all sites on the same rows"
    )
    flaw: Annotated[Flaw | None, OMITTED_IF_NONE] = Field(
        default=None, description="a fault of evaluate, for which there is no interval"
    )
    by_app: Annotated[Literal["fair", "optimistic"] | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="set if a Flower app has scored; optimistic if the same data have chosen",
    )

    @model_validator(mode="before")
    @classmethod
    def _converted(cls, fields: Any) -> Any:
        return verdicts.converted(fields)

    @field_serializer("own_parts")
    def _in_order(self, parts: frozenset[str]) -> list[str]:
        return sorted(parts)

    @property
    def is_by_task(self) -> bool:
        """Whether panmesh's own measure of the task decides."""
        return self.measured_by is None

    @property
    def difference(self) -> float | None:
        """federated - alone, in the metric's unit: of an error, a negative one is a gain."""
        return None if self.federated is None or self.alone is None else self.federated - self.alone

    @property
    def deciding_error(self) -> Errors | None:
        """The `error`, unless it is of a measure that was guessed, and so decides nothing."""
        return None if self.measured_by == "nothing" else self.error

    @property
    def is_like_a_constant(self) -> bool:
        """Whether it has a warning about the model's answers, and not only about its training."""
        return bool(self.warnings.keys() - _NOT_OF_ANSWERS)

    @property
    def is_at_chance(self) -> bool:
        """Whether its model has learned next to nothing, so that beating another one is no gain."""
        return AT_CHANCE in self.warnings

    def at_chance(self, evidence: str) -> Verdict:
        """Return it with that warning, in place of the weaker ones about the model's answers."""
        kept = {kind: own for kind, own in self.warnings.items() if kind in _NOT_OF_ANSWERS}
        warning = f"is at chance, as {evidence}; {_IF_AT_CHANCE}"
        return self.model_copy(update={"warnings": kept | {AT_CHANCE: warning}})

    @property
    def is_own_only(self) -> bool:
        """Whether the exported model is a blend of models that were all trained alone."""
        used = {name for name, weight in self.parts.items() if weight > 0}
        return bool(used) and used <= self.own_parts

    @property
    def has_chosen_alone(self) -> bool:
        """Whether the user's own score has chosen the model alone as the site's network."""
        return self.measured_by == "evaluate" and "network" in self.parts

    @property
    def has_sums(self) -> bool:
        """Whether the exported model has a part that all members have fitted from sums."""
        return self.from_sums > 0

    @property
    def from_sums(self) -> float:
        """The weight of those parts."""
        return sum(w for n, w in self.parts.items() if n.startswith(_FROM_SUMS))

    @property
    def is_apart(self) -> bool:
        """Whether the federation has no merit in the exported model, however good it is."""
        return self.is_own_only or self.isolated

    @property
    def has_no_gain(self) -> bool:
        """Whether it reads "no gain": the site is apart, and its model is not shown to be worse."""
        return self.is_apart and self.outcome != "loss" and self.measured_by != "nothing"

    @property
    def outcome(self) -> Outcome:
        """What the test rows allow to say of the federation."""
        if self.measured_by == "nothing":
            return "unclear"
        found = self._headline_outcome() if self.error is None else of_site(self.error).outcome
        return "unclear" if found == "gain" and (self.is_apart or self.is_at_chance) else found

    def _headline_outcome(self) -> Outcome:
        if self.interval is None or self.difference is None:
            return "too few rows"
        low, high = self.interval
        if low <= 0 <= high:
            return "unclear"
        return "gain" if (low > 0) == self.maximise else "loss"

    @property
    def rows_needed(self) -> int | None:
        """About how many test rows would tell a difference of the measured size, four times in
        five. None if the verdict tells already, or if the difference is near 0 or the luck."""
        error = self.deciding_error
        if error is None or self.is_apart or self.outcome in ("gain", "loss"):
            return None
        # [choice] The estimate divides by the difference's square. Within one standard error of
        # 0, it would change tenfold from one verdict to the next.
        if abs(error.federated - error.alone) <= error.standard_error:
            return None
        if self.is_at_chance:
            return None
        if ONE_CLASS in self.warnings:  # the errors on the other classes are unknown
            return None
        # 2.8 standard errors are 1.96 for the interval, and 0.84 for a power of 80 %.
        wanted = abs(error.federated - error.alone) / 2.8
        if wanted <= error.luck:  # more test rows do nothing about that
            return None
        by_rows = error.standard_error**2 - error.luck**2
        ratio = by_rows / max(wanted**2 - error.luck**2, 1 / MAX_SCORE)
        times = max(min(ratio, MOST_NEEDED**2), 2, 2 * LEAST_UNITS / error.units)
        rows = min(max(self.rows, 1) * times, MOST_NEEDED)
        return int(round(rows, 1 - int(math.log10(rows))))
