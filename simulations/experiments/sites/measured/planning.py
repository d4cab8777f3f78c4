"""Makes the plan of an experiment whose sources have an `evaluate`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.kinds.kind import kind_of
from peer.plan import MatchingPlan, Plan
from peer.plan.catalog import CUSTOM, OWN
from peer.plan.methods import ALONE, traits_of
from peer.plan.module_settings import ROUNDS, module_training, module_weighting
from peer.plan.tables.data import TablePlan
from simulations.experiments.sites.own_training import usual_k
from simulations.experiments.sites.planning import Planned, plan_sites
from simulations.running.run import changed


def plan_measured(
    sources: Sources,
    roles: TablePlan,
    methods: Sequence[str],
    changes: Mapping[str, Any],
    device: str,
) -> Planned:
    """Return what `plan_sites` does. There is a task only where panmesh reads the samples."""
    if not kind_of(sources).reads_samples:
        return Planned(_opaque_plan(sources, methods, changes), task="", reason="")
    keys = {"final.sums": False, **changes}
    planned = plan_sites(sources, roles, sources.texts.task, methods, keys, device=device)
    # The metric that suits the labels must not become the name of the user's number.
    named = planned.plan.task.model_copy(update={"metric": changes.get("task.metric")})
    return planned._replace(plan=planned.plan.model_copy(update={"task": named}))


def _opaque_plan(sources: Sources, methods: Sequence[str], changes: Mapping[str, Any]) -> Plan:
    """Return the plan of the first method that exchanges models, without a look at any sample. A
    round is one pass of the step, so under every method the sites count by their samples."""
    if not isinstance(sources.data, Mapping) or len(sources.data) < 2:
        raise UserError(
            "data are of one site only",
            "give a dict with the (train, test) or (train, validation, test) of each site",
        )
    names = [str(name).strip() for name in sources.data]
    plan = Plan.model_validate(
        {
            "name": "sites", "n": len(names), "rounds": ROUNDS, "data": OWN, "model": CUSTOM,
            "method": next((name for name in methods if name != ALONE), ALONE),
            "partition": {"kind": "sites"}, "tailored": True, "training": module_training(changes),
        }
    )  # fmt: skip
    clusters = 2 if any(traits_of(name).several_models for name in methods) else None
    keys: dict[str, Any] = {"partition.names": names, "central.clusters": clusters}
    plan = changed(changed(plan, keys), changes)
    keys = {
        "matching.k": MatchingPlan().k if plan.groups_by_gain else usual_k(plan.n),
        "matching.weighting": module_weighting(changes, by_sums=plan.by_sums),
    }
    return changed(changed(plan, keys), changes)
