"""Plans and runs the experiment for sources with `evaluate`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.sources import UNMEASURED, Sources
from peer.errors import UserError
from peer.learning.opaque.loaders import site_loaders
from peer.plan import MatchingPlan, Plan
from peer.plan.catalog import CUSTOM, OWN
from peer.plan.methods import traits_of
from peer.plan.module_settings import ROUNDS, module_training, module_weighting
from peer.plan.tables.data import TablePlan
from simulations.experiments.sites.experiment import (
    Audience,
    begin,
    conclude,
    default_methods,
    with_local_last,
    without_choosers,
    write_scores,
)
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.measured.results import MeasuredResults
from simulations.experiments.sites.measured.trial import MeasuredTrial, run_measured
from simulations.experiments.sites.own_training import usual_k
from simulations.experiments.sites.planning import plan_sites, read_sites
from simulations.experiments.sites.workers import Workers
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed


class MeasuredExperiment:
    """What `Experiment` is, for sources with `evaluate`. Making it plans, and raises UserError."""

    def __init__(
        self,
        sources: Sources,
        roles: TablePlan,
        *,
        methods: Sequence[str] | None,
        seeds: Sequence[int],
        changes: Mapping[str, Any],
        device: str = "cpu",
    ) -> None:
        self.seeds = list(dict.fromkeys(seeds))
        self._sources = sources
        self._changes = changes = {"seed": self.seeds[0], **changes}
        wanted = methods or default_methods(changes)
        if sources.is_opaque:
            self._plan, self._task = _opaque_plan(sources, wanted, changes), ""
        else:
            self._plan, self._task = _plan_of_samples(sources, roles, wanted, changes, device)
        self.methods = with_local_last(methods or self._possible(wanted))
        self._compute = ComputeOptions(sources=sources, reference=True, device=device)

    def _possible(self, methods: Sequence[str]) -> Sequence[str]:
        """Return the default methods without those that would have nothing to choose by."""
        others = without_choosers(methods)
        if self._sources.texts.evaluate == UNMEASURED:
            return others
        if len(others) == len(methods) or not self._trains_on_tests():
            return methods
        warn_once(
            f"{shown([own for own in methods if own not in others])} is left out, since a site "
            "trains on its test loader, and no choice may see that; give (train, validation, test)"
        )
        return others

    def _trains_on_tests(self) -> bool:
        """Tell whether a site has given no other loader than the one that tests."""
        if not self._sources.is_opaque:
            return False
        sites = (site_loaders(self._sources, self._plan, index) for index in range(self._plan.n))
        return any(site.validation is None and site.train is site.test for site in sites)

    def run(
        self, out: Path, workers_for: Callable[[float], Workers], audience: Audience
    ) -> Findings:
        """Run all seeds into `out`, which `check_out` has allowed. Raises UserError.

        `workers_for` chooses the workers once, by the seconds that the work would take on one core.
        """
        chosen: list[Workers] = []

        def workers(seconds_of_seed: float) -> Workers:
            if not chosen:
                chosen.append(workers_for(seconds_of_seed * len(self.seeds)))
            return chosen[0]

        def show(seeds_done: int, runs_done: float, runs: int) -> None:
            audience.progress(seeds_done * runs + runs_done, len(self.seeds) * runs)

        first = self._trial(self.seeds[0], out)
        for method in self.methods:  # what cannot run must not cost an earlier experiment
            self._compute.check(first.plan_of(method))
            first.prepare(first.plan_of(method), 0)
        results = MeasuredResults(first)
        begin(first, first.plan, {}, "MODULE:FUNCTION", has_base=False)
        audience.introduce(results.introduction)
        for place, seed in enumerate(self.seeds):
            trial = self._trial(seed, out) if place else first
            run_measured(trial, workers, partial(show, place))
            results.add(trial)
            write_scores(results)
            if trial is first and audience.keeps_files:
                self._export(first)
        return conclude(results, audience, first.plan)

    def _trial(self, seed: int, out: Path) -> MeasuredTrial:
        plan = changed(self._plan, {"seed": seed})
        trial = MeasuredTrial(plan, self._compute, out, self.methods, self._changes)
        if not self._sources.is_opaque:
            sites = read_sites(self._sources, plan, self._task, self._compute.device)
            trial.dataset = sites.dataset()
        return trial

    def _export(self, trial: MeasuredTrial) -> None:
        for method in self.methods:
            for index, model in enumerate(trial.models(method)):
                trial.export(method, index, model)


def _plan_of_samples(
    sources: Sources,
    roles: TablePlan,
    methods: Sequence[str],
    changes: Mapping[str, Any],
    device: str,
) -> tuple[Plan, str]:
    """Return the plan and the task where panmesh reads the samples, and its own step trains."""
    keys = {"final.sums": False, **changes}
    plan, task, _ = plan_sites(sources, roles, sources.texts.task, methods, keys, device=device)
    # The metric that suits the labels must not become the name of the user's number.
    named = plan.task.model_copy(update={"metric": changes.get("task.metric")})
    return plan.model_copy(update={"task": named}), task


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
            "method": with_local_last(methods)[0], "partition": {"kind": "sites"},
            "tailored": True, "training": module_training(changes),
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
