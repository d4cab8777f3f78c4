"""What a model keeps of the code that it was trained with: its outputs for a made-up input.

Tensors' names and shapes do not tell one `forward` from another, but these outputs do. No sample
of the user's enters them. `peer.learning.modules.probing` computes them.
"""

from __future__ import annotations

import math
from typing import Annotated, Final, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

MOST_VALUES: Final = 1 << 25
"""Values of one made-up batch. An export may come from anybody, and names the shapes."""
MOST_ROWS: Final = 256

_Finite = Annotated[float, Field(allow_inf_nan=False)]
_Shape = Annotated[tuple[Annotated[int, Field(ge=1, le=MOST_VALUES)], ...], Field(max_length=8)]


class _Record(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class Answer(_Record):
    """A few weighted `sums` of a batch's outputs, and the `tolerance` that rounding needs."""

    sums: Annotated[tuple[_Finite, ...], Field(max_length=16)]
    tolerance: _Finite

    def is_like(self, other: Answer) -> bool:
        """Tell whether two answers differ by no more than rounding."""
        if len(self.sums) != len(other.sums):
            return False
        tolerance = max(self.tolerance, other.tolerance)
        return all(abs(a - b) <= tolerance for a, b in zip(self.sums, other.sums, strict=True))


class MadeUpInput(_Record):
    """Batches of so many `rows`, with the `shapes` of a sample's inputs, and for each input the
    number that it stays `below` if it has whole numbers."""

    rows: Annotated[int, Field(ge=2, le=MOST_ROWS)]
    shapes: Annotated[tuple[_Shape, ...], Field(max_length=32)]
    below: Annotated[tuple[Annotated[int, Field(ge=1, lt=2**63)], ...], Field(max_length=32)]

    @property
    def values(self) -> int:
        """The number of values of one sample."""
        return sum(map(math.prod, self.shapes))

    @model_validator(mode="after")
    def _check_size(self) -> Self:
        if self.rows * self.values > MOST_VALUES:
            raise ValueError(f"a made-up batch has at most {MOST_VALUES:,} values")
        return self


class CodeProbe(_Record):
    """The `answers` of a module to some batches of an `input`; None where it has raised an error.

    `layout` is the digest of the names and shapes of the module's tensors.
    """

    input: MadeUpInput
    layout: Annotated[str, Field(pattern=r"^[0-9a-f]{1,64}$")]
    answers: Annotated[tuple[Answer | None, ...], Field(max_length=8)]

    def is_comparable(self, other: CodeProbe) -> bool:
        """Tell whether both have asked the same of modules with the same tensors."""
        return (self.input, self.layout) == (other.input, other.layout)

    def is_like(self, other: CodeProbe) -> bool:
        """Tell whether two comparable probes are of code that computes the same.

        A batch that only one of them refuses does not count, so code may begin to check its inputs.
        """
        pairs = zip(self.answers, other.answers, strict=False)
        verdicts = [own.is_like(theirs) for own, theirs in pairs if own and theirs]
        return bool(verdicts) and all(verdicts)

    def differs_from(self, other: CodeProbe) -> bool:
        """Tell whether two probes show that their code differs."""
        return self.is_comparable(other) and not self.is_like(other)


class Probes(_Record):
    """The probes of a checkpoint.

    That `of_code` has made-up weights, too, so it is the same in every round and at every member.
    That `of_model` has the trained weights, and so notices whatever matters to this very model. It
    needs a second module, so only the usable models have it.
    """

    of_code: CodeProbe
    of_model: CodeProbe | None = None
