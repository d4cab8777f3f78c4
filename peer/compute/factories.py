"""Calls the factory of a module, so that a seed gives the same weights at every peer."""

from __future__ import annotations

from collections.abc import Callable

from torch import nn

from peer.base.rng import Purpose, integer_seed
from peer.base.user_code import BARE, import_callable, takes, user_code_errors
from peer.compute.architectures import Factory, Shape
from peer.compute.lightning.trainers import make_layers
from peer.compute.seeding import seeded
from peer.compute.surroundings import plain_torch
from peer.errors import UserError


def instantiate(factory: Factory, shape: Shape, classes: int, seed: int) -> nn.Module:
    """Call `factory` with the generators seeded for the initial weights; their state is kept.

    Raises UserError when the factory fails or does not return a module.
    """
    number = integer_seed(seed, Purpose.INITIAL_WEIGHTS)
    hint = f"if it takes arguments, it gets the shape {shape} and {classes} outputs"
    with plain_torch(), seeded(number), user_code_errors("the model factory failed", hint):
        module = factory(shape, classes)
        make_layers(module)
    if not isinstance(module, nn.Module):
        raise UserError(f"the model factory returned {type(module).__name__}, not an nn.Module")
    return module


def load_factory(path: str | Callable[..., nn.Module]) -> Factory:
    """Return the factory of `Sources.model`, which is `module:function` or the callable itself.

    Raises UserError when it cannot be had.
    """
    factory = path if callable(path) else import_callable(path.removesuffix(BARE), "model")
    return (lambda _shape, _outputs: factory()) if takes_no_shape(path) else factory


def takes_no_shape(path: str | Callable[..., nn.Module]) -> bool:
    """Tell whether the factory of `Sources.model` is called without arguments."""
    if callable(path):
        return takes(path, 0)
    factory = import_callable(path.removesuffix(BARE), "model")
    return path.endswith(BARE) or (takes(factory, 0) and not takes(factory, 2))
