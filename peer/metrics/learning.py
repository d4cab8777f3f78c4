"""How the learning of a site has gone in one round."""

from __future__ import annotations

from typing import Annotated, Final

from pydantic import BaseModel, ConfigDict, Field

from peer.metrics.verdict import MAX_SCORE, OMITTED_IF_NONE
from peer.plan.tables.common import LEAST_SHARED

TRAIN: Final = "train/"
VALIDATION: Final = "validation/"
"""With these begin the names that tables and trackers have for the figures."""
MOST_RETURNED: Final = 32
"""[choice] Numbers of a step that are recorded; every row of a run has them."""

Numbers = Annotated[dict[str, float | None], Field(max_length=MOST_RETURNED)]


class Learning(BaseModel):
    """The figures of a round that come of no test sample. Those that are not finite become null."""

    model_config = ConfigDict(extra="ignore", frozen=True, ser_json_inf_nan="null")

    training_loss: Annotated[float | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="the mean loss of the round's batches, at most of the last 100, where panmesh "
        "trains a torch module",
    )
    returned: Annotated[Numbers | None, OMITTED_IF_NONE] = Field(
        default=None, description="the numbers that your training step has returned, by name"
    )
    validation: Annotated[Numbers | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="the main metric and the loss of the round's model, on samples that it has "
        "not been trained on and that do not test",
    )
    validation_samples: Annotated[int | None, OMITTED_IF_NONE] = Field(
        default=None, description="the number of those samples, where it is known"
    )

    @property
    def figures(self) -> dict[str, float]:
        """The figures that can be added up, by names such as train/loss and validation/accuracy."""
        of_training = {"loss": self.training_loss, **(self.returned or {})}
        named = {TRAIN + name: value for name, value in of_training.items()}
        named |= {VALIDATION + name: value for name, value in (self.validation or {}).items()}
        return {
            name: value
            for name, value in named.items()
            if value is not None and abs(value) <= MAX_SCORE
        }

    def for_others(self) -> Learning | None:
        """Return what of it may leave the site. A step may return anything of its samples, and the
        score of one or two samples would tell of these."""
        is_of_few = self.validation_samples is not None and self.validation_samples < LEAST_SHARED
        validation = None if is_of_few else self.validation
        told = Learning(training_loss=self.training_loss, validation=validation)
        return told if told.figures else None
