"""Calls the factory of a module, so that a seed gives the same weights at every peer."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, cast

from torch import nn
from torch.nn.parameter import is_lazy

from peer.base.rng import Purpose, integer_seed
from peer.base.user_code import BARE, import_callable, takes, user_code_errors
from peer.compute.architectures import Factory, Shape
from peer.compute.frozen_base import built_once
from peer.compute.lightning.trainers import make_layers
from peer.compute.seeding import seeded
from peer.compute.surroundings import plain_torch
from peer.errors import UserError

MOST_WEIGHTS: Final = 4_000_000_000
"""[choice] Of the trained weights, which are 16 GB. A device needs about eight times as much."""


def instantiate(factory: Factory, shape: Shape, classes: int, seed: int) -> nn.Module:
    """Call `factory` with the generators seeded for the initial weights; their state is kept.

    A large frozen base may be that of an earlier call: see `peer.compute.frozen_base`. Raises
    UserError when the factory fails, does not return a module, or returns too large a one.
    """
    is_bare = isinstance(factory, _Bare)
    key = (factory, seed) if is_bare else (factory, seed, shape, classes)
    return built_once(key, partial(_built, factory, shape, classes, seed))


def _built(factory: Factory, shape: Shape, classes: int, seed: int) -> nn.Module:
    number = integer_seed(seed, Purpose.INITIAL_WEIGHTS)
    hint = f"if it takes arguments, it gets the shape {shape} and {classes} outputs"
    with plain_torch(), seeded(number), user_code_errors("the model factory failed", hint):
        module = factory(shape, classes)
        make_layers(module)
    if not isinstance(module, nn.Module):
        raise UserError(f"the model factory returned {type(module).__name__}, not an nn.Module")
    tensors = (own for own in module.parameters() if own.requires_grad and not is_lazy(own))
    if (trained := sum(own.numel() for own in tensors)) > MOST_WEIGHTS:
        raise UserError(
            f"the model trains {trained:,} weights, and the most is {MOST_WEIGHTS:,}",
            "freeze a part of it, or train a LoRA adapter; frozen weights do not count",
        )
    return module


class _Bare(NamedTuple):
    """A factory that takes no arguments."""

    make: Callable[..., nn.Module]

    def __call__(self, _shape: Shape, _outputs: int) -> nn.Module:
        return self.make()


def load_factory(path: str | Callable[..., nn.Module]) -> Factory:
    """Return the factory of `Sources.model`, which is `module:function` or the callable itself.

    Raises UserError when it cannot be had.
    """
    factory = path if callable(path) else import_callable(path.removesuffix(BARE), "model")
    return cast(Factory, _Bare(factory)) if takes_no_shape(path) else factory


def takes_no_shape(path: str | Callable[..., nn.Module]) -> bool:
    """Tell whether the factory of `Sources.model` is called without arguments."""
    if callable(path):
        return takes(path, 0)
    factory = import_callable(path.removesuffix(BARE), "model")
    return path.endswith(BARE) or (takes(factory, 0) and not takes(factory, 2))
