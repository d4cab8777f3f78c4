"""Makes a Trainer for one network, and runs its set-up without its loop.

`Trainer.fit` cannot pause between epochs. It also takes over the process's signals, and moves the
module to the CPU when it ends. So the parts of `fit` are called here one by one.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from importlib import import_module
from typing import Any, Final, NamedTuple, NoReturn

import torch
from torch.utils.data import DataLoader

from peer.base.logs import warn_once
from peer.compute.lightning.library import lent, library_of, nothing, quiet
from peer.compute.steps import Batches, is_users
from peer.errors import UserError
from peer.wording import flag

_WRITERS: Final = ("Checkpoint", "ProgressBar", "ModelSummary", "LearningRateMonitor")
"""Callbacks that only write. The networks of all sites would write to the same place."""
_STEPS_OF_UNUSED_SCHEDULES: Final = 100


class Setting(NamedTuple):
    """What a Trainer gets beside the module and its training loader.

    `trainer` is the user's own, which is only copied. `rounds` becomes its `max_epochs`.
    """

    rounds: int = 1
    trainer: Any = None
    validation: Any = None
    datamodule: Any = None


class _SetUp(BaseException):
    """Leaves a Trainer's run where its loop would begin."""


def new_trainer(module: Any, setting: Setting) -> Any:
    """Return an unused Trainer on a module's device, which writes nothing. Raises UserError."""
    library = library_of(module)
    if library is None:
        raise UserError("train is a Trainer of Lightning, and the model is no LightningModule")
    device = next(module.parameters(), torch.empty(0)).device
    if setting.trainer is None:
        trainer = plain_trainer(library)
    else:
        _check_users(setting.trainer, library, device)
        trainer = copy.deepcopy(setting.trainer)
        if hasattr(precision := trainer.precision_plugin, "scaler"):
            precision.device = device.type
            precision.scaler = precision.scaler if device.type == "cuda" else None
    trainer.loggers = [_silent_logger(library, trainer.default_root_dir)()]
    trainer.fit_loop.max_epochs = setting.rounds
    trainer.strategy._root_device = device
    trainer.strategy.setup_environment = nothing  # it would choose a GPU for the whole process
    trainer.strategy.accelerator = library.accelerators.CPUAccelerator()
    trainer.strategy.connect(module)
    return trainer


def plain_trainer(library: Any) -> Any:
    """Return a Trainer with Lightning's defaults, whose `max_steps` can be set and ends nothing."""
    return copy.deepcopy(_first_trainer(library))


@cache
def _first_trainer(library: Any) -> Any:
    """Making one searches all installed packages for callbacks, so the others are its copies."""
    if int(library.__version__.partition(".")[0]) < 2:
        raise UserError(f"Lightning {library.__version__} is too old", "install lightning>=2.5")
    environments = import_module(f"{library.__name__}.plugins.environments")
    with quiet():
        return type("Trainer", (library.Trainer,), {"max_steps": -1})(
            accelerator="cpu",
            devices=1,
            plugins=[environments.LightningEnvironment()],  # and not a cluster's
            logger=False,
            enable_checkpointing=False,
            enable_progress_bar=False,
            enable_model_summary=False,
        )


@cache
def _silent_logger(library: Any, folder: str) -> Any:
    folders = {"save_dir": folder, "log_dir": folder}
    return type("SilentLogger", (library.loggers.logger.DummyLogger,), folders)


def _check_users(trainer: Any, library: Any, device: torch.device) -> None:
    """Refuse a Trainer that cannot train one site's network, and name what of it has no effect."""
    if not isinstance(trainer, library.Trainer):
        raise UserError(f"the model is of {library.__name__}, and the Trainer of another package")
    if type(trainer.strategy) is not library.strategies.SingleDeviceStrategy:
        raise UserError("a site trains on one device", "give the Trainer devices=1 and no strategy")
    if trainer.precision.endswith("-true") and trainer.precision != "32-true":
        raise UserError(
            f"precision {trainer.precision} changes the type of the weights, which are float32",
            "take bf16-mixed, 16-mixed or 32-true",
        )
    if trainer.lightning_module is not None:
        raise UserError("the Trainer has run already, and keeps that state", "give a new one")
    if (wanted := trainer.strategy.root_device.type) != device.type:
        warn_once(
            f"the Trainer runs on {device.type}; for {wanted}, give " + flag("device", wanted)
        )
    if trainer.loggers:
        warn_once("the Trainer's loggers get nothing; give it logger=False")


@contextmanager
def attached(trainer: Any, module: Any, datamodule: Any = None) -> Iterator[None]:
    """Give a module and a DataModule their Trainer during a block, and no longer."""
    with quiet(), ExitStack() as stack:
        for part in filter(library_of, module.modules()):
            stack.enter_context(lent(part, _trainer=trainer, _current_fx_name=None))
        if datamodule is not None:
            stack.enter_context(lent(datamodule, trainer=trainer))
        yield


def _configures_model(module: Any) -> bool:
    """Lightning has that hook from 2.1 on."""
    return hasattr(module, "configure_model") and is_users(module.configure_model)


def make_layers(module: Any) -> None:
    """Let a LightningModule make the layers of its `configure_model`, since w_0 needs them."""
    if library_of(module) and _configures_model(module):
        with attached(new_trainer(module, Setting()), module):
            module.configure_model()


def set_up(trainer: Any, stage: str, datamodule: Any, **loaders: Any) -> list[Any]:
    """Do what the Trainer's method `stage` does before its loop, within `attached`.

    Return all its callbacks, also those that only write and are left out. Raises UserError.
    """
    module = trainer.lightning_module
    library = library_of(module)
    states = library.trainer.states
    trainer.state.fn = states.TrainerFn(stage)
    trainer.state.status = states.TrainerStatus.RUNNING
    trainer.state.stage = states.RunningStage("train" if stage == "fit" else stage)
    trainer._data_connector.attach_datamodule(module, datamodule)
    trainer._data_connector.attach_dataloaders(module, **loaders)
    trainer._callback_connector._attach_model_callbacks()
    callbacks = [*trainer.callbacks]
    writers = tuple(getattr(library.callbacks, name) for name in _WRITERS)
    trainer.callbacks = [callback for callback in callbacks if not isinstance(callback, writers)]
    weights = [*module.parameters()]
    with ExitStack() as stack, suppress(_SetUp):
        stack.enter_context(lent(trainer, _run_stage=_leave))
        stack.enter_context(lent(trainer._signal_connector, register_signal_handlers=nothing))
        # These hooks have run already.
        stack.enter_context(lent(trainer._callback_connector, _attach_model_callbacks=nothing))
        if _configures_model(module):
            stack.enter_context(lent(module, configure_model=nothing))
        if datamodule is not None:
            stack.enter_context(lent(datamodule, prepare_data=nothing, setup=nothing))
        if stage != "fit":
            stack.enter_context(lent(module, prepare_data=nothing))
        trainer._run(module)
    if {*map(id, weights)} != {*map(id, module.parameters())}:
        raise UserError(
            "the model makes layers in setup or a later hook, and peers need them from the start",
            "make them in __init__ or in configure_model",
        )
    return callbacks


def _leave() -> NoReturn:
    raise _SetUp


def as_one_loader(loader: Any) -> Any:
    """Return a loader as a Trainer must get it, which takes any list for several loaders."""
    if not isinstance(loader, list | tuple) or _are_loaders(loader):
        return loader
    return Batches(lambda: loader, len(loader), loader, 1)


def _are_loaders(given: Any) -> bool:
    if isinstance(given, Mapping):
        return _are_loaders([*given.values()])
    if isinstance(given, list | tuple):
        return bool(given) and all(map(_are_loaders, given))
    return isinstance(given, DataLoader)


@contextmanager
def for_one_batch(module: Any, loader: Any) -> Iterator[None]:
    """Let a module's `training_step` be called outside of any loop. What it logs is dropped."""
    if library_of(module) is None:
        yield
        return
    trainer = new_trainer(module, Setting(rounds=2))
    trainer.training = True
    with attached(trainer, module), lent(module, log=nothing, log_dict=nothing):
        if not module.automatic_optimization:
            give_optimisers(trainer, getattr(loader, "dataset", ()))
        yield


def give_optimisers(trainer: Any, dataset: Any) -> None:
    """Give an attached Trainer that will not train the optimisers which a hook may ask for."""
    batches = Batches(list, _STEPS_OF_UNUSED_SCHEDULES, dataset, 1)
    trainer.fit_loop._data_source.instance = batches
    count_steps(trainer, batches)
    trainer.strategy.setup_optimizers(trainer)


def count_steps(trainer: Any, batches: Any) -> None:
    """Tell a schedule that asks a `plain_trainer` for `max_steps` how many steps will come."""
    if type(trainer).max_steps == -1:
        with suppress(TypeError, NotImplementedError):  # a stream has no length
            trainer.max_steps = trainer.max_epochs * len(batches)
