"""Which parts of a user's module stay in evaluation mode while the rest of it trains."""

from __future__ import annotations

from torch import nn


def resting_parts(module: nn.Module) -> list[nn.Module]:
    """Return the parts that a factory has put into evaluation mode within a training module.

    Ask before anything else has changed the modes. A module that is itself in evaluation mode, as
    `from_pretrained` gives it, has no such parts.
    """
    return [part for part in module.modules() if module.training and not part.training]


def in_training(module: nn.Module, resting: list[nn.Module]) -> nn.Module:
    """Return the module in training mode, but for its `resting` parts."""
    module.train()
    for part in resting:
        part.training = False
    return module
