"""Builds a plan's torch model from the seed: a built-in one, or one named by import path."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import nn

from peer.compute.architectures import MODELS, Shape
from peer.compute.factories import instantiate, load_factory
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
