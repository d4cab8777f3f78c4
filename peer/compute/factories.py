"""Calls the factory of a module, so that a seed gives the same weights at every peer."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, cast

from torch import nn
from torch.nn.parameter import is_lazy

from peer.base.home import Home, home_in_use
from peer.base.rng import Purpose, integer_seed
from peer.base.user_code import BARE, SHAPED, import_factory, takes, user_code_errors
from peer.compute.architectures import Factory, Shape
from peer.compute.frozen_base import Original, is_mostly_base
from peer.compute.lightning.trainers import make_layers
from peer.compute.own_memory import note_first_call, with_own_memory
from peer.compute.seeding import seeded
from peer.compute.surroundings import plain_torch
from peer.errors import UserError

MOST_WEIGHTS: Final = 4_000_000_000
"""[choice] Of the trained weights, which are 16 GB. A device needs about eight times as much."""


def instantiate(factory: Factory, shape: Shape, classes: int, seed: int) -> nn.Module:
    """Call `factory` with the generators seeded for the initial weights; their state is kept.

    The module has memory of its own. Only a large frozen base may be that of an earlier call, and
    within a `Home` it is built only once. Raises UserError when the factory fails, does not return
    a module, or returns too large a one.
    """
    build = partial(_built, factory, shape, classes, seed)
    key = (factory, seed) if isinstance(factory, _Bare) else (factory, seed, shape, classes)
    home = home_in_use() or Home()
    module = None
    if home.original is None or home.original.key != key:
        module = build()
        if is_mostly_base(module):
            home.original = Original(key, module)
    is_kept = home.original is not None and home.original.key == key
    if is_kept and (copied := home.original.copy()) is not None:
        return cast(nn.Module, copied)
    if module is None:
        module = build()
    if note_first_call(factory.make if isinstance(factory, _Bare) else factory, module):
        del module  # it may be large
        module = build()
    return with_own_memory(module)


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
    factory = path if callable(path) else import_factory(path)
    return cast(Factory, _Bare(factory)) if takes_no_shape(path) else factory


def takes_no_shape(path: str | Callable[..., nn.Module]) -> bool:
    """Tell whether the factory of `Sources.model` is called without arguments."""
    if callable(path):
        return takes(path, 0)
    factory = import_factory(path)
    if path.endswith(SHAPED) and takes(factory, 2):
        return False
    return path.endswith(BARE) or takes(factory, 0)
