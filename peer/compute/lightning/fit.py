"""One `Trainer.fit` of a network, which pauses after each epoch."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from statistics import fmean
from typing import Any, Final

import torch

from peer.base.logs import warn_once
from peer.compute.device import idle_gpu
from peer.compute.lightning.library import lent, library_of
from peer.compute.lightning.stored import load_trainer, trainer_state
from peer.compute.lightning.trainers import (
    Setting,
    as_one_loader,
    attached,
    count_steps,
    new_trainer,
    set_up,
)
from peer.compute.seeding import generators_left, seeded
from peer.compute.steps import ONLY_MAKES, is_users
from peer.wording import flag

KEPT: Final = "_fit"
"""The attribute under which a module has its `Fit`."""


def lightning_step(module: Any, batches: Any, t: int, *, setting: Setting) -> dict[str, Any]:
    """Train a LightningModule for one epoch, that of round t. Return the losses of its batches as
    `loss`, and what it has logged. Raises whatever its Trainer does."""
    if vars(module).get(KEPT) is None:
        vars(module)[KEPT] = Fit(module, batches, setting)
    fit: Fit = vars(module)[KEPT]
    return {} if ONLY_MAKES.get() else fit.train(batches, t)


def _is_users_checkpoint(callback: Any, kinds: Any) -> bool:
    """Tell whether a callback writes checkpoints, and is not the one that every Trainer adds."""
    if type(callback) is not kinds.ModelCheckpoint:
        return isinstance(callback, kinds.Checkpoint)
    usual = kinds.ModelCheckpoint()
    options = ("state_key", "dirpath", "filename", "save_last", "save_top_k", "save_weights_only")
    return any(getattr(callback, name) != getattr(usual, name) for name in options)


def _leaving_trainable(module: Any, validate: Callable[[], Any]) -> Any:
    """Run a validation, and undo what of it no training could go on from: layers that it has
    replaced, as by fusing them, and tensors that it has converted in inference mode."""
    layers = [(part, dict(part._modules)) for part in module.modules()]
    buffers = [(part, dict(part._buffers)) for part in module.modules()]
    parameters = [(weights, weights.data, weights.grad) for weights in module.parameters()]
    result = validate()
    for part, children in layers:
        for name, child in children.items():
            if part._modules.get(name) is not child and child is not None and [*child.parameters()]:
                part._modules[name] = child
    if any(weights.is_inference() for weights, *_ in parameters):
        for weights, values, gradient in parameters:
            weights.data = values
            weights.grad = None if gradient is None else gradient.clone()
        for part, tensors in buffers:
            part._buffers.update(tensors)
    return result


class Fit:
    """Making it runs all that `Trainer.fit` does before the first epoch, but the sanity check.

    It is stored like an optimiser. A copy or a pickle of the module has None in its place.
    """

    def __init__(self, module: Any, batches: Any, setting: Setting) -> None:
        self._module = module
        self._datamodule = setting.datamodule
        self._trainer = trainer = new_trainer(module, setting)
        if getattr(setting.trainer, "max_epochs", None) not in (None, -1, setting.rounds):
            warn_once(f"a round is an epoch, so the Trainer's max_epochs becomes {setting.rounds}")
        is_on_cpu = trainer.strategy.root_device.type == "cpu"
        # A Trainer of Lightning would take the GPU by itself. The user's own says what it wants.
        if is_on_cpu and setting.trainer is None and (gpu := idle_gpu()):
            warn_once(
                "the LightningModule trains on the CPU, although this machine has a GPU; for that, "
                "give " + flag("device", gpu)
            )
        self._rounds = setting.rounds
        self._batches = batches
        self._has_trained = False
        self._losses: list[float] = []
        validation = setting.validation if is_users(module.validation_step) else None
        if validation is None:  # the module's own val_dataloader may have the test samples
            trainer.limit_val_batches = 0
        count_steps(trainer, batches)
        with attached(trainer, module, self._datamodule):
            callbacks = set_up(
                trainer,
                "fit",
                self._datamodule,
                train_dataloaders=self._source(batches),
                val_dataloaders=as_one_loader(validation),
            )
            if any(_is_users_checkpoint(own, library_of(module).callbacks) for own in callbacks):
                warn_once("Lightning's ModelCheckpoint is left out; panmesh stores the models")
            noting = library_of(module).callbacks.LambdaCallback(on_train_batch_end=self._note_loss)
            trainer.callbacks.append(noting)
            if validation is None:
                self._do_without_validation()
            module.zero_grad()
            trainer.fit_loop.setup_data()
            trainer.fit_loop.reset()
            trainer.fit_loop.on_run_start()
        self._modes = [part.training for part in module.modules()]

    def __reduce__(self) -> tuple[Any, ...]:
        return type(None), ()

    @property
    def optimisers(self) -> list[Any]:
        """Those of the Trainer, whose state is part of this one's."""
        return [*self._trainer.optimizers]

    def _source(self, batches: Any) -> Any:
        reloads = self._datamodule is not None and self._trainer.reload_dataloaders_every_n_epochs
        return self._datamodule if reloads else as_one_loader(batches)

    def train(self, batches: Any, t: int) -> dict[str, Any]:
        """Run the epoch of round t, and return what `lightning_step` does. An epoch after
        `max_epochs` runs even if a callback has stopped."""
        trainer, module = self._trainer, self._module
        loop = trainer.fit_loop
        for counts in (loop.epoch_progress.total, loop.epoch_progress.current):
            vars(counts).update(dict.fromkeys(vars(counts), t - 1))
        for part, mode in zip(module.modules(), self._modes, strict=False):
            part.training = mode
        is_planned = t <= self._rounds
        trainer.should_stop = trainer.should_stop and is_planned
        with attached(trainer, module, self._datamodule):
            if is_planned and loop.done:
                warn_once(
                    "Lightning's Trainer has stopped, as by EarlyStopping or max_steps, so a "
                    "network is only averaged in the remaining rounds"
                )
                return {}
            self._run_epoch(batches, t)
            returned = {**trainer.callback_metrics}
            returned |= {"loss": [*self._losses]} if self._losses else {}
            # A callback may add epochs, as weight averaging does for BatchNorm's statistics.
            while t == self._rounds and not loop.done:
                self._run_epoch(batches, loop.epoch_progress.current.processed + 1)
            if is_planned and loop.done:
                self._end()
        self._modes = [part.training for part in module.modules()]
        return returned

    def _run_epoch(self, batches: Any, t: int) -> None:
        trainer = self._trainer
        loop = trainer.fit_loop
        # The first epoch takes the pass that the loop has begun when it was given its loader.
        if batches is not self._batches or (t == 1 and self._has_trained):
            self._batches = batches
            loop._data_source.instance = self._source(batches)
            loop._combined_loader = None
            if t > 1:
                # A later epoch begins its own pass. This one must draw nothing, or a network's
                # batches would depend on whether another one has had a turn with another loader.
                with seeded(0), generators_left(batches):
                    loop.setup_data()
        self._has_trained = True
        self._losses.clear()
        trainer.training = True
        try:
            validation = loop.epoch_loop.val_loop
            with (
                torch.autograd.set_detect_anomaly(trainer._detect_anomaly),
                lent(validation, run=partial(_leaving_trainable, self._module, validation.run)),
            ):
                loop.on_advance_start()
                loop.advance()
                loop.on_advance_end()
        except BaseException:  # the next round may try again, as after a schedule's end
            trainer.training = True
            trainer._logger_connector.reset_results()
            raise
        finally:
            for loader in (loop._combined_loader, loop.epoch_loop.val_loop._combined_loader):
                if getattr(loader, "_iterator", None) is not None:
                    loader._iterator.reset()  # or a DataLoader's workers wait for the next round

    def _end(self) -> None:
        """Call the last hooks but `teardown`, since further rounds may need what that frees."""
        self._trainer.fit_loop.on_run_end()
        hooks = library_of(self._module).trainer.call
        hooks._call_callback_hooks(self._trainer, "on_fit_end")
        hooks._call_lightning_module_hook(self._trainer, "on_fit_end")

    def _do_without_validation(self) -> None:
        """Keep what monitors a number of `validation_step` from failing."""
        trainer = self._trainer
        for callback in trainer.early_stopping_callbacks:
            callback.strict = False
            warn_once(
                "without a validation loader, EarlyStopping sees only what training_step logs"
            )
        if any(config.reduce_on_plateau for config in trainer.lr_scheduler_configs):
            trainer.fit_loop.epoch_loop._get_monitor_value = self._monitored

    def _note_loss(self, _trainer: Any, _module: Any, outputs: Any, *_: Any) -> None:
        if isinstance(outputs, Mapping) and outputs.get("loss") is not None:
            self._losses.append(float(outputs["loss"].detach()))

    def _monitored(self, name: str) -> Any:
        """Return a logged number for a ReduceLROnPlateau, or else the training loss."""
        logged = self._trainer.callback_metrics
        if name in logged or not self._losses:
            return logged.get(name)
        warn_once(
            f"ReduceLROnPlateau follows the training loss, since no validation loader gives {name}"
        )
        config = next(own for own in self._trainer.lr_scheduler_configs if own.monitor == name)
        loss = self._losses[-1] if config.interval == "step" else fmean(self._losses)
        return -loss if getattr(config.scheduler, "mode", "min") == "max" else loss

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the Trainer, and the mode of each part of the module."""
        return trainer_state(self._trainer) | {"modes": self._modes}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Take over a `state_dict`."""
        load_trainer(self._trainer, state)
        self._modes = state.get("modes", self._modes)


def with_plain_step_as_fit(module: Any, states: dict[str, Any]) -> dict[str, Any]:
    """Return a step's `state_dict`s by name. A LightningModule that `plain_step` has trained so
    far, without a Trainer, gets those of its optimisers and schedules as that of a `Fit`."""
    count = states.get("_optimisation/2/_StepCount")
    if count is None or library_of(module) is None:
        return states

    def of_kind(number: int) -> list[dict[str, Any]]:
        names = [name for name in states if name.startswith(f"_optimisation/{number}/")]
        return [{"class": name.rpartition("/")[2], "state": states[name]} for name in names]

    fit = {"optimisers": of_kind(0), "schedules": of_kind(1), "steps": count["steps"]}
    others = {name: own for name, own in states.items() if not name.startswith("_optimisation/")}
    return others | {f"{KEPT}/{Fit.__name__}": fit}
