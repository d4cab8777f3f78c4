"""The record of how a user's module takes a batch, and of what its outputs mean.

It is found once, by trying the module on the user's batches, and is then kept in the model's card.
A module whose card lacks it gets its data as a built-in model does.
"""

from __future__ import annotations

import operator
from dataclasses import dataclass
from typing import Annotated, Literal

import pydantic

from peer.data.dataset.fields import Field
from peer.wording import flag

Conversion = Literal["float32", "int64", "pixels", "numbers", "channels", "flat"]
"""See `peer.data.sources.own_module.batches.converted`."""
Passing = Literal["in order", "by name", "as a dict", "spread"]
"""A tuple that is the only input is `spread` over the parameters of `forward`."""
LabelKind = Literal["single", "custom", "binary", "classes", "numbers", "loss"]
"""What a sample's label is: a `single` class or number; whatever a `custom` task takes; an array of
`binary` answers, of `classes` or of `numbers`; or nothing that can be told, so that the user's
own `loss` is the only score."""
Unit = Literal["standardised", "label", "scaled"]
"""A regression's outputs are `standardised`, in the unit of the `label`, or only `scaled`."""


@dataclass(frozen=True, kw_only=True)
class Calling:
    """How a module is called. The defaults are for tables and other data that panmesh encodes.

    Attributes:
        inputs: the parts of a batch that are inputs, as they are after the conversions.
        passing: how `forward` gets them.
        conversions: what is done to the inputs, because the module cannot take them otherwise.
        converts_for_step: whether a training step gets converted batches; it may convert itself.
        is_ragged: whether the shape of an input may differ from batch to batch.
        is_batch_first: whether axis 0 of every input counts the samples.
        label: the part of a batch that is the label. That of an autoencoder is its input.
        label_kind: see `LabelKind`.
        class_axis: the axis of the outputs that counts the classes of an array of classes.
        ignored_class: the `ignore_index` of the step's loss, which marks padding in such an array.
        output: the key or place of the logits among several outputs, if it is not the usual one.
        outputs: the number that the factory gets, where the classes do not tell it.
        gives_probabilities: whether the module ends in a sigmoid.
        has_step: whether the user's code trains the module.
        returns_loss: whether `forward` takes the label, and returns the loss to train by.
        unit: see `Unit`.
        last_layers: the layers whose weights can take in the scale of a regression's label.
        doubt: why the user's step may be about something else than what panmesh would score. Such
            a guess decides nothing. It is empty if the guess is certain, and is then not stored.
        is_augmented: whether the step changes its inputs at random.
        keeps_base: whether a large frozen base of 16 bits stays so.
    """

    inputs: tuple[Field, ...] = ()
    passing: Passing = "in order"
    conversions: tuple[Conversion, ...] = ()
    converts_for_step: bool = True
    is_ragged: bool = False
    is_batch_first: bool = True
    label: str | None = None
    label_kind: LabelKind = "single"
    class_axis: int = 1
    ignored_class: int | None = None
    output: str | None = None
    outputs: int | None = None
    gives_probabilities: bool = False
    has_step: bool = False
    returns_loss: bool = False
    unit: Unit = "standardised"
    last_layers: tuple[str, ...] = ()
    doubt: Annotated[str, pydantic.Field(exclude_if=operator.not_)] = ""
    is_augmented: bool = False
    keeps_base: bool = False

    @property
    def has_torch_eps(self) -> bool:
        """Whether AdamW has torch's eps, as in the user's own loop. A module on inputs that panmesh
        prepares has the eps of the built-in models."""
        return bool(self.inputs) and {"pixels", "channels"}.isdisjoint(self.conversions)

    @property
    def is_tallied(self) -> bool:
        """Whether labels stay in their batches; see `peer.learning.training.tallied_tasks`."""
        return self.label_kind not in ("single", "custom")


def is_uncertain(calling: Calling | None) -> bool:
    """Tell whether a user's step trains a module of which panmesh is not sure what to measure."""
    return calling is not None and bool(calling.doubt)


def asking_for_evaluate(doubt: str) -> str:
    """Return the one line by which the user hears that no measure decides, and why."""
    return (
        f"panmesh cannot tell how good this model is: {doubt}; so no network is compared with "
        "another, and the federated one is the final model; give "
        + flag("evaluate")
        + " to let your own evaluation decide"
    )
