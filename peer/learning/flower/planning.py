"""Fits the plan of a simulation, or of containers, to a Flower app."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from typing import Any

from peer.base.flower_app import FlowerApp, config_of, dotted
from peer.base.logs import warn_once
from peer.base.progress import tell
from peer.errors import UserError
from peer.learning.flower.build import MOST_REHEARSED, OpenApp
from peer.learning.flower.differences import check_aggregation, keys_like
from peer.learning.learner import enter_round
from peer.metrics.app_names import is_of_training
from peer.metrics.app_text import UNLIKE_FLOWER
from peer.plan import Plan
from peer.plan.catalog import FLOWER, OWN
from peer.plan.methods import ALONE
from peer.plan.tables.common import MAX_PEERS
from peer.plan.tables.data import METRIC_NAME
from peer.wording import flag


def stated_keys(plan: Plan) -> dict[str, Any]:
    """Return the dotted keys that a plan's author has given, with their values."""
    return dotted(plan.model_dump(exclude_unset=True, exclude_none=True))


def app_changes(
    app: FlowerApp,
    stated: Mapping[str, Any],
    *,
    method: str | None,
    is_simulated: bool = True,
    meanwhile: Callable[[], object] = lambda: None,
) -> dict[str, Any]:
    """Return the dotted keys that make a plan one of this app, beside those that are `stated`.

    It opens the app, so that one which cannot work is refused before anything starts, and tells
    that `method` replaces its strategy. Unless it `is_simulated`, the app gets what a device gives
    it. `meanwhile` is called during the dry run. Raises UserError.
    """
    if is_simulated and "partition-id" in config_of(app.node_config):
        raise UserError(
            "a simulation gives each peer its own partition-id",
            "take it out of " + flag("node_config"),
        )
    changes: dict[str, Any] = {"data": OWN, "model": FLOWER}
    n = stated.get("n")
    if not (isinstance(n, int) and 2 <= n <= MAX_PEERS):
        return changes  # the plan is refused for that
    rounds = stated.get("rounds")
    length = {"rounds": rounds} if type(rounds) is int and 0 < rounds <= MOST_REHEARSED else {}
    seed = stated.get("seed")
    seeding = {"seed": seed} if type(seed) is int and 0 <= seed < 2**63 else {}
    plan = Plan.model_validate({"n": n, "model": FLOWER, "method": ALONE, **length, **seeding})
    opened = OpenApp(app, plan, is_simulated=is_simulated, is_dry=True, meanwhile=meanwhile)
    changes |= keys_like(opened.server, stated, app)
    check_aggregation(opened.server, app, {**stated, **changes}, is_simulated=is_simulated)
    changes["rounds"] = stated.get("rounds", opened.server.rounds or opened.plan.rounds)
    kind = stated.get("partition.kind", "none")
    names_clusters = kind == "natural" or stated.get("data") == OWN
    if not (names_clusters or "partition.assignment" in stated):
        changes["partition"] = {}
    if kind not in ("none", "natural", "sites") or stated.get("partition.skew", "none") != "none":
        warn_once("the plan's partition changes no data: a Flower app divides its own")
    if "task.metric" not in stated and (metric := _headline(opened)) is not None:
        changes["task.metric"] = metric
        if metric not in ("accuracy", "loss") and "task.direction" not in stated:
            warn_once(
                f"the app reports no accuracy or loss, so peers are judged by its {metric}, where "
                "more is better; the plan's task.metric and task.direction can change that"
            )
    if method is not None and isinstance(changes["rounds"], int):
        tell(opened.introduction(method, changes["rounds"]))
    return changes


def _headline(opened: OpenApp) -> str | None:
    """Return the metric to show first, by one evaluation whose effects are dropped."""
    learner = opened.learner(0, threads=None)
    try:
        scores = learner.evaluate(learner.initial())
    except UserError:  # it may need what a training leaves in context.state
        scores = learner.evaluate(learner.fit(learner.initial(), 1))
    if scores.accuracy is None and math.isnan(scores.loss):
        # A central evaluation may wait for the last round.
        enter_round(learner, opened.plan.last)
        scores = learner.evaluate(learner.initial())
    if scores.accuracy is not None:
        return "accuracy"
    if not math.isnan(scores.loss):
        return "loss"
    reported = (name for name in scores.named if not name.startswith(UNLIKE_FLOWER))
    tested = (name for name in reported if not is_of_training(name))
    return next((name for name in tested if re.match(METRIC_NAME, name)), None)
