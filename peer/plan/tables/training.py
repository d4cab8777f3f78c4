"""The plan's tables about local training, and about the final model."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

from pydantic import (
    Field,
    SerializationInfo,
    SerializerFunctionWrapHandler,
    ValidationError,
    ValidatorFunctionWrapHandler,
    field_validator,
    model_serializer,
    model_validator,
)

from peer.plan.fitted_keys import FITTABLE, from_words, in_words
from peer.plan.tables.common import PlanTable

LEAST_IN_ROUND: Final = 10
"""[choice] Rows that a round must train on, where the mean of the networks has no noise."""


class TrainingPlan(PlanTable):
    """Local training: momentum SGD, AdamW or Muon, a fresh optimiser every round.

    A number is used as it stands. With "auto" in its place, panmesh finds the value for a torch
    module, and "auto from 0.005" also gives the value to start from.
    """

    optimiser: Literal["sgd", "adamw", "damped-adamw", "muon", "auto"] = Field(
        default="sgd",
        description='the optimiser; "auto": damped AdamW or Muon, whichever wins the race for the '
        "rate, and AdamW if the rate is a number",
    )
    steps: int | None = Field(
        default=None,
        ge=1,
        le=1_000_000,
        description="batches per round, whatever a peer's size; whole epochs if not given; "
        '"auto": an epoch, but from 12 to 100',
    )
    epochs: int = Field(
        default=2,
        ge=1,
        le=1000,
        description="epochs per round; if not given, a training step of your own gets one",
    )
    batch: int = Field(
        default=50, ge=1, description='batch size; "auto": that of your DataLoader, else 32'
    )
    lr: float = Field(
        default=0.05,
        gt=0,
        description='learning rate that the schedule starts from; "auto": the sites choose it by a '
        "race on their validation samples",
    )
    lr_decay: float = Field(default=0.99, gt=0, le=1, description="factor on lr after each round")
    cosine: bool = Field(
        default=False, description="let lr fall along a cosine until each usable model"
    )
    tailor: tuple[Literal["lr", "steps", "batch", "prior"], ...] = Field(
        default=(),
        max_length=4,
        description='another way to write "auto from": the keys that each peer fits, starting from '
        'their values; if not given, those that are "auto"',
    )
    momentum: float = Field(default=0.9, ge=0, lt=1, description="momentum")
    eps: float | None = Field(
        default=None,
        gt=0,
        le=1,
        description="AdamW's eps; if not given, 1e-8 for your own module on arrays or loaders "
        "that it takes as they are, and otherwise 0.001",
    )
    weight_decay: float = Field(default=0.0, ge=0, description="L2 penalty")
    statistics: Literal["average", "local"] = Field(
        default="average",
        description="whether BatchNorm's running statistics are averaged like weights, or stay "
        "local",
    )
    personal: tuple[Annotated[str, Field(min_length=1, max_length=200)], ...] = Field(
        default=(),
        max_length=100,
        description="tensors that each peer trains and keeps to itself: names of tensors or "
        "layers, with * for any text, or the words head and normalisation",
    )
    buffers: tuple[Annotated[str, Field(min_length=1, max_length=200)], ...] = Field(
        default=(),
        max_length=100,
        description="float buffers of your module that are averaged, named as in personal; all "
        "others stay at their site, except the statistics of normalisation layers",
    )
    prior: bool | None = Field(
        default=None,
        description="correct each peer's classifier for its own class shares, in training and "
        'prediction; the method decides if not given; "auto": only where the classes are uneven',
    )
    hold_out: bool = Field(
        default=False,
        description="let a site without a validation loader keep a fifth of its training samples, "
        "at most 500, from all training, and score every round on them",
    )
    fine_tune: int = Field(
        default=0,
        ge=0,
        le=100,
        description="rounds of local training that each peer adds alone after the last round; it "
        "evaluates and exports their result",
    )

    @field_validator("personal", "buffers", mode="before")
    @classmethod
    def _one_or_several(cls, given: object) -> object:
        """The layers of an nn.Sequential have numbers as their names."""
        listed = given if isinstance(given, list | tuple) else [given]
        return [str(item) if type(item) is int else item for item in listed]

    @model_validator(mode="before")
    @classmethod
    def _fitted_keys(cls, given: object) -> object:
        return from_words(given) if isinstance(given, dict) else given

    @field_validator(*FITTABLE, mode="wrap")
    @classmethod
    def _value_or_words(cls, given: object, check: ValidatorFunctionWrapHandler) -> object:
        """Of a mistyped word, pydantic would only say that it is no number."""
        try:
            return check(given)
        except ValidationError as error:
            if not error.errors()[0]["type"].endswith("_parsing"):
                raise
            raise ValueError('give a value, "auto", or "auto from" and a value') from None

    @model_serializer(mode="wrap")
    def _as_written(
        self, dump: SerializerFunctionWrapHandler, info: SerializationInfo[Any]
    ) -> dict[str, Any]:
        """Dump the keys as a user writes them, so that a number which replaces one is used."""
        table: dict[str, Any] = dump(self)
        # The shortened dumps, of which files and changed plans are made, neither add nor drop it.
        if self.gives_epochs and info.exclude_defaults:
            table["epochs"] = self.epochs
        if not self.gives_epochs and info.exclude_none:
            table.pop("epochs", None)
        table.pop("tailor", None)
        return table | in_words(vars(self))

    def __eq__(self, other: object) -> bool:
        """A user's step trains otherwise if a plan says `epochs = 2` than if it says nothing."""
        if not isinstance(other, TrainingPlan):
            return NotImplemented
        return vars(self) == vars(other) and self.gives_epochs == other.gives_epochs

    def __hash__(self) -> int:
        return hash(tuple(vars(self).values()))

    @property
    def gives_epochs(self) -> bool:
        """Whether the plan's author has set `epochs`, if only to its default."""
        return "epochs" in self.model_fields_set

    @property
    def may_take_few_rows(self) -> bool:
        """Whether a round may train on fewer than `LEAST_IN_ROUND` rows of a large site."""
        batch = 1 if "batch" in self.tailor else self.batch  # a loader's may be any
        return self.steps is not None and self.steps * batch < LEAST_IN_ROUND


class FinalPlan(PlanTable):
    """What each peer makes of the federated model at the end, on its device."""

    blend: bool | None = Field(
        default=None,
        description="predict by an ensemble: a weighted mean of the federated model, its "
        "fine-tuned forms and the peer's own models; with a Flower app, keep the better of the "
        "federated model and the one trained alone; the method decides if not given",
    )
    sums: bool = Field(
        default=False,
        description="with a table or pretrained features, also fit boosted trees and a linear "
        "model from masked sums, and add them to the ensemble, which any method then has",
    )
    groups: bool = Field(
        default=False,
        description="with models from sums and without epsilon, also test whether the sites "
        "differ, find their groups, and fit models for these; all members learn who is in which "
        "group, and each group's totals",
    )
    single_network: bool = Field(
        default=False, description="use the best single neural network in place of the ensemble"
    )
    with_state: bool = Field(
        default=False,
        description="let the files in models/ also hold what no prediction needs: a Flower app's "
        "context.state, and all that a step has put on the module; these may be samples",
    )
    verdict: bool | None = Field(
        default=None,
        description="also train alone, and compare on the test rows; if not given, it is on with "
        "an ensemble and on devices with their own data",
    )
