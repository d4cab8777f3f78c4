"""The meaning of inputs and classes: one value that all peers of a federation share.

It is made where data are read, kept with the model, and its digest is told in the peer's record:
peers whose models have the same layout may still mean other things by an input or a class.
"""

from __future__ import annotations

import hashlib
import json
import operator
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import numpy as np
import numpy.typing as npt
import pydantic

from peer.base.names import MAX_SHOWN, only, printable, shown
from peer.errors import UserError
from peer.wording import flag, option

COLOURS = {1: "grey", 3: "rgb", 4: "rgba"}
"""The colour mode of images by their channels."""
_StoredIfTrue = Annotated[bool, pydantic.Field(exclude_if=operator.not_)]


@dataclass(frozen=True)
class Schema:
    """What inputs and classes mean.

    `encoding` is the hash of the federation's encoding, None where that changes nothing. `base` is
    the hash of the pretrained model which makes or takes the inputs.
    """

    shape: tuple[int, ...]
    """The shape of one input, with the channels first for images."""
    classes: int
    """The number of classes."""
    class_names: tuple[str, ...] | None = None
    """The names of the classes in their order, if they have any; of a text, the vocabulary."""
    features: tuple[str, ...] | None = None
    """The columns of a table, in the order of a plain array."""
    colour: str | None = None
    """Of images: grey, rgb or rgba."""
    scale: float = 1.0
    """What stored inputs are multiplied by."""
    text: bool = False
    """Whether the inputs are words, each as its position in `class_names`."""
    standardised: bool = False
    """Whether the inputs are centred and scaled."""
    encoding: str | None = None
    base: str | None = None
    is_ragged: _StoredIfTrue = False
    """Whether inputs differ in shape. `shape` is then only that of one peer's largest."""
    keeps_unit: _StoredIfTrue = False
    """Whether a regression's module answers in another unit than the standardised one."""

    @property
    def canonical(self) -> bytes:
        """The one JSON text of this schema; ASCII."""
        fields = dict(vars(self))
        for name in ("encoding", "base", "is_ragged", "keeps_unit"):
            if not fields[name]:  # stored digests were made without them
                del fields[name]
        return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()

    @property
    def digest(self) -> str:
        """32 hex digits; equal iff the schemas are."""
        return hashlib.sha256(self.canonical).hexdigest()[:32]


class Difference(NamedTuple):
    """What parts two schemas, in words that stand after "has" or "have", and what settles it."""

    theirs: str
    ours: str
    hint: str


NO_SCHEMA = Schema((), 0)
"""That of a model whose inputs and outputs only the user's code knows."""


def difference(theirs: Schema, ours: Schema) -> Difference | None:
    """Return the first thing by which two schemas differ, None where they are equal."""
    return next(_differences(theirs, ours), None)


def _differences(theirs: Schema, ours: Schema) -> Iterator[Difference]:
    if theirs.base != ours.base:
        yield Difference(
            _base(theirs), _base(ours),
            "give all peers the same files of one model; the plan's pretrained.revision pins them",
        )  # fmt: skip
    if theirs.text != ours.text:
        yield Difference(_kind(theirs), _kind(ours), "give every peer data of one kind")
    if theirs.features != ours.features:
        yield _features(theirs.features, ours.features)
    if theirs.is_ragged != ours.is_ragged:
        said = ("inputs of one shape", "inputs of several shapes")
        hint = "pad or cut the inputs alike at all peers"
        yield Difference(said[theirs.is_ragged], said[ours.is_ragged], hint)
    if theirs.keeps_unit != ours.keeps_unit:
        said = ("a model that learns the standardised label", "a model in the label's unit")
        hint = "give all peers the same module, weights and step"
        yield Difference(said[theirs.keeps_unit], said[ours.keeps_unit], hint)
    if theirs.colour != ours.colour:
        yield Difference(
            _colour(theirs.colour), _colour(ours.colour),
            "bring all images to one colour mode: "
            + option("colour", "grey") + " or " + option("colour", "rgb"),
        )  # fmt: skip
    if theirs.shape != ours.shape:
        yield Difference(
            f"inputs of shape {theirs.shape}", f"inputs of shape {ours.shape}", _shape_hint(ours)
        )
    if theirs.class_names != ours.class_names:
        yield _classes(theirs, ours)
    if theirs.classes != ours.classes:
        yield Difference(
            f"{theirs.classes} classes", f"{ours.classes} classes",
            "say in the plan how many there are: classes = "
            f"{max(theirs.classes, ours.classes)}",
        )  # fmt: skip
    if theirs.standardised != ours.standardised:
        yield Difference(
            _standardised(theirs.standardised), _standardised(ours.standardised),
            "give all peers " + option("standardise", True) + ", or none",
        )  # fmt: skip
    if theirs.scale != ours.scale:
        yield Difference(
            f"inputs that are multiplied by {theirs.scale:.4g}",
            f"inputs that are multiplied by {ours.scale:.4g}",
            "store the inputs of all peers as bytes (0 to 255), or all as floats",
        )
    if theirs.encoding != ours.encoding:
        yield Difference(
            _encoding(theirs), _encoding(ours),
            "give a peer that began with others a new " + flag("state"),
        )  # fmt: skip


def _base(schema: Schema) -> str:
    return "no pretrained model" if schema.base is None else f"the pretrained model {schema.base}"


def _encoding(schema: Schema) -> str:
    return "no encoding" if schema.encoding is None else f"the encoding {schema.encoding}"


def _kind(schema: Schema) -> str:
    return "text" if schema.text else "numbers"


def _features(theirs: tuple[str, ...] | None, ours: tuple[str, ...] | None) -> Difference:
    if theirs is None or ours is None:
        said = ("a table with named columns", "inputs without names")
        theirs_said, ours_said = said if ours is None else said[::-1]
        return Difference(theirs_said, ours_said, "give all peers tables, or all peers arrays")
    return Difference(
        f"the columns {only(theirs, ours)}", f"the columns {only(ours, theirs)}",
        "give the tables of all peers the same columns; "
            + option("omit", "COLUMN") + " leaves one out",
    )  # fmt: skip


def _colour(colour: str | None) -> str:
    return "inputs that are no images" if colour is None else f"{colour} images"


def _shape_hint(ours: Schema) -> str:
    if ours.text:
        return "give all peers the same " + option("window", "L")
    if ours.colour is not None:
        return "bring the images of all peers to one size: " + option("size", "N")
    return "the inputs of all peers must have the same shape"


def _classes(theirs: Schema, ours: Schema) -> Difference:
    if ours.text:
        words = "another vocabulary of {} words".format
        return Difference(
            words(theirs.classes),
            words(ours.classes),
            "give all peers the same " + option("vocabulary", "FILE"),
        )
    if theirs.class_names is None or ours.class_names is None:
        said = (
            f"named classes ({shown(theirs.class_names or ours.class_names or ())})",
            "numbered classes",
        )
        theirs_said, ours_said = said if ours.class_names is None else said[::-1]
        names = theirs.class_names or ours.class_names or ()
    else:
        theirs_said = f"the classes {only(theirs.class_names, ours.class_names)}"
        ours_said = f"the classes {only(ours.class_names, theirs.class_names)}"
        names = tuple(dict.fromkeys((*theirs.class_names, *ours.class_names)))
    return Difference(
        theirs_said, ours_said, f"list all class names in the plan: {plan_line(sorted(names))}"
    )


def _standardised(standardised: bool) -> str:
    return "standardised inputs" if standardised else "inputs that are not standardised"


def plan_line(names: Sequence[str]) -> str:
    """Return the plan's line that lists class names."""
    if len(names) > 2 * MAX_SHOWN:
        names = [*names[:MAX_SHOWN], "..."]
    return f"class_names = {json.dumps([printable(name) for name in names], ensure_ascii=False)}"


@dataclass(frozen=True)
class Statistics:
    """Mean and standard deviation by which inputs are standardised.

    One number each for every feature of a table, for every channel of images [c, h, w], for every
    value of other inputs, flat. [choice] A feature that never changes is only centred.
    """

    mean: tuple[float, ...]
    deviation: tuple[float, ...]

    @classmethod
    def of(cls, x: npt.NDArray[np.generic]) -> Statistics:
        """Return the statistics of inputs x [m, *shape]."""
        axes = (0, 2, 3) if x.ndim == 4 else (0,)
        # In float64: sums of many large numbers lose their last digits in float32.
        mean = x.mean(axis=axes, dtype=np.float64)
        deviation = x.std(axis=axes, dtype=np.float64)
        # Rounding leaves a constant column a deviation of about its last digit.
        constant = deviation <= 1e-7 * np.abs(mean)
        deviation = np.where(constant, 1.0, deviation)
        return cls(tuple(mean.ravel().tolist()), tuple(deviation.ravel().tolist()))

    def apply(self, x: npt.NDArray[np.generic]) -> npt.NDArray[np.float32]:
        """Return inputs x [m, *shape] with the mean subtracted, divided by the deviation.

        Raises UserError for an input that then is beyond float32.
        """
        shape = (-1, 1, 1) if x.ndim == 4 else x.shape[1:]
        mean, deviation = (np.reshape(part, shape) for part in (self.mean, self.deviation))
        with np.errstate(over="ignore"):
            standardised: npt.NDArray[np.float32] = ((x - mean) / deviation).astype(np.float32)
        finite = np.isfinite(standardised).all(axis=tuple(range(1, x.ndim)))
        if not finite.all():
            raise UserError(
                f"input {int(np.argmin(finite))} (from 0) is too far from the training inputs "
                "to be standardised"
            )
        return standardised
