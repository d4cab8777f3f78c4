"""A LightningModule's `validation_step` as the measure: what it logs under its Trainer."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, NamedTuple

from peer.compute.lightning.library import library_of
from peer.compute.lightning.trainers import (
    Setting,
    as_one_loader,
    attached,
    give_optimisers,
    new_trainer,
    set_up,
)
from peer.compute.steps import is_users


class Evaluation(NamedTuple):
    """The `numbers` that a module has logged, and the direction of each name that is `monitored`:
    first by a checkpoint, then by early stopping, then by a schedule."""

    numbers: dict[str, float]
    monitored: dict[str, str]

    def direction_of(self, name: str) -> str | None:
        """Return "max" or "min" for a logged name; None if the module does not tell."""
        return self.monitored.get(name, "min" if _is_loss(name) else None)

    def deciding(self) -> str | None:
        """Return the name that is monitored, or else that of the only loss, if there is one."""
        monitored = [name for name in self.monitored if name in self.numbers]
        losses = {name.removesuffix("_epoch") for name in self.numbers if _is_loss(name)}
        wholes = [name for name in losses if re.fullmatch(r"((val\w*|test)[/_ .-])?loss", name)]
        for names in (monitored[:1], losses, wholes):
            if len(names) == 1 and (name := next(iter(names))) in self.numbers:
                return name
        return None


def _is_loss(name: str) -> bool:
    return "loss" in re.split(r"[^a-z]+", name.lower())


def evaluation_stage(module: Any) -> str | None:
    """Return the method of a Trainer that can measure a module: "validate", "test" or None."""
    if library_of(module) is None:
        return None
    if is_users(module.validation_step):
        return "validate"
    return "test" if is_users(module.test_step) else None


def logged(module: Any, loader: Any, *, setting: Setting | None = None) -> dict[str, float]:
    """Return the numbers that a LightningModule logs for a loader, by name."""
    return evaluation(module, loader, setting or Setting()).numbers


def evaluation(module: Any, loader: Any, setting: Setting) -> Evaluation:
    """Run `validation_step`, or else `test_step`, on a loader. Raises whatever the Trainer does."""
    stage = evaluation_stage(module) or "validate"
    trainer = new_trainer(module, setting)
    side = "val_dataloaders" if stage == "validate" else "test_dataloaders"
    with attached(trainer, module, setting.datamodule):
        callbacks = set_up(trainer, stage, setting.datamodule, **{side: as_one_loader(loader)})
        # Hooks that were written for `fit` may ask for the optimisers. Training reports a failure.
        with suppress(Exception):
            give_optimisers(trainer, getattr(loader, "dataset", ()))
        loop = trainer.validate_loop if stage == "validate" else trainer.test_loop
        loop.verbose = False
        loop.inference_mode = False  # as within `fit`
        loop.run()
        numbers = {name: float(value) for name, value in trainer.callback_metrics.items()}
    return Evaluation(numbers, _monitored(trainer, callbacks))


def _monitored(trainer: Any, callbacks: list[Any]) -> dict[str, str]:
    kinds = library_of(trainer.lightning_module).callbacks
    found: dict[str, str] = {}
    for kind in (kinds.ModelCheckpoint, kinds.EarlyStopping):
        for callback in callbacks:
            if isinstance(callback, kind) and callback.monitor:
                found.setdefault(callback.monitor, callback.mode)
    for config in trainer.lr_scheduler_configs:
        if config.reduce_on_plateau and config.monitor:
            found.setdefault(config.monitor, getattr(config.scheduler, "mode", "min"))
    return found
