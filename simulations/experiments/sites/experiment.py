"""The experiment behind `simulate_sites` and `simulate sites`: runs it, and writes its files."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import tomli_w

from peer.base.files import formats
from peer.base.files.spreadsheet import csv_text
from peer.base.files.user_files import write_output
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.sources import UNMEASURED, Sources, is_object
from peer.base.user_code import HELD
from peer.data.pretrained.base import uses_base
from peer.data.sources.objects import has_folders
from peer.errors import UserError
from peer.learning.blend.registry import tell_of_limits
from peer.learning.kinds.kind import kind_of
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, ESTIMATORS
from peer.plan.methods import ALONE, traits_of
from peer.plan.tables.data import TablePlan
from peer.runtime.python.progress import CallProgress
from peer.storage.run_directory import PLAN, SUMMARY, read_json, write_json
from simulations.experiments.named_lines import lines_of
from simulations.experiments.sites import DEFAULT_METHODS
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.folder import (
    CURVES,
    GROUPS,
    PREDICTIONS,
    SCORES,
    VERDICTS,
    SitesFolder,
)
from simulations.experiments.sites.forecast import Forecast
from simulations.experiments.sites.jobs import Trial
from simulations.experiments.sites.lines import SHARED_KEYS, Lines, in_order
from simulations.experiments.sites.measured.results import MeasuredResults
from simulations.experiments.sites.measured.trial import MeasuredTrial
from simulations.experiments.sites.outputs import OutputResults
from simulations.experiments.sites.page import write_report
from simulations.experiments.sites.planning import plan_sites, read_sites, with_public_ranges
from simulations.experiments.sites.race import chosen_by_sites, has_race, work_of_race
from simulations.experiments.sites.results import BASELINES, Results
from simulations.experiments.sites.samples import SiteData
from simulations.experiments.sites.trials import BaseTrial, WorkersFor
from simulations.running.maker import ComputeOptions
from simulations.running.run import SITES, changed
from simulations.running.run_tasks import RunTask
from simulations.running.study import CELLS, Variant
from simulations.running.workers import Workers


@dataclass(frozen=True)
class Audience:
    """Whom an experiment reports to.

    Attributes:
        notes: those on the data so far, which go into the report.
        progress: is told what is being done, and how the time that remains is found.
        introduce: is told in some lines what the data are, before the training begins.
        reword: puts a sentence that names flags into the caller's terms.
    """

    notes: Sequence[str]
    progress: CallProgress
    introduce: Callable[[Sequence[str]], None] = lambda _lines: None
    reword: Callable[[str], str] = str


class Experiment:
    """Methods and baselines on the sites of `sources`. Making it reads the data, and plans.

    `methods` are names, by default `DEFAULT_METHODS`, or a dict of each line's keys by its name.
    `changes` are the user's dotted keys of the plan. Networks train on `device`, or a pretrained
    model computes its features there. A `BaseTrial` runs each seed, and `Results` score it. Raises
    UserError.
    """

    def __init__(
        self,
        sources: Sources,
        roles: TablePlan,
        *,
        methods: Sequence[str] | Mapping[str, Any] | None,
        seeds: Sequence[int],
        changes: Mapping[str, Any],
        device: str = "cpu",
    ) -> None:
        self._has_default_methods = methods is None
        if methods is None:
            by_sums = changes.get("share") == "sums" or changes.get("epsilon")
            methods = DEFAULT_METHODS[:1] if by_sums else DEFAULT_METHODS  # the others need models
        self.seeds = list(dict.fromkeys(seeds))
        self._sources = sources
        self._kind = kind_of(sources)
        self._device = device
        given = [key for key, value in changes.items() if value is not None]
        changes = {"seed": self.seeds[0], **changes}
        variants = _variants_of(methods) if isinstance(methods, Mapping) else []
        has_noise = changes.get("epsilon") or changes.get("privacy.noise")
        if variants and not has_noise:  # or only test samples could choose among the lines
            changes = {"training.hold_out": True, **changes}
        if not self._kind.scores_outputs:  # a blend of outputs is needed for models from sums
            changes = {"final.sums": False, **changes}
        self.planned = plan_sites(sources, roles, sources.texts.task, changes, device=device)
        plan = self.planned.plan
        has_base = uses_base(plan, sources.texts.model)
        self.lines = Lines(
            common=plan,
            methods=in_order([*methods]),
            changes=changes,
            has_module=plan.model == CUSTOM and not has_base,
        )
        named = {variant.name: self._lines_with(variant) for variant in variants}
        if (first := named.get(self.lines.methods[0])) is not None:
            # Its verdicts are the ones that are shown, so the baselines must train as it does.
            self.lines = replace(first, methods=self.lines.methods, named=named, variant=None)
        if self._kind.scores_outputs:  # its jobs get the data as they were read
            custom_task = self.planned.task if plan.task.kind == CUSTOM else None
            sources = sources.without_data().changed(task=custom_task)
            if (has_base and plan.adapter is None) or plan.model in ESTIMATORS:
                device = "cpu"  # a head is too small to gain from a GPU, and scikit-learn uses none
        self.compute = ComputeOptions(sources=sources, reference=True, device=device)
        plans = [*map(self.lines.plan_of, self.lines.with_models)]
        for plan in plans:
            self.compute.check(plan)
        self.compute.warn_of_idle_keys(plans[:-1] or plans, given=given)
        for variant in variants:
            own_keys = [*variant.changes]
            self.compute.warn_of_idle_keys([self.lines.plan_of(variant.name)], given=own_keys)

    def _lines_with(self, variant: Variant) -> Lines:
        """Return the lines of one method with its own keys. Raises UserError, which names it."""
        changes = {**self.lines.changes, **variant.changes}
        try:
            common = self.planned.plan_with(changes)
            lines = replace(
                self.lines,
                common=common,
                methods=[variant.method],
                changes=changes,
                variant=variant,
            )
            lines.plan_of(variant.method)
        except UserError as error:
            raise UserError(f"methods[{variant.name!r}]: {error.message}", error.hint) from None
        return lines

    def run(
        self, out: Path, workers_for: WorkersFor, audience: Audience, folder: SitesFolder | None
    ) -> Findings:
        """Run all seeds into `out`, which is a `folder` if its files stay. Raises UserError.

        `workers_for` is asked once at most, and its workers serve all seeds.
        """
        chosen: list[Workers] = []

        def workers(work: BaseTrial | float) -> Workers:
            if not chosen:
                chosen.append(workers_for(work))
            return chosen[0]

        def record_runs() -> None:
            if folder is not None:
                folder.record_finished()

        trial, data = self._trial(self.seeds[0], out)
        if self._has_default_methods:
            self.lines = replace(self.lines, methods=_possible_methods(trial))
            trial = replace(trial, lines=self._lines_of(self.seeds[0]))
        audience.introduce(self._checked_results(trial, data).introduction)
        with TemporaryDirectory(prefix="panmesh-", ignore_cleanup_errors=True) as counts:
            forecast = Forecast(Path(counts))
            trial = self._with_recipes(trial, workers, forecast, audience)
            results = self._checked_results(trial, data)
            reused = [] if folder is None else folder.begin(self._runs_like(trial))
            self._write_plan(trial, data)
            trial.exports = folder is not None
            audience.progress.begin("training", forecast.seconds_left)
            for place, seed in enumerate(self.seeds):
                if place:
                    trial, data = self._trial(seed, out)
                trial.reused = [line for line in trial.methods if trial.folder(line) in reused]
                forecast.later = (len(self.seeds) - place) * trial.work
                trial.run(workers, forecast, record_runs)
                results.add(trial, data)
                if results.predictions:
                    write_output(out / PREDICTIONS, csv_text(results.predictions))
                write_output(out / SCORES, csv_text(results.records()))
            audience.progress.begin("writing the report")
        findings = Findings(results)
        _write_findings(findings)
        write_report(self.lines.first, findings, audience.notes, audience.reword)
        return findings

    def _with_recipes(
        self, trial: BaseTrial, workers: WorkersFor, forecast: Forecast, audience: Audience
    ) -> BaseTrial:
        """Let the sites choose the recipe of each setting that leaves it open, and return the first
        trial with these."""
        settings = {name: replace(trial, lines=own) for name, own in trial.lines.settings.items()}
        racing = {name: own for name, own in settings.items() if has_race(own)}
        if not racing:
            return trial
        forecast.later = len(self.seeds) * trial.work + sum(map(work_of_race, racing.values()))
        audience.progress.begin("choosing the learning rate", forecast.seconds_left)
        recipes = {name: chosen_by_sites(own, workers, forecast) for name, own in racing.items()}

        def with_recipe(lines: Lines) -> Plan:
            chosen = recipes.get(lines.setting)
            return lines.common if chosen is None else changed(lines.common, chosen.recipe.keys)

        self.lines = self.lines.with_plans(with_recipe)
        of_first = recipes.get(self.lines.setting_of(self.lines.methods[0]).setting)
        return replace(trial, lines=self._lines_of(self.seeds[0]), training=of_first)

    def _lines_of(self, seed: int) -> Lines:
        def with_seed(lines: Lines) -> Plan:
            plan = changed(lines.common, {"seed": seed})
            if not self._kind.reads_samples:
                return plan
            return with_public_ranges(plan, self._sources, self.planned.task, self._device)

        return self.lines.with_plans(with_seed)

    def _runs_like(self, first: BaseTrial) -> Iterator[RunTask]:
        """Yield the run of every line with every seed."""
        for seed in self.seeds:
            trial = replace(first, lines=self._lines_of(seed))
            yield from map(trial.job_of, trial.methods)

    def _trial(self, seed: int, out: Path) -> tuple[BaseTrial, SiteData | None]:
        """Return the trial of a seed, and the sites' data if panmesh can read them."""
        lines = self._lines_of(seed)
        data = None
        if self._kind.reads_samples:
            data = read_sites(self._sources, lines.common, self.planned.task, self._device)
        shared: dict[str, Any] = {"lines": lines, "compute": self.compute, "out": out}
        if data is None or not self._kind.scores_outputs:
            return MeasuredTrial(dataset=None if data is None else data.dataset(), **shared), data
        dataset = data.dataset()
        if dataset.base is not None:
            dataset = dataset.in_memory()
        return Trial(dataset=dataset, dialects=data.dialects(), **shared), data

    def _checked_results(self, trial: BaseTrial, data: SiteData | None) -> Results:
        """Return the empty results of the first trial. Raises UserError for what cannot run, before
        that costs an earlier experiment."""
        if isinstance(trial, MeasuredTrial):
            for method in trial.methods:
                trial.card(method)
            return MeasuredResults(trial)
        assert isinstance(trial, Trial) and data is not None
        most = max(len(site.train) for site in data.sites)
        tell_of_limits(trial.plan, trial.dataset, most, self.planned.task)
        if self.lines.has_module:
            trial.card(ALONE)
        return OutputResults(self.planned._replace(plan=self.lines.first), trial)

    def _write_plan(self, trial: BaseTrial, data: SiteData | None) -> None:
        """Write the plan for devices, and the list of the sites."""
        out, plan = trial.out, trial.plan
        out.mkdir(parents=True, exist_ok=True)
        files = {} if data is None or is_object(self._sources.data) else data.files()
        names = [plan.name_of(index) for index in range(plan.n)]
        sites = [
            {"index": i, "name": name, "file": files.get(name)} for i, name in enumerate(names)
        ]
        spec = trial.compute.sources.texts.data
        write_json(out / SITES, {"version": 1, "data": spec, "sites": sites})
        keys = plan.model_dump(include={"method", "model", "rounds", "seed"})
        keys |= plan.model_dump(mode="json", exclude_defaults=True)
        # bootstrap init chooses the time-outs that the user has not, so even a default is written.
        network = plan.network.model_dump(exclude_none=True)
        if given := [key for key in network if f"network.{key}" in trial.lines.changes]:
            keys["network"] = keys.get("network", {}) | {key: network[key] for key in given}
        flags = self._flags_of_devices(trial)
        advice = (
            "# Serve it:      bootstrap --plan plan.toml --listen HOST:PORT\n"
            f"# At each site:  peer --bootstrap HOST:PORT --index I --state DIR {flags}\n"
            f"# I is the site's place in partition.names, from 0; {SITES} lists them.\n"
        )
        if plan.has_noise and "encoding" in keys:
            advice = (
                "# Keep this file here: its [encoding] is made of the sites' private rows.\n"
                "# Serve it:      bootstrap init --plan plan.toml --example PUBLIC.csv DIR\n"
            )
        write_output(out / PLAN, advice + formats.PLAN.comment + tomli_w.dumps(keys))

    def _flags_of_devices(self, trial: BaseTrial) -> str:
        """Return the flags by which a device names its data and the user's code."""
        texts = trial.compute.sources.texts
        spec = texts.data or ""
        flags = "--data FILE"
        if spec.startswith("images:") or has_folders(self._sources.data):
            flags = "--data images:FOLDER"
        elif trial.dataset is None or (HELD in spec and not trial.dataset.features):
            flags = "--data MODULE:FUNCTION"
        model = trial.plan.model
        if self.lines.has_module:
            flags += " --model MODULE:FUNCTION"
        elif texts.model is not None:
            flags += " --model hf:FOLDER" if model == CUSTOM else f" --model {model}"
        if texts.task is not None:
            flags += " --task MODULE:NAME"
        if texts.step is not None:
            flags += " --train MODULE:FUNCTION"
        if texts.evaluate not in (None, UNMEASURED):
            flags += " --evaluate MODULE:FUNCTION"
        return flags


def _variants_of(methods: Mapping[str, Any]) -> list[Variant]:
    """Return the lines of a dict of keys by name. Raises UserError."""
    variants = lines_of(methods, SHARED_KEYS)
    for variant in variants:
        is_baseline = variant.name in BASELINES or variant.name.startswith("\0")
        if is_baseline or (variant.name == ALONE and variant.method != ALONE):
            raise UserError(
                f"methods: {variant.name!r} is the name of a baseline", "give the line another one"
            )
    return variants


def _possible_methods(trial: BaseTrial) -> list[str]:
    """Return the default methods without those that would have nothing to choose partners by."""
    methods = trial.lines.methods
    choosers = [method for method in methods if traits_of(method).chooses_by_loss]
    if choosers and trial.has_measure:
        if not trial.trains_on_tests():
            return [*methods]
        warn_once(
            f"{shown(choosers)} is left out, since a site trains on its test loader, and no choice "
            "may see that; give (train, validation, test)"
        )
    return [method for method in methods if method not in choosers]


def run_summaries(out: Path) -> list[dict[str, Any]]:
    """Return the summaries of all runs in an experiment's directory."""
    return [read_json(path) for path in sorted((out / CELLS).glob(f"*/{SUMMARY}"))]


def _write_findings(findings: Findings) -> None:
    plan = findings.plan
    out = findings.results.first.out
    facts = {"version": 1, "seed": plan.seed}
    write_json(out / GROUPS, facts | findings.named_groups)
    if curves := [*findings.results.learning_records()]:
        names = [*dict.fromkeys(name for record in curves for name in record)]
        write_output(out / CURVES, csv_text([names, *(map(own.get, names) for own in curves)]))
    if findings.tables:
        choice = {"metric": findings.results.headline.name, "recommended": findings.best}
        write_json(out / VERDICTS, facts | choice | {"methods": findings.figures})
