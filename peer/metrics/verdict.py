"""The verdict: whether the federation paid at one peer, against its best model alone.

`peer.learning.blend.comparison` computes it. This module imports neither torch nor numpy.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field, SerializerFunctionWrapHandler, model_serializer

MAX_SCORE = 1e100
"""Largest size of a score: sums and squares of many stay finite."""
OMITTED_IF_NONE = Field(exclude_if=lambda value: value is None)
"""For a key that an earlier release does not know, and may refuse even with a null."""
Score = Annotated[float, Field(ge=-MAX_SCORE, le=MAX_SCORE)]
PartName = Annotated[str, Field(pattern=r"^[a-z-]{1,32}$")]
Outcome = Literal["gain", "loss", "unclear", "too few rows"]
"""unclear: the interval includes 0."""
_OWN_BY_DEFAULT = frozenset({"network", "linear", "trees"})
"""The own parts of release 4d309dc, whose verdicts do not list them."""


class Verdict(BaseModel):
    """Two scores of the plan's headline metric on a peer's test rows, which no choice has seen.

    Scores are None where these rows do not define them. `interval` is the 95 % confidence interval
    of `difference`, None where the rows are too few for one.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    rows: int = Field(ge=0, le=2**40, description="number of test rows")
    federated: Score | None = Field(description="score of the exported model")
    alone: Score | None = Field(description="score of the best model alone")
    alone_model: PartName = Field(description="its kind, such as network, linear or trees")
    interval: tuple[Score, Score] | None = None
    maximise: bool = Field(default=True, description="whether a larger score is better")
    parts: dict[PartName, Annotated[float, Field(ge=0, le=1)]] = Field(
        default_factory=dict, max_length=16, description="weights of the blend; empty without one"
    )
    own_parts: frozenset[PartName] = Field(
        default=_OWN_BY_DEFAULT, max_length=32, description="the parts that are trained alone"
    )

    @model_serializer(mode="wrap")
    def _without_default_parts(self, serialise: SerializerFunctionWrapHandler) -> dict[str, Any]:
        fields: dict[str, Any] = serialise(self) | {"own_parts": sorted(self.own_parts)}
        if self.own_parts == _OWN_BY_DEFAULT:
            del fields["own_parts"]
        return fields

    @property
    def difference(self) -> float | None:
        """federated - alone, in the metric's unit: of an error, a negative one is a gain."""
        return None if self.federated is None or self.alone is None else self.federated - self.alone

    @property
    def outcome(self) -> Outcome:
        """What the interval allows to say."""
        if self.interval is None or self.difference is None:
            return "too few rows"
        low, high = self.interval
        if low <= 0 <= high:
            return "unclear"
        return "gain" if (low > 0) == self.maximise else "loss"
