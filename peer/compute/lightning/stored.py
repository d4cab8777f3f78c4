"""The state of a Trainer between two epochs, as numbers, texts and tensors.

Lightning's own checkpoint has the weights, which a round replaces, and loads only into a new run.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from torch import nn

from peer.compute.steps import is_users


def trainer_state(trainer: Any) -> dict[str, Any]:
    """Return the state of its optimisers, schedules, loops and callbacks, and what was logged."""
    module = trainer.lightning_module
    names = {id(weights): name for name, weights in module.named_parameters()}

    def of_optimiser(optimiser: Any) -> dict[str, Any]:
        groups = [[names.get(id(p)) for p in group["params"]] for group in optimiser.param_groups]
        return {"state": optimiser.state_dict(), "groups": groups}

    schedules = [config.scheduler for config in trainer.lr_scheduler_configs]
    return {
        "optimisers": [of_optimiser(optimiser) for optimiser in trainer.optimizers],
        "schedules": [{"class": type(s).__name__, "state": s.state_dict()} for s in schedules],
        "loop": trainer.fit_loop.epoch_loop.state_dict(),
        "callbacks": {key: _of_callback(own, module) for key, own in _callbacks(trainer).items()},
        "precision": trainer.precision_plugin.state_dict(),
        "logged": dict(trainer._logger_connector._callback_metrics),
        "should_stop": bool(trainer.should_stop),
    }


def load_trainer(trainer: Any, state: Mapping[str, Any]) -> None:
    """Give a Trainer that is set up a `trainer_state`. A training without a Trainer has left only
    optimisers, schedules and a number of `steps`."""
    module = trainer.lightning_module
    for optimiser, stored in zip(trainer.optimizers, state["optimisers"], strict=False):
        _regroup(optimiser, stored.get("groups"), module)
        optimiser.load_state_dict(stored["state"])
    for config, stored in zip(trainer.lr_scheduler_configs, state["schedules"], strict=False):
        if type(config.scheduler).__name__ == stored["class"]:  # a callback may replace it
            config.scheduler.load_state_dict(stored["state"])
    loop = trainer.fit_loop.epoch_loop
    if "loop" not in state:
        loop.automatic_optimization.optim_progress.optimizer.step.total.completed = state["steps"]
        loop.manual_optimization.optim_step_progress.total.completed = state["steps"]
        return
    loop.load_state_dict(state["loop"])
    loop.restarting = False  # or it would go on within the last epoch
    for key, callback in _callbacks(trainer).items():
        if key in state["callbacks"]:
            _load_callback(callback, state["callbacks"][key], module)
    if state["precision"]:
        trainer.precision_plugin.load_state_dict(state["precision"])
    trainer._logger_connector._callback_metrics = dict(state["logged"])
    trainer.should_stop = state["should_stop"]


def _regroup(optimiser: Any, groups: list[list[str]] | None, module: nn.Module) -> None:
    """Give an optimiser the stored number of groups. Fine-tuning adds some as it thaws layers."""
    if groups is not None:
        del optimiser.param_groups[len(groups) :]
        for names in groups[len(optimiser.param_groups) :]:
            optimiser.add_param_group({"params": [*map(module.get_parameter, names)]})


def _callbacks(trainer: Any) -> dict[str, Any]:
    """Return them by a name that tells two of one class apart."""
    found: dict[str, Any] = {}
    for callback in trainer.callbacks:
        key = callback.state_key
        while key in found:
            key += "+"
        found[key] = callback
    return found


def _of_callback(callback: Any, module: nn.Module) -> dict[str, Any]:
    """Of a callback that has no state of its own, the single numbers are kept."""
    state = callback.state_dict()
    fields = {} if state or is_users(callback.state_dict) else vars(callback)
    return {
        "state": state,
        "numbers": {name: own for name, own in fields.items() if type(own) in (bool, int, float)},
        "networks": {name: own.state_dict() for name, own in _networks(callback, module).items()},
    }


def _load_callback(callback: Any, stored: Mapping[str, Any], module: nn.Module) -> None:
    if stored["state"]:
        callback.load_state_dict(stored["state"])
    vars(callback).update(stored["numbers"])
    for name, network in _networks(callback, module).items():
        if name in stored["networks"]:
            network.load_state_dict(stored["networks"][name])


def _networks(callback: Any, module: nn.Module) -> dict[str, nn.Module]:
    """Return a callback's own networks, such as a moving average of the module."""
    of_module = {*map(id, module.modules())}
    return {
        name: own
        for name, own in vars(callback).items()
        if isinstance(own, nn.Module) and of_module.isdisjoint(map(id, own.modules()))
    }
