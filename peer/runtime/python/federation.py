"""Fits a plan to the data of `run`, where all its peers run in one process."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pydantic import ValidationError

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.sources import Sources
from peer.data.sources.spec import split_spec
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.plan.mistakes import describe, meant_key
from peer.runtime.owner.last_data import has_own_rows
from peer.settings import PeerSettings
from peer.storage.generations import stored_plan
from peer.storage.run_directory import replica_states


def with_keys(plan: Plan, **keys: Any) -> Plan:
    """Return the plan with other values of some keys. Raises UserError."""
    return plan_of(plan.model_dump(exclude_unset=True) | keys)


def plan_of(keys: dict[str, Any]) -> Plan:
    """Return the plan of these keys and tables. Raises UserError."""
    try:
        return Plan.model_validate(keys)
    except ValidationError as error:
        raise UserError("plan: " + describe(error), meant_key(error, Plan)) from None


def with_sites(plan: Plan, names: list[str]) -> Plan:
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


def with_site_column(plan: Plan, settings: PeerSettings) -> Plan:
    """Return the plan with a peer for each site that a column of the data names, and warn where
    peers do not get rows of their own. Raises UserError."""
    is_decided = settings.dealt or plan.partition.kind != "none"
    if settings.data is None or not has_own_rows(settings) or is_decided:
        return plan
    column = split_spec(settings.data)[2].get("group", plan.table.group)
    # A run of an earlier release goes on with the plan that it began with.
    stored = map(stored_plan, replica_states(settings.state))
    goes_on = any(before and before.partition == plan.partition for before in stored)
    if column and not goes_on and (names := _site_names(settings.sources, plan, column)):
        return with_sites(plan, names)
    remedy = "name the sites by site='COLUMN' or in a dict, or divide the rows by dealt=True"
    if column and goes_on:
        remedy = f"with a new state, each gets one site of {printable(column)!r}"
    warn_once(f"every peer trains on all rows of data; {remedy}")
    return plan


def _site_names(sources: Sources, plan: Plan, column: str) -> list[str]:
    """Return the sites that a column of the data names."""
    from peer.data.loading.kinds import read_raw
    from peer.data.sources.registry import reader_of

    read, request = reader_of(sources)
    raw = read_raw(read, replace(request, roles=plan.table, targets="numbers", pretrained=True))
    return raw.site_names(column, plan.partition.model_copy(update={"kind": "sites"}))
