"""Makes a plan for the sites of some data. No test row enters a choice."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from statistics import median
from typing import Any, NamedTuple

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.sources import LOGGED, UNMEASURED, Sources, as_sources
from peer.data.encoding.summary import merge
from peer.data.loading.array_data import ArrayData
from peer.data.loading.loading import infer_task, read_data
from peer.errors import UserError
from peer.learning.kinds.kind import kind_of
from peer.learning.task_check import measure_keys, task_kind
from peer.learning.training.tasks import task_for
from peer.plan import MatchingPlan, PartitionPlan, Plan, TrainingPlan
from peer.plan.catalog import CUSTOM, OWN
from peer.plan.fitted_keys import BATCH, STEPS
from peer.plan.methods import AUTO, TABLE_TRAINING
from peer.plan.module_settings import ROUNDS, module_training, module_weighting
from peer.plan.tables.data import Encoding, TablePlan
from peer.wording import flag
from simulations.experiments.sites.samples import SampleData, SiteData
from simulations.running.run import changed

_EARLY = (
    "seed", "class_names", "table.", "model", "pretrained.", "lora.", "share", "epsilon", "adaptive"
)  # fmt: skip
"""The keys that decide how the tables are read."""


class Planned(NamedTuple):
    """The plan that all methods share, its task as --task names it, and why it is that task.
    `plan_with` returns the plan for other changes, which must not decide how the data are read."""

    plan: Plan
    task: str
    reason: str
    plan_with: Callable[[Mapping[str, Any]], Plan]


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


def plan_sites(
    sources: Sources | str,
    roles: TablePlan,
    task: str | None,
    changes: Mapping[str, Any],
    *,
    device: str = "cpu",
) -> Planned:
    """Return the plan that all methods share; see `Lines`. The user's `changes` of dotted keys come
    last. There is a task only where panmesh reads the samples. Raises UserError."""
    sources = as_sources(sources)
    kind = kind_of(sources)
    if not kind.reads_samples:
        plan_with = partial(_plan_without_samples, sources)
        return Planned(plan_with(changes), task="", reason="", plan_with=plan_with)
    if task is None and sources.model is not None and changes.get("class_names"):
        task = "classification"
    task, reason = (task, "as given") if task else infer_task(sources, roles, device)
    plan = _new_plan(table=roles, task={"kind": task_kind(task)}, adaptive=True)
    plan = changed(plan, {key: value for key, value in changes.items() if key.startswith(_EARLY)})
    data = read_sites(sources, plan, task, device)
    sizes = _training_sizes(data)
    keys = _keys_of_sites([*sizes]) | {"final.groups": True} | data.plan_keys(plan)
    if not kind.scores_outputs:  # the metric that suits the labels is not the user's number
        keys.pop("task.metric", None)
    epoch = round(median(sizes.values()) / BATCH)
    plan_with = partial(_with_training, plan, keys, epoch, has_raw_samples=data.has_raw_samples)
    return Planned(plan_with(changes), task, reason, plan_with)


def _with_training(
    plan: Plan,
    keys: Mapping[str, Any],
    epoch: int,
    changes: Mapping[str, Any],
    *,
    has_raw_samples: bool,
) -> Plan:
    """Return a plan with the `keys` of the data, the training for sites whose median `epoch` has so
    many steps, and the user's `changes`."""
    if has_raw_samples:
        plan = _with_module_training(plan, changes)
    if "training.epochs" not in changes and "steps" not in plan.training.tailor:
        # Under LoRA the whole base runs in each step, and a few epochs learn small sites by heart.
        fewest = STEPS[0] if plan.adapter is None else 1
        keys = {**keys, "training.steps": min(max(epoch, fewest), STEPS[-1])}
    return changed(changed(plan, keys), changes)


def _new_plan(**keys: Any) -> Plan:
    return Plan(
        name="sites",
        n=2,
        rounds=ROUNDS,
        data=OWN,
        method=AUTO,
        partition=PartitionPlan(kind="sites"),
        training=TrainingPlan.model_validate(TABLE_TRAINING),
        **keys,
    )


def _keys_of_sites(names: Sequence[str]) -> dict[str, Any]:
    # k is at most half of the others, so that there is something to choose.
    k = min(MatchingPlan().k, max(1, (len(names) - 1) // 2))
    return {"n": len(names), "partition.names": names, "matching.k": k}


def _with_module_training(plan: Plan, changes: Mapping[str, Any]) -> Plan:
    changed(plan, {"training.optimiser": changes.get("training.optimiser")})  # refuses a wrong one
    training = TrainingPlan.model_validate(module_training(changes))
    weighting = module_weighting(changes, by_sums=plan.by_sums)
    return changed(
        plan.model_copy(update={"training": training}), {"matching.weighting": weighting}
    )


def _plan_without_samples(sources: Sources, changes: Mapping[str, Any]) -> Plan:
    """Return the plan of sites whose samples only the user's code reads."""
    if not isinstance(sources.data, Mapping) or len(sources.data) < 2:
        raise UserError(
            "data are of one site only",
            "give a dict with the (train, test) or (train, validation, test) of each site",
        )
    keys = _keys_of_sites([str(name).strip() for name in sources.data])
    plan = changed(_new_plan(model=CUSTOM, tailored=True), keys)
    plan = changed(plan, {key: changes.get(key) for key in ("share", "epsilon")})
    return changed(_with_module_training(plan, changes), changes)


def _training_sizes(data: SiteData) -> dict[str, int]:
    """Return the training samples of each site that has some. Raises UserError unless these sites
    can be compared."""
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
    return {site.name: len(site.train) for site in peers}
