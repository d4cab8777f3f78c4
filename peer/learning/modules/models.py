"""Builds a plan's torch model from the seed: a built-in one, or one named by import path."""

from __future__ import annotations

import random
from collections.abc import Callable

import numpy as np
import torch
from torch import nn

from peer.base.rng import GLOBAL_RNG, Purpose, generators_kept, integer_seed
from peer.base.user_code import BARE, import_callable, takes, user_code_errors
from peer.compute.architectures import MODELS, Factory, Shape
from peer.data.dataset.schema import Statistics
from peer.errors import UserError


class Standardised(nn.Module):
    """Inputs [m, *shape] as they are stored -> the logits of a module that takes them standardised.

    For a model that is exported: whoever uses it need not know the training's statistics.
    """

    def __init__(self, module: nn.Module, statistics: Statistics, shape: Shape) -> None:
        super().__init__()
        self.module = module
        self.mean: torch.Tensor
        self.deviation: torch.Tensor
        per = (-1, 1, 1) if len(shape) == 3 else shape
        mean, deviation = (
            torch.tensor(part, dtype=torch.float32).reshape(per)
            for part in (statistics.mean, statistics.deviation)
        )
        self.register_buffer("mean", mean)
        self.register_buffer("deviation", deviation)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the logits [m, classes]."""
        logits: torch.Tensor = self.module((x - self.mean) / self.deviation)
        return logits


def build_model(
    name: str,
    shape: Shape,
    classes: int,
    seed: int,
    *,
    factory: str | Callable[..., nn.Module] | None = None,
) -> nn.Module:
    """Return the model of a plan with w_0 of `seed`, the same at every peer.

    It is the built-in `name`, or what a person's own `factory` makes. Raises
    UserError when there is no such model, or inputs of `shape` do not fit it.
    """
    if factory is not None:
        return instantiate(load_factory(factory), shape, classes, seed)
    if name not in MODELS:
        raise UserError(f"there is no built-in model {name!r}", f"built in are {', '.join(MODELS)}")
    return instantiate(MODELS[name], shape, classes, seed)


def seed_torch(number: int) -> None:
    """Seed torch. Without a GPU, `torch.manual_seed` spends milliseconds on absent devices."""
    has_gpu = torch.cuda.is_available() or torch.backends.mps.is_available()
    (torch.manual_seed if has_gpu else torch.default_generator.manual_seed)(number)


def instantiate(factory: Factory, shape: Shape, classes: int, seed: int) -> nn.Module:
    """Call `factory` with the generators seeded for the initial weights; their state is kept.

    [choice] Those of numpy and Python, too: factories that draw from them make the same model
    everywhere.
    Raises UserError when the factory fails or does not return a module.
    """
    with GLOBAL_RNG, torch.random.fork_rng(devices=[]):
        number = integer_seed(seed, Purpose.INITIAL_WEIGHTS)
        seed_torch(number)
        hint = f"if it takes arguments, it gets the shape {shape} and {classes} outputs"
        with generators_kept(), user_code_errors("the model factory failed", hint):
            np.random.seed(number)
            random.seed(number)
            module = factory(shape, classes)
    if not isinstance(module, nn.Module):
        raise UserError(f"the model factory returned {type(module).__name__}, not an nn.Module")
    return module


def load_factory(path: str | Callable[..., nn.Module]) -> Factory:
    """Return the factory of `Sources.model`, which is `module:function` or the callable itself.

    Raises UserError when it cannot be had.
    """
    if callable(path):
        return (lambda _shape, _outputs: path()) if takes(path, 0) else path
    factory = import_callable(path.removesuffix(BARE), "model")
    if path.endswith(BARE) or (takes(factory, 0) and not takes(factory, 2)):
        return lambda _shape, _outputs: factory()
    return factory
