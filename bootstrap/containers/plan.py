"""The plan under Compose: the file PLAN, completed by the variables and the user's code."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

import tomli_w

from bootstrap.containers import mounts
from bootstrap.registry.last_start import LastStart
from bootstrap.tickets.first_plan import Wishes, metric_keys, plan_text
from peer.base.files.atomic import write_atomically
from peer.base.files.user_files import parse_toml, text_of
from peer.base.flower_app import dotted
from peer.base.sources import LOGGED
from peer.errors import UserError
from peer.learning.task_check import measure_keys, task_kind
from peer.migrate import plans
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER, HUB, OWN
from peer.plan.module_settings import ROUNDS
from peer.settings import PeerSettings


def plan_for(settings: PeerSettings, peers: int) -> Plan:
    """Return the plan, with n = `peers` unless it has its own membership. Raises UserError."""
    keys = _keys_for(settings, peers)
    if mounts.KEYS_OF_CODE.exists():
        keys = _changed(keys, parse_toml(mounts.KEYS_OF_CODE.read_text(encoding="utf-8")))
    return _plan_of(keys)


def written_keys() -> dict[str, Any]:
    """Return the keys in the plan's file. Raises UserError."""
    try:
        return parse_toml(plans.converted(text_of(mounts.PLAN, "the plan")))
    except ValueError as error:
        raise UserError(f"{mounts.PLAN} is not valid TOML: {error}") from None


def stated_keys(settings: PeerSettings) -> dict[str, Any]:
    """Return the keys of the plan, with those that it leaves to the variables. Raises UserError."""
    implied: dict[str, Any] = {}
    if settings.model is not None:
        implied["model"] = settings.model if settings.model.startswith(HUB) else CUSTOM
    if settings.task is not None:
        implied["task"] = {"kind": task_kind(settings.task)}
    if settings.data is not None:
        implied["data"] = OWN
    if settings.flower is not None:
        implied |= {"model": FLOWER, "data": OWN}
    keys = implied | written_keys() if os.getenv("PLAN") else _default_keys(implied) | implied

    metric, direction = os.getenv("METRIC") or None, os.getenv("DIRECTION") or None
    if metric or direction:
        flat = dotted(keys)
        metric = metric or flat.get("task.metric")
        if settings.evaluate is not None:
            return _changed(keys, measure_keys(metric, direction))
        measure = metric_keys(metric, direction, keys.get("model"), flat.get("task.kind"))
        return _changed(keys, dotted({"task": measure}))
    return keys


def _default_keys(implied: Mapping[str, Any]) -> dict[str, Any]:
    keys = written_keys()
    if implied.get("model") == FLOWER:
        of_fleet = parse_toml(plan_text(Wishes("compose", model=FLOWER)))
        keys = {key: of_fleet[key] for key in ("name", "method", "network")}
    elif "data" in implied:
        # The demo would turn half of the user's samples upside down.
        keys = parse_toml(plan_text(Wishes("compose", rounds=ROUNDS, model=implied.get("model"))))
        if implied.get("task") == {"kind": CUSTOM}:
            del keys["final"]  # the outputs of such a task cannot be blended
    return {key: value for key, value in keys.items() if key not in ("n", "min_peers")}


def needs_count(settings: PeerSettings) -> bool:
    """Tell whether the plan's n is the number of containers. Raises UserError."""
    if "n" in stated_keys(settings):
        return False
    try:
        is_open = Plan.load(mounts.PLAN).n == 0
    except UserError:  # it needs an n; `plan_for` tells any other mistake
        return True
    needs_partitions = settings.flower is not None and not settings.node_config
    return settings.dealt or needs_partitions or not is_open


def ask_code(settings: PeerSettings, peers: int) -> None:
    """Run the user's code to complete the plan, and note what it says for `plan_for`.

    An app tells its rounds, rule and metric, and a LightningModule the number that it monitors.
    Raises UserError.
    """
    keys = _keys_for(settings, peers)
    plan = _plan_of(keys)
    if (app := settings.sources.flower) is not None:
        from peer.learning.flower.planning import app_changes

        stated = dotted(keys) | {"n": plan.n or plan.quorum}
        changes = app_changes(app, stated, method=None, is_simulated=settings.dealt)
    else:
        changes = _logged_measure(settings.for_index(0), plan)
    write_atomically(mounts.KEYS_OF_CODE, tomli_w.dumps(changes))


def _logged_measure(settings: PeerSettings, plan: Plan) -> dict[str, Any]:
    """Return the dotted keys by which a number of a `validation_step` decides, if one does."""
    last = LastStart.of(mounts.NODE)
    began_without = last is not None and last.plan.task.direction is None
    if settings.model is None or settings.data is None or began_without:
        return {}
    # These import torch.
    from peer.learning.kinds.decision import with_measure
    from peer.learning.kinds.own_methods import deciding_number

    task, device = plan.task, settings.device
    sources = with_measure(settings.sources, metric=task.metric, device=device, names_metric=True)
    if sources.texts.evaluate != LOGGED:
        return {}
    return measure_keys(*deciding_number(sources, task.metric, task.direction, device))


def _keys_for(settings: PeerSettings, peers: int) -> dict[str, Any]:
    keys = stated_keys(settings)
    return keys | {"n": peers} if needs_count(settings) else keys


def _plan_of(keys: dict[str, Any]) -> Plan:
    if keys == written_keys():
        return Plan.load(mounts.PLAN)  # so that a mistake names the file
    return Plan.from_toml(tomli_w.dumps(keys), source=os.getenv("PLAN") or "the plan")


def _changed(keys: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys of a plan, with other values for dotted ones such as task.metric."""
    changed = dict(keys)
    for key, value in changes.items():
        table, _, name = key.rpartition(".")
        if not table:
            changed[name] = value
        elif isinstance(changed.setdefault(table, {}), dict):  # the plan refuses anything else
            changed[table] = changed[table] | {name: value}
    return changed
