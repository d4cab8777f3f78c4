"""Computes the probes of a user's module: see `peer.base.code_probe`.

The module runs on the CPU and in evaluation mode, and keeps no trace of it. A learner's next call
gives the module its weights again.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import torch
from pydantic import ValidationError
from torch import nn

from peer.base.code_probe import Answer, CodeProbe, MadeUpInput
from peer.base.user_code import user_code_errors
from peer.compute.seeding import seeded
from peer.data.dataset.card import ModelCard
from peer.data.dataset.fields import Field
from peer.data.sources.own_module.batches import tensors_in
from peer.errors import UserError
from peer.learning.learner import Vector
from peer.learning.modules.calling import Batch
from peer.learning.modules.made_up import RANGES, ROWS, jiggled, made_up_batch, made_up_weights
from peer.learning.modules.untouched import copied, traceless
from peer.learning.training.torch_learner import TorchLearner
from peer.plan.digests import digest_of

_BOUNDS: Final = (256, 32, 8, 2, 1)
"""Whole numbers stay below the first of these that the module takes. No card has a vocabulary."""
_LENGTHS: Final = (32, 256)
"""An axis of any length gets the first of these that the module takes, at all members alike."""
_SUMS: Final = 4
_ROUNDING_FACTOR: Final = 50
"""[choice] The tolerance is so many times what `jiggled` weights do to an answer."""
_LEAST_TOLERANCE: Final = 2e-5
_LEAST_HALF_TOLERANCE: Final = 2e-2
"""These are shares of the largest output, in float32 and where a module computes in 16 bits."""


class Prober:
    """Probes the module of a `learner` that was built from the `card`."""

    def __init__(self, learner: TorchLearner, card: ModelCard) -> None:
        self._learner = learner
        self._is_ragged = card.calling is not None and card.calling.is_ragged
        self._has_fields = bool(card.fields)
        only_input = Field("0", card.schema.shape, "int32" if card.schema.text else "float32")
        self._fields = card.fields or (only_input,)

    def made_up_weights(self) -> Vector:
        """Return the weights [e] of `Probes.of_code`."""
        return made_up_weights(self._learner.manifest, self._learner.initial())

    def first_probe(self, model: Vector) -> CodeProbe | None:
        """Return the probe of `model` [e]; None if the module takes no made-up input."""
        module = self._module(model)
        shapes = tuple(field.shape for field in self._fields)
        for below in _BOUNDS:
            try:
                input = MadeUpInput(shapes=shapes, below=below)
            except ValidationError:  # too many inputs, or too large ones
                return None
            if self._takes(module, input):
                break
        else:
            return None
        if self._is_ragged:
            input = self._with_common_lengths(module, input)
        return self.probe(model, input)

    def probe(self, model: Vector, input: MadeUpInput) -> CodeProbe:
        """Return the probe of `model` [e] for the `input` of an earlier one."""
        outputs = list(self._outputs(self._module(model), input))
        nearby = list(self._outputs(self._module(jiggled(model)), input))
        manifest = self._learner.manifest
        layout = {entry.name: entry.shape for entry in (*manifest.entries, *manifest.frozen)}
        answers = tuple(map(_answer, outputs, nearby))
        return CodeProbe(input=input, layout=digest_of(layout), answers=answers)

    def _module(self, model: Vector) -> nn.Module:
        module = self._learner.module(model)
        # A GPU may compute in fewer bits, and a token that is too large would end its use.
        return module if next(module.parameters()).is_cpu else copied(module).cpu()

    def _takes(self, module: nn.Module, input: MadeUpInput) -> bool:
        return any(outputs is not None for outputs in self._outputs(module, input))

    def _with_common_lengths(self, module: nn.Module, input: MadeUpInput) -> MadeUpInput:
        """Return the input without the lengths that it has from this site's largest sample."""
        for axis in range(max(map(len, input.shapes))):
            for length in _LENGTHS:
                shapes = tuple(
                    (*shape[:axis], length, *shape[axis + 1 :]) if axis < len(shape) else shape
                    for shape in input.shapes
                )
                with suppress(ValidationError):
                    if self._takes(module, other := MadeUpInput(shapes=shapes, below=input.below)):
                        input = other
                        break
        return input

    def _outputs(self, module: nn.Module, input: MadeUpInput) -> Iterator[torch.Tensor | None]:
        """Yield all outputs of each batch as one row; None if the module fails on that batch."""
        for number in range(len(RANGES)):
            try:
                with user_code_errors("the module takes no made-up input"):
                    outputs = self._apply(module, made_up_batch(self._fields, input, number))
            except UserError:
                yield None
            else:
                yield outputs

    def _apply(self, module: nn.Module, inputs: dict[str, Any]) -> torch.Tensor:
        given = Batch(inputs, ROWS) if self._has_fields else inputs["0"]
        with seeded(0), traceless(module), torch.no_grad():
            output = self._learner.caller.raw(module, given)
            return torch.cat([tensor.flatten() for tensor in tensors_in(output)])


def _answer(outputs: torch.Tensor | None, nearby: torch.Tensor | None) -> Answer | None:
    """Return the answer of some outputs [n]. `nearby` are those of slightly other weights."""
    if outputs is None or nearby is None or outputs.shape != nearby.shape or not len(outputs):
        return None
    values, others = _bounded(outputs), _bounded(nearby)
    has_16_bits = torch.equal(outputs, outputs.bfloat16().to(outputs.dtype)) or torch.equal(
        outputs, outputs.half().to(outputs.dtype)
    )
    least = _LEAST_HALF_TOLERANCE if has_16_bits else _LEAST_TOLERANCE
    rounding = float(np.sqrt(np.mean(np.square(values - others))))
    tolerance = _ROUNDING_FACTOR * rounding + least * float(np.abs(values).max())

    # Each sum is of all outputs, with random signs, and has about the size of one of them.
    signs = np.random.RandomState(0)
    sums = [values @ signs.uniform(-1, 1, len(values)) / np.sqrt(len(values)) for _ in range(_SUMS)]
    return Answer(
        sums=tuple(float(f"{own:.7g}") for own in sums), tolerance=float(f"{tolerance:.2g}")
    )


def _bounded(outputs: torch.Tensor) -> npt.NDArray[np.float64]:
    """A logit that is masked with -1e9, or is not finite, must not hide all the others."""
    return np.asarray(outputs.double().nan_to_num(0.0, 0.0, 0.0).asinh().numpy())
