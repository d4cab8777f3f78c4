"""Which task a module's outputs and a part of its batches make together, if any."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import numpy as np
import torch
from torch import Tensor

from peer.base.names import shown
from peer.data.dataset.calling import LabelKind
from peer.data.dataset.classes import MAX_CLASSES, REGRESSION, are_too_many
from peer.data.dataset.lazy_rows import Array
from peer.data.sources.own_module.batches import as_tensor
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.spec import Request
from peer.errors import UserError
from peer.wording import either

NO_LABEL: Final = -100
"""The label that torch's cross-entropy ignores."""
_NO_PIXEL: Final = 255
"""Marks a pixel without a class in the masks of PASCAL VOC and Cityscapes."""
_LOOKED_AT: Final = 64
"""[choice] Samples of each loader that stand for labels which are large arrays."""
AS_REGRESSION: Final = either(REGRESSION, python='for a quantity, give task="regression"')


class Reading(NamedTuple):
    """How labels are read: their `kind`, whether they are quantities, and why. `classes` is their
    number as the module has it, and the single labels that are `ignored` name no class."""

    kind: LabelKind
    is_quantity: bool
    reason: str
    classes: int | None = None
    ignored: tuple[int, ...] = ()
    class_axes: tuple[int, ...] = (1,)
    has_soft_labels: bool = False
    is_doubtful: bool = False
    """Whether some classes have no output, so that another part may rather be the label."""


class LabelPart:
    """The part `name` of all loaders, as a candidate for the label."""

    def __init__(self, scans: Sequence[Scan], name: str, request: Request) -> None:
        # A training loader may mix its labels into probabilities, where a test loader has classes.
        scans = [scan for scan in scans if scan.columns[name].shapes == {()}] or scans
        self._scans = scans
        self._name = name
        self._targets = None if request.infers_task else request.targets
        self._has_own_task = request.has_own_task
        self._classes = request.classes
        self._has_stored_names = bool(request.schema and request.schema.class_names)
        stored = request.calling if request.schema else None
        self._is_known = stored is not None and (stored.label, stored.label_kind) == (
            name,
            "single",
        )
        shapes = {shape for scan in scans for shape in scan.columns[name].shapes}
        self._shape = max(shapes)
        self.is_single = all(math.prod(shape) == 1 for shape in shapes)
        self._is_vector = len(shapes) == 1 and len(self._shape) == 1 and not self.is_single

    @cached_property
    def _values(self) -> Array:
        """All values [n], or those of some samples where they are many."""
        found = []
        for scan in self._scans:
            count = len(scan.numbers)
            is_small = len(self._shape) < 2 and scan.columns[self._name].values is not None
            places = range(0, count, 1 if is_small else max(1, count // _LOOKED_AT))
            found += [np.ravel(label) for (label,) in scan.arrays([self._name], places)]
        return np.concatenate(found)

    @cached_property
    def _distinct(self) -> Array:
        values = np.unique(self._values)
        return values if self._has_names else values[(values != NO_LABEL) & np.isfinite(values)]

    @property
    def _has_names(self) -> bool:
        return self._values.dtype.kind not in "biuf"

    @property
    def is_positive(self) -> bool:
        """Whether no number is below 0, so that they may be shares, counts or prices."""
        return bool(self._distinct.min(initial=0) >= 0)

    @property
    def _is_whole(self) -> bool:
        return self._has_names or not (self._distinct % 1).any()

    @property
    def _is_one_hot(self) -> bool:
        """Whether each label holds the probabilities of all classes."""
        if not self._is_vector or self._targets == "number":
            return False
        sums = self._values.reshape(-1, *self._shape).sum(axis=1)
        return bool(self._values.min() >= 0) and np.allclose(sums, 1, atol=1e-3)

    @property
    def _is_binary(self) -> bool:
        """[choice] The edges of a mask that was resized lie between 0 and 1."""
        if self._distinct.min(initial=0) < 0 or self._distinct.max(initial=0) > 1:
            return False
        return bool(((self._values > 0) & (self._values < 1)).mean() < 0.1)

    @cached_property
    def likely_outputs(self) -> int:
        """The number of outputs that a factory is asked for."""
        if self._values.dtype.kind not in "biufU" or (self._has_names and not self.is_single):
            return 1
        is_float = self._values.dtype.kind == "f"
        is_quantity = self._targets in ("number", "numbers")
        if self.is_single and self._targets is None and is_float:
            is_quantity = not self._is_whole or are_too_many(len(self._distinct), len(self._values))
        if self.is_single:
            return 1 if is_quantity else self._classes.count or max(2, self._class_count())
        if is_quantity or is_float or self._is_binary:
            return self._shape[0] if self._is_vector or len(self._shape) > 2 else 1
        largest = self._distinct[self._distinct != _NO_PIXEL].max()
        return self._classes.count or min(int(largest) + 1, MAX_CLASSES)

    def as_scored(self, label: Any, reading: Reading) -> Tensor:
        """Return this part of a batch as numbers. A single class gets that of its output."""
        tensor = as_tensor(label)
        is_numbered = not self._has_names and (self.is_positive or -1 in reading.ignored)
        if tensor is not None and (is_numbered or reading.is_quantity or not self.is_single):
            return tensor
        names = [*(self._classes.names or map(str, self._distinct.tolist()))]
        given = map(str, label if tensor is None else tensor.flatten().tolist())
        return torch.tensor([names.index(own) if own in names else NO_LABEL for own in given])

    def _may_leave_out(self, outputs: int) -> bool:
        """Tell whether the classes beyond a module's outputs are new ones, and no mistake.

        [choice] Without a stored model, at least half of the classes must have an output.
        """
        if not self._classes.may_grow or (self._classes.count or 0) > outputs:
            return False
        return self._is_known or (self._is_whole and self._class_count() <= 2 * outputs)

    def _class_count(self) -> int:
        """Names, and numbers among which is a negative one, are numbered in their order."""
        if self._has_names or self._distinct.min(initial=0) < 0:
            return len(self._distinct)
        return min(int(self._distinct.max(initial=0)) + 1, MAX_CLASSES)

    def reading(self, outputs: tuple[int, ...], label: tuple[int, ...]) -> Reading:
        """Return the task of a sample's `outputs` and its `label` of these shapes in one batch.

        Raises UserError if they make none.
        """
        width = math.prod(outputs)
        if self._values.dtype.kind == "V" or (self._has_names and not self.is_single):
            raise UserError(f"the label, part {self._name} of a batch, holds no numbers or names")
        if self._targets == "numbers":
            return Reading("custom", True, "as given")
        if self._has_own_task and self.is_single:  # it says itself how many outputs it takes
            return Reading("single", self._targets == "number", "as given")
        if self.is_single and width == max(outputs, default=1):
            return self._of_one_output() if width == 1 else self._of_logits(width)
        if self._is_one_hot and outputs == self._shape:
            is_soft = not self._is_whole
            return Reading(
                "single", False, "the labels are classes", width, has_soft_labels=is_soft
            )
        return self._of_arrays(outputs, label)

    def _of_arrays(self, outputs: tuple[int, ...], label: tuple[int, ...]) -> Reading:
        if _squeezed(outputs) == _squeezed(label) or outputs == (math.prod(label),):
            if self._is_binary and self._targets != "number":
                return Reading("binary", False, "each label holds several answers of 0 or 1")
            if self._targets == "classes":
                raise UserError("each label holds several numbers, and no classes", AS_REGRESSION)
            return Reading("numbers", True, "each label holds several numbers")
        around = {1: outputs[1:], -1: outputs[:-1]}
        axes = tuple(axis for axis, rest in around.items() if _squeezed(rest) == _squeezed(label))
        if axes and self._is_whole and self._targets != "number":
            return Reading("classes", False, "each label holds several classes", class_axes=axes)
        raise UserError(
            f"the model gives a sample outputs of shape {outputs}, and its label has {label}",
            "give it an output for each number of the label, or for each class of each; a "
            "panmesh.Task brings a loss of your own",
        )

    def _of_one_output(self) -> Reading:
        values = self._distinct.tolist()
        is_pair = self._has_names or self._classes.names is not None
        is_pair = len(values) <= 2 and (is_pair or set(values) <= {-1, 0, 1})
        if is_pair and self._targets != "number":
            return Reading("single", False, "the labels are two classes", 2, (NO_LABEL,))
        if self._targets == "classes" and self._may_leave_out(2):
            return self._with_new_classes(2, (NO_LABEL,))
        if self._targets == "classes" or self._has_names:
            raise UserError(
                f"the model has 1 output, and the labels are {shown([*map(str, values)])}",
                AS_REGRESSION + "; for classes, its last layer must have "
                f"{self._class_count()} outputs",
            )
        return Reading("single", True, "the model has one output")

    def _of_logits(self, width: int) -> Reading:
        if self._targets == "number" or not (self._is_whole or self._classes.names):
            raise UserError(
                f"the model has {width} outputs, and the label is one number that is no class",
                AS_REGRESSION + ", and its last layer 1 output",
            )
        count = self._classes.count or self._class_count()
        ignored: tuple[int, ...] = (NO_LABEL,)
        values = self._distinct
        is_numbered = not self._has_names and self._classes.names is None
        if is_numbered and values[0] == -1 and values[-1] < width != len(values):
            ignored += (-1,)  # the module has no output for it
        elif count > width or (is_numbered and values[-1] >= width):
            if self._may_leave_out(width):
                is_unlabelled = is_numbered and values[0] == -1 and not self._has_stored_names
                return self._with_new_classes(width, ignored + (-1,) * bool(is_unlabelled))
            raise UserError(
                f"the model has {width} outputs, and the labels are "
                f"{shown([*map(str, values.tolist())])}",
                f"its last layer must have {max(count, self._class_count())} outputs, one a class; "
                "the plan's class_names number other labels from 0",
            )
        return Reading("single", False, "the labels are classes", width, ignored)

    def _with_new_classes(self, outputs: int, ignored: tuple[int, ...]) -> Reading:
        reading = Reading("single", False, "the labels are classes", outputs, ignored)
        return reading._replace(is_doubtful=not self._is_known)


def _squeezed(shape: tuple[int, ...]) -> list[int]:
    return [size for size in shape if size != 1]
