"""The step of a module that has `training_step` and `configure_optimizers`, and is no
LightningModule. A round is an epoch."""

from __future__ import annotations

from collections.abc import Mapping
from statistics import fmean
from typing import Any, Final

from torch.optim import Optimizer
from torch.optim.lr_scheduler import ReduceLROnPlateau

from peer.base.logs import warn_once
from peer.compute.steps import is_users, training_loss

_KEPT: Final = "_optimisation"
"""The attribute under which the module keeps what `configure_optimizers` has returned."""


class _StepCount:
    """The number of batches so far, in a form that is kept like an optimiser."""

    def __init__(self) -> None:
        self.steps = 0

    def state_dict(self) -> dict[str, int]:
        return {"steps": self.steps}

    def load_state_dict(self, state: Mapping[str, int]) -> None:
        self.steps = state["steps"]


def plain_step(module: Any, batches: Any, t: int) -> dict[str, Any]:
    """Train a module in round t, and return the losses of its batches as `loss`."""
    if not hasattr(module, _KEPT):
        setattr(module, _KEPT, (*_configured(module), _StepCount()))
    optimisers, schedules, count = getattr(module, _KEPT)
    is_automatic = getattr(module, "automatic_optimization", True)
    losses = []
    _hook(module, "on_train_epoch_start")
    for number, batch in enumerate(batches):
        _hook(module, "on_train_batch_start", batch, number)
        count.steps += 1
        if is_automatic:
            loss = _optimise(module, optimisers, batch, number, t)
            losses += [] if loss is None else [float(loss.detach())]
            _advance(schedules, "step", count.steps, losses[-1:])
        else:
            loss = training_loss(module, batch, number)
        _hook(module, "on_train_batch_end", {"loss": loss}, batch, number)
    _hook(module, "on_train_epoch_end")
    if is_automatic:
        _advance(schedules, "epoch", t, losses)
    return {"loss": losses}


def _optimise(module: Any, optimisers: list[Any], batch: Any, number: int, t: int) -> Any:
    """Take one step, and return its loss. Optimisers such as LBFGS need the closure."""
    if len(optimisers) != 1:
        raise ValueError(f"{len(optimisers)} optimisers need automatic_optimization = False")
    optimiser = optimisers[0]
    losses = []

    def closure() -> Any:
        losses.append(loss := training_loss(module, batch, number))
        _hook(module, "on_before_zero_grad", optimiser)
        optimiser.zero_grad()
        if loss is not None:
            _hook(module, "on_before_backward", loss)
            loss.backward()
            _hook(module, "on_after_backward")
        _hook(module, "on_before_optimizer_step", optimiser)
        return loss

    if is_users(getattr(module, "optimizer_step", None)):
        module.optimizer_step(t - 1, number, optimiser, closure)
    else:
        optimiser.step(closure)
    return losses[0]


def _advance(schedules: list[Any], interval: str, count: int, losses: list[float]) -> None:
    for schedule in schedules:
        if schedule.get("interval", "epoch") != interval or count % schedule.get("frequency", 1):
            continue
        scheduler = schedule["scheduler"]
        if not isinstance(scheduler, ReduceLROnPlateau):
            scheduler.step()
        elif losses:
            warn_once("ReduceLROnPlateau follows the training loss, since no validation_step runs")
            scheduler.step(fmean(losses) if scheduler.mode == "min" else -fmean(losses))


def _hook(module: Any, name: str, *arguments: Any) -> None:
    if is_users(method := getattr(module, name, None)) and method is not None:
        method(*arguments)


def _configured(module: Any) -> tuple[list[Optimizer], list[dict[str, Any]]]:
    """Return the optimisers and schedules in any of the forms that Lightning allows."""
    optimisers = []
    schedules = []

    def take(given: Any) -> None:
        if isinstance(given, list | tuple):
            for member in given:
                take(member)
        elif isinstance(given, Mapping) and "optimizer" in given:
            take([given["optimizer"], given.get("lr_scheduler")])
        elif isinstance(given, Optimizer):
            optimisers.append(given)
        elif given is not None:
            schedules.append(dict(given) if isinstance(given, Mapping) else {"scheduler": given})

    take(module.configure_optimizers())
    return optimisers, schedules
