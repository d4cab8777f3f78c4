"""Lets BatchNorm take its statistics from the inputs at hand, in a module that only evaluates.

The mean of several networks has statistics that belong to none of them, and to other devices'
inputs. Measuring them anew is AdaBN (Y. Li et al., 2016).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

import numpy as np
import torch
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from peer.base.rng import GLOBAL_RNG
from peer.learning.learner import Manifest, Vector
from peer.learning.modules.calling import Caller, Given
from peer.learning.modules.untouched import traceless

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


def buffers_of_body(module: nn.Module, manifest: Manifest, x: Given, caller: Caller) -> list[str]:
    """Return the vector's statistics of those layers whose outputs of inputs x depend on no trained
    weight. They describe the site's inputs, whichever network has measured them."""
    layers = {own: name for name, own in module.named_modules() if isinstance(own, _BatchNorm)}
    learns: dict[str, bool] = {}

    def note(layer: _BatchNorm, _inputs: object, output: torch.Tensor) -> None:
        learns[layers[layer]] = learns.get(layers[layer], False) or output.requires_grad

    with GLOBAL_RNG, traceless(module), torch.enable_grad(), ExitStack() as hooks:
        for layer in layers:
            hooks.enter_context(layer.register_forward_hook(note))
        with suppress(Exception):  # then no layer is known to be of the body
            caller(module.eval(), x.clone())
            body = [name for name, does in learns.items() if not does]
            return [own.name for own in manifest.entries if own.name.rpartition(".")[0] in body]
    return []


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
