"""What a model's card says of its pretrained base."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from peer.pretrained_plan import LoraPlan, PretrainedPlan

Reads = Literal["text", "images"]


@dataclass(frozen=True)
class BaseCard:
    """A base, and how it is used.

    `name` is that on the hub, if it is known, and `folder` where the owner has it instead. `digest`
    is 32 hex digits of its files. `columns`: those of a table that hold the text. `lora` has its
    rank and alpha; without it the base is frozen.
    """

    name: str | None
    folder: str | None
    digest: str
    reads: Reads
    options: PretrainedPlan = field(default_factory=PretrainedPlan)
    lora: LoraPlan | None = None
    columns: tuple[str, ...] = ()

    @property
    def title(self) -> str:
        """The base as --model names it."""
        return f"hf:{self.name or self.folder}"
