"""Makes a plan and settings of the arguments of `run`, and fits that plan to the data."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from pydantic import ValidationError

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.sources import Sources, is_object
from peer.data.sources.spec import split_spec
from peer.errors import UserError
from peer.learning.task_check import measure_keys, task_kind
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER, HUB, OWN
from peer.plan.mistakes import describe, meant_key
from peer.runtime.owner.last_data import has_own_rows
from peer.runtime.python.calls import python_call
from peer.runtime.start.plan_check import warn_of_choice
from peer.settings import PeerSettings
from peer.storage.generations import stored_plan
from peer.storage.run_directory import replica_states

_OF_SINGLE_PEERS = {"bootstrap", "index", "peer", "replicas"}


class Hosted(NamedTuple):
    """What a process runs. `is_whole`: all peers of the plan are here."""

    plan: Plan | None
    settings: PeerSettings
    is_whole: bool

    def site_of(self, index: int) -> str | None:
        """Return the name of a peer's site, if the plan has names."""
        return self.plan.name_of(index) if self.plan and self.plan.has_names else None


@contextmanager
def hosted_for(plan: Any, arguments: Mapping[str, Any]) -> Iterator[Hosted]:
    """Yield what `run` is to host, as a `python_call`. Raises UserError."""
    # The readers of data are slow to import, and the command needs them only later.
    from peer.base.dry.process import dry_runs_ended
    from peer.data.sources.objects import sites_in
    from peer.runtime.python.objects import DATA_OPTIONS, by_site, sources_of

    given = dict(arguments)
    options = {key: given.pop(key) for key in DATA_OPTIONS if key in given}
    options["group"] = given.pop("site", options.get("group"))
    data = given.pop("data", None)
    model = given.pop("model", None)
    task = given.pop("task", None) or None
    code = {"step": given.pop("train", None), "evaluate": given.pop("evaluate", None)}
    metric, direction = given.pop("metric", None), given.pop("direction", None)
    if isinstance(given.get("bootstrap"), Path):
        given["bootstrap"] = str(given["bootstrap"])
    known = {*PeerSettings.model_fields, *DATA_OPTIONS, "site", "metric", "direction"}
    with python_call(known), dry_runs_ended():
        if metric is not None or direction is not None:
            plan = _with_metric(plan, metric, direction)
        is_whole = plan is not None and not given.keys() & _OF_SINGLE_PEERS
        if plan is not None and given.get("flower") is not None:
            plan = _for_app(_fitted(plan, None, None, None), given, is_whole=is_whole)
            given.setdefault("dealt", is_whole)
        plan = None if plan is None else _fitted(plan, data, model, task)
        if is_whole or callable(data):
            data = by_site(data, plan.n if is_whole else 0)
        sites = sites_in(data) or _sites_of_loaders(data, model)
        if sites is not None and not is_whole:
            raise UserError("data has several sites, and a device is one", "give that site's data")
        if sites is not None:
            plan = _with_sites(plan, list(sites))
            data = {name: sites[name] for name in plan.partition.names}
            given["dealt"] = True
        given["sources"] = sources_of(data, options, model=model, task=task, **code)
        settings = PeerSettings.gather(config=None, **given)
        if is_whole:
            plan = _with_site_column(plan, settings)
            settings = PeerSettings.gather(config=None, **given, index=0, replicas=_size(plan))
        if plan is None:
            joins = settings.bootstrap or settings.is_invited or settings.plan or settings.mqtt
            if settings.flower and not joins:
                hint = 'give a plan, as in run({"n": 8}, flower=...), or a ticket as bootstrap'
                raise UserError("no federation to run or to join", hint)
            settings.check()
        else:
            warn_of_choice(plan)
        yield Hosted(plan, settings, is_whole)


def _with_metric(plan: Any, metric: str | None, direction: str | None) -> Any:
    """Return a plan, or the dict of one, in which a number of `evaluate` decides. Raises
    UserError."""
    if plan is None:
        raise UserError(
            "metric and direction are part of the federation's plan, and no plan is given",
            "leave them out; the operator gives them to bootstrap init or bootstrap change",
        )
    keys = plan.model_dump(exclude_unset=True) if isinstance(plan, Plan) else plan
    if not isinstance(keys, Mapping):
        return plan  # `_fitted` refuses it
    task = dict(keys.get("task", {}))
    named = measure_keys(metric or task.get("metric"), direction)
    task |= {key.removeprefix("task."): value for key, value in named.items()}
    return {**keys, "task": task}


def _sites_of_loaders(data: Any, model: Any) -> dict[str, Any] | None:
    """Return the sites of a dict whose loaders are of any kind, which only a user's code reads."""
    if model is None or not isinstance(data, Mapping):
        return None
    if not all(isinstance(site, tuple | list) and len(site) in (2, 3) for site in data.values()):
        return None
    return {str(name).strip(): site for name, site in data.items()}


def _for_app(plan: Plan, given: dict[str, Any], *, is_whole: bool) -> Plan:
    """Return the plan with the keys that the `given` Flower app implies. Raises UserError.

    `given` then has the opened app, so that the peers need no dry run of their own.
    """
    from peer.learning.flower.build import simulated_app
    from peer.learning.flower.planning import app_changes, stated_keys

    if not is_whole:  # the others must come to the same plan, whatever their data say
        return with_keys(plan, model=FLOWER)
    app = simulated_app(given["flower"], given.get("run_config"), given.get("node_config"))
    assert app is not None
    given["flower"] = app
    keys = plan.model_dump(exclude_unset=True)
    for key, value in app_changes(app, stated_keys(plan), method=None).items():
        table, _, name = key.rpartition(".")
        (keys.setdefault(table, {}) if table else keys)[name] = value
    return plan_of(keys)


def _size(plan: Plan) -> int:
    if not plan.n:
        raise UserError("the plan has no n", "give it one, or join it: bootstrap=[TICKET]")
    return plan.n


def _fitted(plan: Any, data: Any, model: Any, task: Any) -> Plan:
    """Return the plan with the keys that data, model and task imply. Raises UserError."""
    if isinstance(plan, Mapping) and plan.keys() & Plan.model_fields.keys():
        plan = plan_of({**plan} if data is None else {"data": OWN, **plan})
    if not isinstance(plan, Plan):
        raise UserError(
            f"plan must be a Plan or a dict of its keys, and this {type(plan).__name__} is none",
            "give data as data=...; panmesh.simulate_sites(frame, label, site) needs no plan",
        )
    keys: dict[str, Any] = {}
    if task is not None and "kind" not in plan.task.model_fields_set:
        keys["task"] = plan.task.model_dump(exclude_unset=True) | {"kind": task_kind(task)}
    is_pretrained = isinstance(model, str) and model.startswith(HUB)
    if model is not None and not is_pretrained and "model" not in plan.model_fields_set:
        keys["model"] = CUSTOM
    if not isinstance(data, str | None) and "data" not in plan.model_fields_set:
        keys["data"] = OWN
    return with_keys(plan, **keys) if keys else plan


def with_keys(plan: Plan, **keys: Any) -> Plan:
    """Return the plan with other values of some keys. Raises UserError."""
    return plan_of(plan.model_dump(exclude_unset=True) | keys)


def plan_of(keys: dict[str, Any]) -> Plan:
    """Return the plan of these keys and tables. Raises UserError."""
    try:
        return Plan.model_validate(keys)
    except ValidationError as error:
        raise UserError("plan: " + describe(error), meant_key(error, Plan)) from None


def _with_sites(plan: Plan, names: list[str]) -> Plan:
    """Return the plan with a peer for each of these sites. Raises UserError."""
    partition = plan.partition
    if partition.makes_clusters:
        raise UserError(
            f"plan: the partition {partition.kind} would mix the sites of data", "leave it out"
        )
    if plan.n not in (0, len(names)) or set(partition.names or names) != set(names):
        planned = shown(partition.names) if partition.names else f"n = {plan.n}"
        raise UserError(
            f"data has {len(names)} sites ({shown(names)}), and plan has {planned}",
            f"each site is one peer, so give the plan n={len(names)}",
        )
    keys: dict[str, Any] = {} if plan.n else {"n": len(names), "min_peers": None}
    sites = {"kind": "sites", "names": partition.names or names}
    return with_keys(plan, data=OWN, partition=sites, **keys)


def _with_site_column(plan: Plan, settings: PeerSettings) -> Plan:
    """Return the plan with a peer for each site that a column of the data names, and warn where
    peers do not get rows of their own. Raises UserError."""
    is_decided = settings.dealt or plan.partition.kind != "none"
    if settings.data is None or not has_own_rows(settings) or is_decided:
        return plan
    if settings.sources.is_opaque:
        if is_object(settings.sources.data):  # a function's path may be of all sites, or the index
            warn_once("every peer trains on the same loaders; give a dict of each site's own")
        return plan
    column = split_spec(settings.data)[2].get("group", plan.table.group)
    # A stored run goes on with the partition that it began with.
    stored = map(stored_plan, replica_states(settings.state))
    goes_on = any(before and before.partition == plan.partition for before in stored)
    if column and not goes_on and (names := _site_names(settings.sources, plan, column)):
        return _with_sites(plan, names)
    remedy = "name the sites by site='COLUMN' or in a dict, or divide the rows by dealt=True"
    if column and goes_on:
        remedy = f"with a new state, each gets one site of {printable(column)!r}"
    if "{index}" not in settings.data:
        warn_once(f"every peer trains on all rows of data; {remedy}")
    return plan


def _site_names(sources: Sources, plan: Plan, column: str) -> list[str]:
    """Return the sites that a column of the data names."""
    from peer.data.loading.kinds import read_raw
    from peer.data.sources.registry import reader_of

    read, request = reader_of(sources)
    raw = read_raw(read, replace(request, roles=plan.table, targets="numbers", pretrained=True))
    return raw.site_names(column, plan.partition.model_copy(update={"kind": "sites"}))
