"""The unit in which a user's regression answers while it is trained.

A module that has learned, or whose outputs are bounded, answers in the label's unit. A new one
would need thousands of steps to reach a price of 500, so it learns the standardised label. Its last
layer takes that scale in when the network is handed back. All peers must choose alike, so a site's
own samples decide only where they leave no doubt.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

import numpy as np
import torch
from torch import nn

from peer.base.logs import warn_once
from peer.compute.seeding import seeded
from peer.data.dataset.calling import Calling, Unit
from peer.data.dataset.lazy_rows import Array
from peer.data.sources.arrays import as_array
from peer.data.sources.own_module.batches import logits_of, parts_of
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.own_module.trial_runs import Found, TrialRuns, last_operation
from peer.plan.tables.data import Scale

_AFFINE: Final = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d)
_POSITIVE: Final = ("Softplus", "Relu", "Exp", "Abs", "Pow", "Elu", "Sqrt", "Clamp", "Linalg")
_BOUNDED: Final = ("Sigmoid", "Tanh", "Hardtanh", "Hardsigmoid", "Softmax")
_ARITHMETIC: Final = ("MulB", "AddB", "SubB", "DivB", "Sum", "Mean")
_SAMPLES: Final = 48
_CLEARLY: Final = 9.0
"""[choice] The ratio of two squared errors that leaves no doubt."""
_UNIT: Final = 3.0
"""[choice] Numbers are of unit size within this factor of 1, as a new module's outputs are."""


@dataclass(frozen=True)
class UnitEvidence:
    """What decides on the unit.

    Attributes:
        outputs: the untrained module's answers [m] to some training samples.
        labels: their labels [m].
        is_new: whether its weights are those of a random initialisation.
        ending: autograd's name of its last function, apart from arithmetic with constants.
        last_layers: see `Calling`; none if the outputs are no affine function of any.
    """

    outputs: Array
    labels: Array
    is_new: bool
    ending: str
    last_layers: tuple[str, ...]

    def decided(self, calling: Calling, target: Scale, *, is_private: bool) -> Calling:
        """Return the calling with its unit, for labels of the federation's scale `target`."""
        is_new = self.is_new
        as_they_are, standardised, of_zero = (
            np.square(answers - self.labels).mean()
            for answers in (self.outputs, self.outputs * target.scale + target.centre, 0.0)
        )
        if not is_private and _CLEARLY * as_they_are < min(standardised, of_zero):
            is_new = False
        elif not is_private and _CLEARLY * standardised < min(as_they_are, 4 * of_zero):
            is_new = is_new or 2 * as_they_are > of_zero
        if is_new and self.last_layers:
            return replace(calling, unit="standardised", last_layers=self.last_layers)
        size = math.hypot(target.centre, target.scale)
        is_positive = self.ending.startswith(_POSITIVE)
        is_in_reach = size < _UNIT and target.scale > 1 / _UNIT
        if is_positive:
            is_in_reach = _UNIT**-2 < size < _UNIT**2
        has_large_outputs = np.abs(self.outputs).mean() > max(_UNIT, size / _UNIT)
        scales_itself = self.ending.startswith(_BOUNDED) or has_large_outputs
        if not is_new or is_in_reach or scales_itself:
            return replace(calling, unit="label")
        warn_once(
            f"the labels are of size {size:.3g}, and the model does not end in a linear layer with "
            "a bias; so a hook of network() scales its outputs, which its state_dict() lacks"
        )
        return replace(calling, unit="scaled" if is_positive else "standardised")


def scale_of(unit: Unit, target: Scale) -> Scale:
    """Return what turns a module's outputs into the label's unit: times scale, plus centre."""
    if unit == "standardised":
        return target
    return Scale(scale=math.hypot(target.centre, target.scale) if unit == "scaled" else 1.0)


@torch.no_grad()
def take_in_scale(module: nn.Module, last_layers: Sequence[str], scale: Scale) -> None:
    """Change the weights of some layers, so that the sum of their outputs has this scale."""
    layers: list[Any] = [*map(module.get_submodule, last_layers)]
    for layer in layers:
        for parameter in layer.parameters():
            parameter.mul_(scale.scale)
    layers[-1].bias.add_(scale.centre)


def evidence_of(runs: TrialRuns, found: Found, scan: Scan, seed: int) -> UnitEvidence:
    """Return what a regression's module shows on some samples of a scan. Raises UserError."""
    calling, _, module = found
    places = np.linspace(0, len(scan.numbers) - 1, _SAMPLES).astype(int)
    batches = [*map(scan.fixed_batch, places.reshape(-1, 1 if scan.is_apart else 8).tolist())]

    def answers(network: nn.Module, batch: Any) -> Any:
        with seeded(0):
            return logits_of(runs.output(network, calling, batch, labelled=False), calling.output)

    def can_take_in(names: tuple[str, ...]) -> bool:
        with suppress(Exception):  # a module that cannot be copied, or a layer without a bias
            changed = copy.deepcopy(module)
            take_in_scale(changed, names, Scale(centre=-70.0, scale=3.0))
            return torch.allclose(answers(changed, batches[0]), 3 * first - 70, atol=1e-3)
        return False

    layers = {name: part for name, part in module.named_modules() if isinstance(part, _AFFINE)}
    narrow = tuple(name for name, layer in layers.items() if len(layer.weight) == 1)
    candidates = [*((name,) for name in reversed(narrow)), narrow]
    with scan.loader.errors():
        ending = last_operation(answers(module, batches[0]), _ARITHMETIC)
        with torch.no_grad():
            first = answers(module, batches[0])
            outputs = [as_array(answers(module, batch)).ravel() for batch in batches]
    labels = [as_array(parts_of(batch)[str(calling.label)]).ravel() for batch in batches]
    return UnitEvidence(
        outputs=np.concatenate(outputs).astype(np.float64),
        labels=np.concatenate(labels).astype(np.float64),
        is_new=_is_new(module, runs.made(calling, seed + 1), [*layers.values()]),
        ending=ending,
        last_layers=next(filter(can_take_in, candidates), ()),
    )


def _is_new(module: nn.Module, of_other_seed: nn.Module, layers: Sequence[Any]) -> bool:
    """Tell whether the factory draws some weights, or all layers are as torch initialises them."""
    for weights, others in zip(module.parameters(), of_other_seed.parameters(), strict=False):
        if nn.parameter.is_lazy(others) or not torch.equal(weights, others):
            return True
    return bool(layers) and all(
        weights.abs().max() <= layer.weight[0].numel() ** -0.5
        for layer in layers
        for weights in layer.parameters()
    )
