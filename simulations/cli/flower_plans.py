"""The plan that `simulate run` and `simulate compare` give a Flower app."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from peer.errors import UserError
from peer.learning.flower.planning import app_changes, stated_keys
from peer.plan import Plan
from peer.plan.catalog import FLOWER
from peer.runtime.python.hosted import plan_of
from simulations.experiments.grid import combinations, parse_grid
from simulations.running.maker import ComputeOptions

PEERS = 8
"""[choice] The size of a simulation whose app names none."""


def default_plan(compute: ComputeOptions) -> Plan:
    """Return the plan of a command that names none. Raises UserError unless it names an app."""
    if (app := compute.flower) is None:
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


def fixed_keys(
    variations: Sequence[str] | None, compute: ComputeOptions, prefix: str = ""
) -> dict[str, Any]:
    """Return the plan's keys that --set gives one value, if an app's plan must know them."""
    if compute.flower is None:
        return {}
    grid = parse_grid(variations or [], "--set")
    fixed = [(key, values) for key, values in grid if len(values) == 1 and key.startswith(prefix)]
    _, changes = next(iter(combinations(fixed)))
    return {key.removeprefix(prefix): value for key, value in changes.items()}
