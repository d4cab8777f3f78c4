"""Chooses what trains a module that says itself how it is trained."""

from __future__ import annotations

from functools import partial
from typing import Any

from peer.base.sources import is_trainer
from peer.compute.lightning.fit import lightning_step
from peer.compute.lightning.library import library_of
from peer.compute.lightning.trainers import Setting
from peer.compute.plain_step import plain_step
from peer.compute.steps import Step
from peer.plan import Plan


def module_step(
    module: Any, batches: Any, t: int, *, setting: Setting | None = None
) -> dict[str, Any]:
    """Train a module in round t by its `training_step`: a LightningModule under its Trainer.
    Return the round's losses as `loss`, and what the module has logged."""
    setting = setting or Setting()
    if library_of(module) is None and setting.trainer is None:
        return plain_step(module, batches, t)
    return lightning_step(module, batches, t, setting=setting)


def setting_for(plan: Plan, train: Any, validation: Any = None, datamodule: Any = None) -> Setting:
    """Return what a site's Trainers get. `train` is the user's step, Trainer or None."""
    # A schedule must also last for the model alone, which keeps the founding values.
    fine_tune = max(plan.training.fine_tune, plan.founding.training.fine_tune)
    rounds = (plan.rounds if plan.rolls else plan.last) + fine_tune
    return Setting(rounds, trainer_in(train), validation, datamodule)


def trainer_in(train: Any) -> Any:
    """Return the user's `train` if it is a Trainer of Lightning, and otherwise None."""
    return train if is_trainer(train) else None


def is_by_module(train: Any) -> bool:
    """Tell whether the user's `train` leaves the training to the module's own methods."""
    return train is None or train is module_step or is_trainer(train)


def step_of(train: Any, setting: Setting) -> Step:
    """Return the step that the user's `train` stands for: itself, or the module's own."""
    return partial(module_step, setting=setting) if is_by_module(train) else train
