"""Finds out whether a LightningModule's `validation_step` decides, and by which of its numbers."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.sources import Sources
from peer.base.user_code import user_code_errors
from peer.compute.device import find_device
from peer.compute.factories import instantiate, load_factory, takes_no_shape
from peer.compute.frozen_base import placed
from peer.compute.lightning.datamodules import is_datamodule
from peer.compute.lightning.evaluation import Evaluation, evaluation, evaluation_stage
from peer.compute.lightning.trainers import Setting
from peer.compute.module_step import trainer_in
from peer.compute.seeding import generators_left, seeded
from peer.compute.steps import has_training_step, is_users
from peer.errors import UserError
from peer.learning.kinds.guess import given_sites, is_certain
from peer.learning.opaque.loaders import datamodule_of, loaders_once
from peer.learning.task_check import metric_name, nearest_name
from peer.metrics.headline import has_known_direction
from peer.metrics.rows import METRICS
from peer.wording import flag

_CHANGES_BATCHES = ("on_before_batch_transfer", "on_after_batch_transfer")
"""Hooks that only a Trainer calls, so that panmesh would score other inputs than were trained."""


def module_with_methods(sources: Sources) -> Any:
    """Return a new module of the sources if it has a `training_step` or a `validation_step`.

    Otherwise return None, and also where it cannot be made without data: the reading says why.
    """
    with suppress(UserError):
        is_other_class = isinstance(sources.model, type) and not any(
            hasattr(sources.model, name) for name in ("training_step", "validation_step")
        )
        if not is_other_class and takes_no_shape(sources.model):
            module = instantiate(load_factory(sources.model), (), 0, 0)
            if has_training_step(module) or (sources.step is not None and evaluation_stage(module)):
                return module
    return None


def sites_with_loaders(sources: Sources, device: str) -> Mapping[str, Any]:
    """Return each site's loaders or DataModule as they are given; nothing for any other data."""
    with suppress(UserError):
        _, sites = given_sites(sources, device)
        for name, site in sites.items():
            if not is_datamodule(site):  # its faults are for the start to report
                loaders_once(sources, site, name)
        return sites
    return {}


def validation_decides(
    sources: Sources,
    module: Any,
    sites: Mapping[str, Any],
    *,
    metric: str | None,
    device: str,
    names_metric: bool,
) -> bool:
    """Tell whether a module is measured by what it logs; if not, say how it could be.

    That needs a plan with the right `metric`. So a program that runs without one stays as it is,
    unless the caller `names_metric` by `deciding_number`.
    """
    if evaluation_stage(module) is None:
        return False
    if any(is_datamodule(site) or len(site) == 3 for site in sites.values()):
        return True
    if sources.task is not None or "#" in str(sources.texts.data):  # the user means the guess
        return False
    if metric is not None and not (has_known_direction(metric) or metric in METRICS):
        return True
    has_hooks = any(is_users(getattr(module, name)) for name in _CHANGES_BATCHES)
    name = None
    if has_hooks or not is_certain(sources, device):
        with suppress(UserError):
            found = _first_evaluation(sources, device)
            name = found.deciding()
            is_named = metric in {metric_name(name) for name in found.numbers}
            if is_named or (metric is None and names_metric and name is not None):
                return True
    warn_once(
        "the model's validation_step decides nothing; to let a number that it logs decide, give "
        + flag("metric", metric_name(name or "NAME"))
        + ", in a fleet to bootstrap init, and with its direction"
    )
    return False


def deciding_number(
    sources: Sources, metric: str | None, direction: str | None, device: str
) -> tuple[str, str | None]:
    """Return the logged number that decides and its direction, where the user has left them open.

    It is the one that the module's callbacks or schedule monitor, or else its only loss. Raises
    UserError, which lists what the module logs.
    """
    if metric is not None and direction is not None:
        return metric, direction
    found = _first_evaluation(sources, device)
    names = {metric_name(name): name for name in found.numbers}
    chosen = found.deciding() if metric is None else names.get(metric_name(metric))
    if chosen is None:
        lack = "nothing says which decides" if metric is None else f"none is {metric}"
        if not names:
            raise UserError(
                "the model's validation_step logs no number", 'add self.log("val_loss", loss)'
            )
        near = nearest_name(metric_name(metric or ""), names) or next(iter(names))
        way = direction or found.direction_of(names[near]) or "max"
        raise UserError(
            f"the model's validation_step logs {shown([*found.numbers], 12)}, and {lack}",
            "name one: " + flag("metric", near) + " and " + flag("direction", way),
        )
    return chosen, direction or found.direction_of(chosen)


def _first_evaluation(sources: Sources, device: str) -> Evaluation:
    """Evaluate an untrained module at the first site, to learn the names. Raises UserError."""
    key = ("logged by", sources.texts.model, sources.texts.data)
    if key not in sources.scans:
        name, site = next(iter(given_sites(sources, device)[1].items()))
        loaders = loaders_once(sources, site, f"data[{name!r}]" if name else "data")
        loader = loaders.test if loaders.validation is None else loaders.validation
        module = instantiate(load_factory(sources.model), (), 0, 0)
        setting = Setting(2, trainer_in(sources.load_step()), None, datamodule_of(loaders))
        with user_code_errors("validation_step failed"), seeded(0), generators_left(loader):
            sources.scans[key] = evaluation(
                placed(module, find_device(device)).eval(), loader, setting
            )
    return sources.scans[key]  # type: ignore[no-any-return]
