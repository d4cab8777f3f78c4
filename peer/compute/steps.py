"""A user's training step: a function, or the methods that a LightningModule has."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from torch import nn

from peer.base.user_code import takes

Step = Callable[[nn.Module, Any, int], Any]
"""Trains a module on the batches of round t (from 1): step(module, batches, t)."""
ONLY_MAKES = ContextVar("only_makes", default=False)
"""Whether a step is called only so that it makes its optimisers, and may return after that."""


class StepStopped(BaseException):
    """Ends a step early. It passes through the `except Exception` of a user's code."""


class Batches:
    """Stands in for a DataLoader in a trial of a step, or for a Trainer. Each iteration draws the
    batches anew.

    `len` counts the batches, `dataset` has the samples that are trained on, and `batch_size` is
    the usual size.
    """

    def __init__(
        self, draw: Callable[[], Iterable[Any]], count: int, dataset: Any, batch_size: int
    ) -> None:
        self._draw = draw
        self._count = count
        self.dataset = dataset
        self.batch_size = batch_size

    def __iter__(self) -> Iterator[Any]:
        return iter(self._draw())

    def __len__(self) -> int:
        return self._count


def has_training_step(module: nn.Module) -> bool:
    """Tell whether a module says how it is trained. Lightning's base class has empty methods."""
    methods = [getattr(module, name, None) for name in ("training_step", "configure_optimizers")]
    return all(map(is_users, methods))


def is_users(method: object) -> bool:
    """Tell whether a method exists, and is not one that a module has inherited from Lightning."""
    origin = str(getattr(method, "__module__", ""))
    return callable(method) and not origin.startswith(("lightning.", "pytorch_lightning."))


@contextmanager
def only_making() -> Iterator[None]:
    """Set `ONLY_MAKES` for a block."""
    token = ONLY_MAKES.set(True)
    try:
        yield
    finally:
        ONLY_MAKES.reset(token)


def training_loss(module: Any, batch: Any, number: int) -> Any:
    """Return the loss of a module's `training_step`; None where it skips the batch."""
    has_number = takes(module.training_step, 2)
    result = module.training_step(batch, number) if has_number else module.training_step(batch)
    return result["loss"] if isinstance(result, Mapping) else result
