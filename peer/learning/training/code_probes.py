"""Computes the probes of a user's module: see `peer.base.code_probe`.

The module runs on the CPU and in evaluation mode, and keeps no trace of it. A learner's next call
gives the module its weights again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, cast

import numpy as np
import numpy.typing as npt
import torch
from pydantic import ValidationError
from torch import nn

from peer.base.code_probe import MOST_ROWS, Answer, CodeProbe, MadeUpInput
from peer.base.user_code import user_code_errors
from peer.compute.seeding import seed_torch, seeded
from peer.data.dataset.card import ModelCard
from peer.data.dataset.fields import Field
from peer.data.sources.own_module.batches import tensors_in
from peer.errors import UserError
from peer.learning.learner import Vector
from peer.learning.modules.calling import Batch
from peer.learning.modules.made_up import (
    BATCHES,
    MUTED_BATCHES,
    has_whole_numbers,
    jiggled,
    made_up_batch,
    made_up_weights,
    muted,
)
from peer.learning.modules.untouched import copied_to_cpu, traceless
from peer.learning.training.torch_learner import TorchLearner
from peer.plan.digests import digest_of

_BOUNDS: Final = (256, 32, 8)
"""Whole numbers stay below the largest of these and of the module's vocabularies that it takes."""
_WORK: Final = 1 << 30
"""[choice] The most rows times values times weights of a batch with more than two rows."""
_LENGTHS: Final = (32, 256)
"""An axis of any length gets the first of these that the module takes, at all members alike."""
_SUMS: Final = 4
_ROUNDING_FACTOR: Final = 50
"""[choice] The tolerance is so many times what `jiggled` weights and inputs do to an answer."""
_LEAST_TOLERANCE: Final = 2e-5
_LEAST_HALF_TOLERANCE: Final = 2e-2
"""These are shares of the largest output, in float32 and where a module computes in 16 bits."""


class Prober:
    """Probes the module of a `learner` that was built from the `card`."""

    def __init__(self, learner: TorchLearner, card: ModelCard) -> None:
        self._learner = learner
        self._is_ragged = card.calling is not None and card.calling.is_ragged
        self._is_batch_first = card.calling is None or card.calling.is_batch_first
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
        # A module may squeeze away the axis of a single row.
        simplest = ({"rows": 2, "shapes": shapes, "below": (own,) * len(shapes)} for own in (2, 1))
        if (input := self._first_taken(module, simplest)) is None:
            return None
        if self._is_ragged:
            input = self._with_common_lengths(module, input)
        input = self._with_all_numbers(module, input)
        if self._is_batch_first:
            weights = sum(tensor.numel() for tensor in module.parameters())
            rows = min(MOST_ROWS, _WORK // (input.values * weights))
            input = self._first_taken(module, [dict(input) | {"rows": rows}]) or input
        return self.probe(model, input)

    def probe(self, model: Vector, input: MadeUpInput) -> CodeProbe:
        """Return the probe of `model` [e] for the `input` of an earlier one."""
        manifest = self._learner.manifest
        layout = {entry.name: entry.shape for entry in (*manifest.entries, *manifest.frozen)}
        answers = self._answers(model, input, range(BATCHES))
        answers += self._answers(muted(manifest, model), input, MUTED_BATCHES)
        return CodeProbe(input=input, layout=digest_of(layout), answers=answers)

    def _answers(
        self, model: Vector, input: MadeUpInput, batches: Sequence[int]
    ) -> tuple[Answer | None, ...]:
        outputs = self._outputs(self._module(model), input, batches)
        nearby = self._outputs(self._module(jiggled(model)), input, batches, is_jiggled=True)
        return tuple(map(answer_of, outputs, nearby))

    def _module(self, model: Vector) -> nn.Module:
        module = self._learner.module(model)
        # A GPU may compute in fewer bits, and a token that is too large would end its use.
        return module if next(module.parameters()).is_cpu else copied_to_cpu(module)

    def _first_taken(
        self, module: nn.Module, candidates: Iterable[dict[str, Any]]
    ) -> MadeUpInput | None:
        """Return the first input within the limits of which the module takes a batch."""
        for fields in candidates:
            with suppress(ValidationError):
                input = MadeUpInput(**fields)
                if self._takes(module, input):
                    return input
        return None

    def _with_common_lengths(self, module: nn.Module, input: MadeUpInput) -> MadeUpInput:
        """Return the input without the lengths that it has from this site's largest sample."""
        for axis in range(max(map(len, input.shapes))):
            candidates = [
                dict(input) | {"shapes": tuple(_with(own, axis, length) for own in input.shapes)}
                for length in _LENGTHS
            ]
            input = self._first_taken(module, candidates) or input
        return input

    def _with_all_numbers(self, module: nn.Module, input: MadeUpInput) -> MadeUpInput:
        """Return the input with as wide a range of whole numbers as the module takes."""
        tables = (part for part in module.modules() if hasattr(part, "num_embeddings"))
        bounds = sorted({*_BOUNDS, *(int(cast(Any, own).num_embeddings) for own in tables)})
        for place, field in enumerate(self._fields):
            if has_whole_numbers(field):
                largest = np.iinfo(field.dtype).max
                candidates = [
                    dict(input) | {"below": _with(input.below, place, bound)}
                    for bound in reversed(bounds)
                    if bound - 1 <= largest
                ]
                input = self._first_taken(module, candidates) or input
        return input

    def _takes(self, module: nn.Module, input: MadeUpInput) -> bool:
        return any(self._outputs(module, input, [own])[0] is not None for own in range(BATCHES))

    def _outputs(
        self,
        module: nn.Module,
        input: MadeUpInput,
        batches: Sequence[int],
        *,
        is_jiggled: bool = False,
    ) -> list[torch.Tensor | None]:
        """Return all outputs [n] of each of some batches; None where the module fails."""
        found: list[torch.Tensor | None] = [None] * len(batches)
        with seeded(0), traceless(module), torch.no_grad():
            for place, number in enumerate(batches):
                seed_torch(0)
                with suppress(UserError), user_code_errors("the module takes no made-up input"):
                    inputs = made_up_batch(self._fields, input, number, is_jiggled=is_jiggled)
                    given = Batch(inputs, input.rows) if self._has_fields else inputs["0"]
                    output = self._learner.caller.raw(module, given)
                    found[place] = torch.cat([tensor.flatten() for tensor in tensors_in(output)])
        return found


def _with(numbers: tuple[int, ...], place: int, number: int) -> tuple[int, ...]:
    """Return the numbers with another one at a place, if they have that place."""
    return tuple(number if at == place else own for at, own in enumerate(numbers))


def answer_of(outputs: torch.Tensor | None, nearby: torch.Tensor | None) -> Answer | None:
    """Return the answer of some outputs [n]. `nearby` are those of the `jiggled` run."""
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
