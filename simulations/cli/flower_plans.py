"""The plan that `simulate run`, `compare` and `sweep` give a Flower app."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from peer.base.flower_app import config_of
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.flower.planning import app_changes, stated_keys
from peer.plan import Plan
from peer.plan.catalog import FLOWER, OWN
from peer.runtime.python.hosted import plan_of
from simulations.experiments.grid import combinations, parse_grid
from simulations.running.flower_baseline import BY_FLOWER
from simulations.running.maker import ComputeOptions

PEERS = 8
"""[choice] The size of a simulation whose app names none."""
MOST_ROUNDS = 1000
"""[choice] The rounds of a plan that lets a ServerApp run its own number, which nobody knows."""


def default_plan(compute: ComputeOptions) -> Plan:
    """Return the plan of a command that names none. Raises UserError unless it names an app."""
    if (app := compute.sources.flower) is None:
        raise UserError("no plan is named", "give a file, or a name that simulate list shows")
    name = re.sub("[^a-z0-9_-]+", "-", app.name.lower()).strip("-_")[:64] or FLOWER
    # Few partners, as in the demo, so that a handful of peers can form groups.
    matching = {"l": 4, "k": 2, "tau": 2}
    return plan_of({"name": name, "n": app.supernodes or PEERS, "matching": matching})


def with_app(
    plan: Plan, changes: Mapping[str, Any], compute: ComputeOptions, method: str
) -> dict[str, Any]:
    """Return a command's `changes` to a plan, with those that its Flower app needs, if it has one.

    `method` is what the start says takes the place of the app's strategy. Raises UserError.
    """
    given = {key: value for key, value in changes.items() if value is not None}
    if (app := compute.sources.flower) is None:
        return given
    return app_changes(app, stated_keys(plan) | given, method=method) | given


def for_server_app_alone(
    plan: Plan, changes: Mapping[str, Any], compute: ComputeOptions, refusal: UserError
) -> dict[str, Any]:
    """Return what `with_app` does, for an app that only its own ServerApp can run.

    Raises the `refusal` of `with_app` if that is about the app's code or the options.
    """
    assert compute.sources.flower is not None
    compute.sources.flower.whole_run_config()
    if refusal.__cause__ is not None or "partition-id" in config_of(
        compute.sources.flower.node_config
    ):
        raise refusal
    warn_once(f"peers cannot run this app, so {BY_FLOWER} has nothing beside it: {refusal.message}")
    rounds = stated_keys(plan).get("rounds", MOST_ROUNDS)
    given = {key: value for key, value in changes.items() if value is not None}
    return {"data": OWN, "model": FLOWER, "partition": {}, "rounds": rounds} | given


def usual_with_app(plan: Plan, compute: ComputeOptions) -> list[str]:
    """Return the default methods. An app's ServerApp is first, so nothing has run if it fails."""
    from simulations.experiments.compare import usual_methods  # it imports matplotlib

    return [BY_FLOWER, *usual_methods(plan)] if compute.sources.flower else usual_methods(plan)


def without_server_app(methods: Sequence[str], reason: str) -> list[str]:
    """Return the methods but the app's ServerApp, and say for which `reason` that is left out.

    Raises UserError if it is the only one.
    """
    others = [name for name in methods if name != BY_FLOWER]
    if BY_FLOWER in methods:
        if not others:
            raise UserError(f"{BY_FLOWER} cannot run: {reason}", "name other --methods")
        warn_once(f"{BY_FLOWER} is left out: {reason}")
    return others


def fixed_keys(
    variations: Sequence[str] | None,
    compute: ComputeOptions,
    prefix: str = "",
    option: str = "--set",
) -> dict[str, Any]:
    """Return the plan's keys that an `option` gives one value, if an app's plan must know them."""
    if compute.sources.flower is None:
        return {}
    grid = parse_grid(variations or [], option)
    fixed = [(key, values) for key, values in grid if len(values) == 1 and key.startswith(prefix)]
    _, changes = next(iter(combinations(fixed)))
    return {key.removeprefix(prefix): value for key, value in changes.items()}
