"""The plan that `simulate run`, `compare` and `sweep` give a Flower app."""

from __future__ import annotations

import importlib
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from peer.base.flower_app import FlowerApp, config_of
from peer.base.flower_files import imported_names
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.flower.differences import FEW_PARTNERS
from peer.learning.flower.planning import app_changes, stated_keys
from peer.plan import Plan
from peer.plan.catalog import FLOWER, OWN
from peer.plan.methods import AUTO, traits_of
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
    matching = {"l": 4, "k": FEW_PARTNERS, "tau": 2}
    return plan_of(
        {"name": name, "n": app.supernodes or PEERS, "method": AUTO, "matching": matching}
    )


def with_app(
    plan: Plan,
    changes: Mapping[str, Any],
    compute: ComputeOptions,
    method: str | None,
    *,
    runs_here: bool = True,
) -> dict[str, Any]:
    """Return a command's `changes` to a plan, with those that its Flower app needs, if it has one.

    `method` is what the start says takes the place of the app's strategy, by default the plan's.
    The app `runs_here` unless its peers are processes. Raises UserError.
    """
    given = {key: value for key, value in changes.items() if value is not None}
    if (app := compute.sources.flower) is None:
        return given
    stated = stated_keys(plan)
    if plan == default_plan(compute):  # the app's rule may need more partners
        del stated["matching.k"]
    method = method or stated.get("method", AUTO)
    meanwhile = partial(_import_for, app, runs_here=runs_here)
    return app_changes(app, stated | given, method=method, meanwhile=meanwhile) | given


def _import_for(app: FlowerApp, *, runs_here: bool) -> None:
    """Import the slow modules that a run will need, while the dry run has the other core. Unlike
    with Keras or JAX, an app sets no variable for these libraries before its import."""
    names = imported_names(app.code) if runs_here else set()
    modules = ["simulations.cli.runs", *sorted(names & {"torch", "sklearn"})]
    if "torch" in names and b"optim" in app.code:
        modules.append("torch._dynamo")  # torch's optimisers import it at their first use
    for module in modules:
        importlib.import_module(module)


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

    methods = usual_methods(plan)
    if compute.sources.flower is None:
        return methods
    # A method that chooses by losses would have to use the evaluation data.
    return [BY_FLOWER, *(name for name in methods if not traits_of(name).chooses_by_loss), AUTO]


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
