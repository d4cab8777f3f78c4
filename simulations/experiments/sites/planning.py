"""Makes a plan for the sites of some data. No test row enters a choice."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.sources import LOGGED, UNMEASURED, Sources, as_sources
from peer.data.encoding.summary import merge
from peer.data.loading.array_data import ArrayData
from peer.data.loading.loading import infer_task, read_data
from peer.errors import UserError
from peer.learning.task_check import measure_keys, task_kind
from peer.learning.training.tasks import task_for
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.plan.keys import OPEN_PLACES
from peer.plan.methods import ALONE, traits_of
from peer.plan.module_settings import ROUNDS
from peer.plan.tables.data import Encoding, TablePlan
from peer.wording import flag
from simulations.experiments.sites.own_training import TRAINING, usual_k, usual_steps
from simulations.experiments.sites.samples import SampleData, SiteData
from simulations.running.run import SITES, changed

REPORT, SCORES = "report.html", "scores.csv"

_EARLY = (
    "seed", "class_names", "table.", "model", "pretrained.", "lora.", "share", "epsilon", "adaptive"
)  # fmt: skip
"""The keys that decide how the tables are read."""


class Planned(NamedTuple):
    """A plan, its task as --task names it, and why it is that task."""

    plan: Plan
    task: str
    reason: str


def read_sites(given: Sources | str, plan: Plan, task: str, device: str = "cpu") -> SiteData:
    """Return the sites of sources or a spec, split by the plan's seed. Raises UserError."""
    sources = as_sources(given).changed(task=task)
    targets = task_for(plan, sources.task).targets
    spec = str(sources.texts.data)
    data = read_data(spec, plan, targets, dealt=True, sources=sources, device=device)
    if isinstance(data, ArrayData):
        return SampleData(data)
    from simulations.experiments.sites.table_sites import TableSites

    return TableSites(data)


def with_public_ranges(plan: Plan, sources: Sources, task: str, device: str) -> Plan:
    """Return a plan with `epsilon` and the encoding of all sites' training rows, as if that were
    public. Any other plan, and one with an encoding of its own, stays as it is."""
    if not plan.epsilon or plan.encoding != Encoding():
        return plan
    summaries = read_sites(sources, plan, task, device).summaries
    return plan.model_copy(update={"encoding": merge(dict(enumerate(summaries)), plan)})


def measure_changes(
    sources: Sources, direction: str | None, changes: Mapping[str, Any], device: str
) -> dict[str, Any]:
    """Return the user's `changes` of the plan, with the metric that decides and its direction.
    Raises UserError."""
    metric = changes.get("task.metric")
    direction = direction or changes.get("task.direction")
    if sources.texts.evaluate == LOGGED:
        from peer.learning.kinds.own_methods import deciding_number  # it imports torch

        metric, direction = deciding_number(sources, metric, direction, device)
    if sources.texts.evaluate not in (None, UNMEASURED):
        return {**changes, **measure_keys(metric, direction)}
    return {**changes, "task.direction": direction} if direction else {**changes}


def check_out(out: Path, *, overwrite: bool) -> None:
    """Raise UserError unless `out` is new, empty, or an experiment that may be replaced."""
    if out.exists() and not (out / SITES).is_file() and (out.is_file() or any(out.iterdir())):
        raise UserError(
            f"{out} exists and is not of simulate sites", "name another with " + flag("out")
        )
    if (out / REPORT).exists() and not overwrite:
        raise UserError(
            f"{out} holds a finished experiment",
            "name another directory with "
            + flag("out")
            + ", or replace it with "
            + flag("overwrite", True),
        )


def kept_in(out: Path) -> str:
    """Return what the directory of an interrupted experiment holds, and how to go on."""
    if (out / REPORT).exists():
        return f"{out / REPORT} is the report of a finished experiment"
    kept = "no seed was finished"
    if (out / SCORES).exists():
        kept = f"the scores and predictions of the finished seeds stay in {out}"
    return f"{kept}; the same command starts anew"


def plan_sites(
    sources: Sources | str,
    roles: TablePlan,
    task: str | None,
    methods: Sequence[str],
    changes: Mapping[str, Any],
    *,
    device: str = "cpu",
) -> Planned:
    """Return the plan of the first method that exchanges models. The user's `changes` of dotted
    keys come last. Raises UserError."""
    if task is None and as_sources(sources).model is not None and changes.get("class_names"):
        task = "classification"
    task, reason = (task, "as given") if task else infer_task(sources, roles, device)
    plan = Plan.model_validate(
        {
            "name": "sites", "n": 2, "rounds": ROUNDS, "data": OWN, "table": roles,
            "method": next((name for name in methods if name != ALONE), ALONE),
            "task": {"kind": task_kind(task)}, "partition": {"kind": "sites"}, "training": TRAINING,
            "adaptive": True,
        }
    )  # fmt: skip
    plan = changed(plan, {key: value for key, value in changes.items() if key.startswith(_EARLY)})
    if plan.adapter is not None:
        raise UserError(
            "simulate sites compares heads on a frozen base, and has no baselines for LoRA",
            'use simulate compare, and a plan with partition.kind = "sites"',
        )
    data = read_sites(sources, plan, task, device)
    peers = [site for site in data.sites if len(site.train)]
    if len(peers) < 2:
        named = f": {printable(peers[0].name)}" if peers else ""
        raise UserError(
            f"there is one site only{named}",
            "give the data of each site apart, or name the column of the sites: "
            + flag("site", "COLUMN"),
        )
    if not any(len(site.test) for site in peers):
        raise UserError("no site has both training and test rows", "split the rows of every site")
    if others := [site.name for site in data.sites[len(peers) :]]:
        warn_once(
            f"no training row, so no peer and no score: {shown(others)}; the mean of all sites' "
            "models predicts these rows"
        )
    sizes = {site.name: len(site.train) for site in peers}
    keys: dict[str, Any] = {
        "n": len(peers),
        "final.groups": True,
        "partition.names": [site.name for site in peers],
        "matching.k": usual_k(len(peers)),
    }
    if "training.epochs" not in changes:
        keys["training.steps"] = usual_steps(sizes)
    if any(traits_of(name).several_models for name in methods):
        keys["central.clusters"] = 2
    keys |= data.plan_keys(plan)
    plan = data.with_training(changed(changed(plan, keys), changes), changes)
    return Planned(with_sums(plan, changes.get("final.sums")), task, reason)


def with_sums(plan: Plan, wanted: bool | None) -> Plan:
    """Return the plan with or without models from sums. If nothing is `wanted`, a method gets them
    that has a blend anyway: the others are compared as their papers have them.

    `final.groups` stays only where it has an effect, so that other plans keep their digests.
    """
    if wanted is None:
        wanted = changed(plan, {"final.sums": False}).blends and plan.n <= OPEN_PLACES
    plan = changed(plan, {"final.sums": wanted})
    return changed(plan, {"final.groups": plan.finds_groups})


def wants_groups(plan: Plan, changes: Mapping[str, Any]) -> bool:
    """Tell whether the user's `changes` let methods with sums look for groups. The `plan` cannot
    say so, because its own method may have no sums."""
    return changed(plan, {"final.groups": changes.get("final.groups", True)}).final.groups
