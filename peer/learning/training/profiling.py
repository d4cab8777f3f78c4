"""Takes a site's `Profile` with a torch module: the inputs of its first layer and of its head.

The head's inputs show most where the module is pretrained. The first layer's still show something
where a deep, untrained module has lost it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import ExitStack
from statistics import NormalDist
from typing import Any, Final

import numpy as np
import torch
from torch import nn

from peer.base.profile import Features, Labels
from peer.base.rng import Purpose, generator

MOST_SAMPLES: Final = 1000
_MOST_FEATURES: Final = 4096
"""[choice] So many of a site's samples, and of a layer's inputs, bound time and memory."""
_BANDS: Final = 6
"""[choice] A regression's labels form so many classes, which a normal distribution fills evenly."""


def bands_of(labels: np.ndarray) -> Labels:
    """Return the classes [m] that stand for standardised numbers [m] or [m, 1]."""
    borders = [NormalDist().inv_cdf(band / _BANDS) for band in range(1, _BANDS)]
    return np.searchsorted(borders, labels.ravel()).astype(np.int64)


def inputs_of_layers(
    module: nn.Module, head: Collection[str], run: Callable[[], object], samples: int, seed: int
) -> list[Features]:
    """Return the inputs [samples, any] of the first layer with weights and of the one with the
    tensors `head`, while `run` passes so many samples through the module.

    A layer is left out unless it gets one row of floats of one length for each sample.
    """
    names_of_head = {name.rpartition(".")[0].partition(".parametrizations")[0] for name in head}
    layers = {
        layer: name
        for name, layer in module.named_modules()
        if name in names_of_head or (_is_leaf(layer) and [*layer.parameters()])
        if not isinstance(layer, torch.jit.ScriptModule)  # it takes no hooks
    }
    batches: dict[nn.Module, list[Features | None]] = {}

    def note(layer: nn.Module, inputs: tuple[Any, ...]) -> None:
        if not batches or layer in batches or layers[layer] in names_of_head:
            batches.setdefault(layer, []).append(_rows(inputs[0], seed) if inputs else None)

    with ExitStack() as hooks:
        for layer in layers:
            hooks.enter_context(layer.register_forward_pre_hook(note))
        run()
    inputs_by_layer = []
    for of_layer in batches.values():
        parts = [part for part in of_layer if part is not None]
        is_regular = len(parts) == len(of_layer) and len({part.shape[1] for part in parts}) == 1
        if is_regular and sum(map(len, parts)) == samples:
            inputs_by_layer.append(np.concatenate(parts))
    return inputs_by_layer[:1] + inputs_by_layer[1:][-1:]


def _is_leaf(layer: nn.Module) -> bool:
    return next(layer.children(), None) is None


def _rows(inputs: object, seed: int) -> Features | None:
    """Return a layer's input [m, ...] as rows [m, d], of which all peers keep the same columns."""
    if not isinstance(inputs, torch.Tensor) or inputs.is_nested or inputs.is_sparse:
        return None
    if not inputs.is_floating_point() or inputs.ndim < 2:
        return None
    rows: Features = inputs.flatten(1).float().numpy(force=True)
    if rows.shape[1] <= _MOST_FEATURES:
        return rows.copy()  # the layer may work in place
    return rows[:, generator(seed, Purpose.SKETCH).choice(rows.shape[1], _MOST_FEATURES, False)]
