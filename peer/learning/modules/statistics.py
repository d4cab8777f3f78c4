"""Lets BatchNorm take its statistics from the inputs at hand, in a module that only evaluates.

The mean of several networks has statistics that belong to none of them, and to other devices'
inputs. Measuring them anew is AdaBN (Y. Li et al., 2016).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import numpy as np
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from peer.learning.learner import Manifest, Vector

FEWEST_VALUES: Final = 8
"""[choice] Values of a channel from which on a batch has statistics of its own."""


def learning_norms(
    module: nn.Module, manifest: Manifest, initial: Vector, model: Vector
) -> list[_BatchNorm]:
    """Return the layers whose statistics in `model` [e] are not those of w_0, `initial` [e]. The
    others are frozen by the user's code, and stay so."""
    before = manifest.unflatten(initial)
    after = manifest.unflatten(model)
    layers = {f"{name}.running_var": layer for name, layer in module.named_modules()}
    return [
        layer
        for name, layer in layers.items()
        if isinstance(layer, _BatchNorm)
        and name in before
        and not np.array_equal(before[name], after[name])
    ]


@contextmanager
def measuring(layers: Sequence[_BatchNorm]) -> Iterator[None]:
    """Let the layers normalise each batch by itself, and keep the mean of those statistics."""
    seen = Counter[_BatchNorm]()

    def before_batch(layer: _BatchNorm, inputs: tuple[Any, ...]) -> None:
        values = inputs[0].numel() // layer.num_features if inputs else 0
        layer.training = values >= FEWEST_VALUES
        if layer.training:
            seen[layer] += values
            layer.momentum = values / seen[layer]

    with ExitStack() as stack:
        for layer in layers:
            stack.callback(layer.eval)
            stack.callback(setattr, layer, "momentum", layer.momentum)
            stack.callback(setattr, layer, "num_batches_tracked", layer.num_batches_tracked)
            layer.num_batches_tracked = None  # these batches are no training
            stack.enter_context(layer.register_forward_pre_hook(before_batch))
        yield
