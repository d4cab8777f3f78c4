"""The experiment behind `simulate_sites` and `simulate sites`: runs it, and writes its files."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import tomli_w

from peer.base.files.spreadsheet import csv_text
from peer.base.files.user_files import write_output
from peer.base.sources import UNMEASURED, Sources, is_object
from peer.base.user_code import HELD
from peer.data.dataset.calling import is_uncertain
from peer.data.pretrained.base import uses_base
from peer.data.sources.objects import has_folders
from peer.learning.blend.registry import tell_of_limits
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, ESTIMATORS
from peer.plan.methods import ALONE, traits_of
from peer.plan.tables.data import TablePlan
from peer.storage.run_directory import MODELS, PLAN, SUMMARY, read_json, write_json
from simulations.experiments.sites import DEFAULT_METHODS
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.jobs import Trial, run_trial
from simulations.experiments.sites.outputs import OutputResults
from simulations.experiments.sites.own_training import usual_k
from simulations.experiments.sites.page import write_report
from simulations.experiments.sites.pilots import chosen_settings
from simulations.experiments.sites.planning import (
    REPORT,
    SCORES,
    plan_sites,
    read_sites,
    wants_groups,
    with_public_ranges,
    with_sums,
)
from simulations.experiments.sites.results import Results
from simulations.experiments.sites.samples import SiteData
from simulations.experiments.sites.trials import BaseTrial
from simulations.experiments.sites.workers import Workers
from simulations.reports.html import PLOTS, SITES_PAGE
from simulations.running.maker import ComputeOptions
from simulations.running.run import SITES, changed
from simulations.running.study import CELLS

PREDICTIONS, VERDICTS = "predictions.csv", "verdicts.json"
GROUPS = "groups.json"


@dataclass(frozen=True)
class Audience:
    """Whom an experiment reports to.

    Attributes:
        notes: those on the data so far, which go into the report.
        progress: is told how many jobs are done, and how many there are.
        introduce: is told in some lines what the data are, before the training begins.
        reword: puts a sentence that names flags into the caller's terms.
        keeps_files: whether the experiment's directory stays.
    """

    notes: Sequence[str]
    progress: Callable[[float, float], None]
    introduce: Callable[[Sequence[str]], None] = lambda _lines: None
    reword: Callable[[str], str] = str
    keeps_files: bool = True


class Experiment:
    """Methods and baselines on the sites of `sources`. Making it reads the data, and plans.

    `methods` are `DEFAULT_METHODS` if not given, and `changes` are the user's dotted keys of the
    plan. Networks train on `device`, or a pretrained model computes its features there.
    Raises UserError.
    """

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
        self._has_default_methods = methods is None
        methods = default_methods(changes) if methods is None else methods
        self.methods = with_local_last(methods)
        self.seeds = list(dict.fromkeys(seeds))
        self._sources = sources
        self._device = device
        changes = {"seed": self.seeds[0], **changes}
        self._changes = changes
        self._settings: Mapping[str, float] = {}
        self.planned = plan_sites(
            sources, roles, sources.texts.task, methods, changes, device=device
        )
        plan = self.planned.plan
        self._sums = plan.final.sums if "final.sums" in changes else None
        # A trial derives each method's plan from this one, and drops a key without effect.
        self._plan = changed(plan, {"final.groups": wants_groups(plan, changes)})
        custom_task = self.planned.task if plan.task.kind == CUSTOM else None
        if uses_base(plan, sources.texts.model) or plan.model in ESTIMATORS:
            device = "cpu"  # a head is too small to gain from a GPU, and scikit-learn uses none
        of_jobs = sources.without_data().changed(task=custom_task)
        self.compute = ComputeOptions(sources=of_jobs, reference=True, device=device)
        for method in self.methods:
            keys: dict[str, Any] = {"method": method}
            if plan.groups_by_gain and method != plan.method:  # the trial does not give it auto's k
                keys["matching.k"] = changes.get("matching.k", usual_k(plan.n))
            self.compute.check(changed(self._plan, keys))

    def run(
        self, out: Path, workers_for: Callable[[Trial], Workers], audience: Audience
    ) -> Findings:
        """Run all seeds into `out`, which `check_out` has allowed. Raises UserError.

        `workers_for` chooses the workers by the first trial.
        """

        def show(seeds_done: int, jobs_done: float, jobs: int) -> None:
            audience.progress(seeds_done * jobs + jobs_done, len(self.seeds) * jobs)

        results = None
        for place, seed in enumerate(self.seeds):
            trial, data = self._trial(seed, out)
            trial.exports = audience.keeps_files and results is None
            if results is None:
                if self._has_default_methods and is_uncertain(trial.dataset.calling):
                    self.methods = without_choosers(self.methods)
                results = OutputResults(self.planned, trial, self.methods)
                self._begin(trial, data)
                audience.introduce(results.introduction)
                workers = workers_for(trial)
                if settings := chosen_settings(trial, self.methods, workers):
                    trial = self._with_settings(trial, settings)
                    results = OutputResults(self.planned, trial, self.methods)
                    self._begin(trial, data)
            run_trial(trial, self.methods, workers, partial(show, place))
            results.add(trial, data)
            write_scores(results)
        assert results is not None
        return conclude(results, audience, self.planned.plan)

    def _with_settings(self, trial: Trial, settings: Mapping[str, float]) -> Trial:
        """Return the first trial with the keys that pilots have chosen, and keep them."""
        self._settings = settings
        if not self._plan.tailors_blend:
            return replace(trial, settings=settings)
        self._plan = changed(self._plan, settings)
        self.planned = self.planned._replace(plan=changed(self.planned.plan, settings))
        return replace(trial, plan=changed(trial.plan, settings), settings=settings)

    def _trial(self, seed: int, out: Path) -> tuple[Trial, SiteData]:
        how = (self.planned.task, self._device)
        plan = with_public_ranges(changed(self._plan, {"seed": seed}), self._sources, *how)
        data = read_sites(self._sources, plan, *how)
        trial = Trial(plan, data.dataset(), self.compute, out, sums=self._sums)
        trial.changes = self._changes
        trial.settings = self._settings
        trial.dialects = data.dialects()
        if trial.dataset.base is not None:
            trial.dataset = trial.dataset.in_memory()
        return trial, data

    def _begin(self, trial: Trial, data: SiteData) -> None:
        most = max(len(site.train) for site in data.sites)
        tell_of_limits(trial.plan, trial.dataset, most, self.planned.task)
        if trial.plan.model == CUSTOM and trial.dataset.base is None:
            trial.card(ALONE)  # a module that does not fit must not cost an earlier experiment
        sources = {} if is_object(self._sources.data) else data.files()
        is_spec_of_images = str(trial.compute.sources.texts.data).startswith("images:")
        form = "FILE"
        if is_spec_of_images or has_folders(self._sources.data):
            form = "images:FOLDER"
        elif HELD in (trial.compute.sources.texts.data or "") and not trial.dataset.features:
            form = "MODULE:FUNCTION"
        plan = with_sums(trial.plan, trial.plan.final.sums)
        begin(trial, plan, sources, form, has_base=trial.dataset.base is not None)


def default_methods(changes: Mapping[str, Any]) -> Sequence[str]:
    """Return the methods for a user who names none, and makes these `changes` of the plan."""
    by_sums = changes.get("share") == "sums" or changes.get("epsilon")
    return DEFAULT_METHODS[:1] if by_sums else DEFAULT_METHODS  # the others need single models


def without_choosers(methods: Sequence[str]) -> list[str]:
    """Return the methods that do not choose their partners by a measure."""
    return [method for method in methods if not traits_of(method).chooses_by_loss]


def with_local_last(methods: Sequence[str]) -> list[str]:
    """Return each method once, and `local` at the end in any case."""
    return [*dict.fromkeys(name for name in methods if name != ALONE), ALONE]


def write_scores(results: Results) -> None:
    """Write the scores and the predictions of the seeds so far."""
    out = results.first.out
    if results.predictions:
        write_output(out / PREDICTIONS, csv_text(results.predictions))
    write_output(out / SCORES, csv_text(results.records()))


def conclude(results: Results, audience: Audience, planned: Plan) -> Findings:
    """Return the findings of all seeds, and write their files and the page."""
    findings = Findings(results)
    _write_findings(findings)
    write_report(planned, findings, audience.notes, audience.reword)
    return findings


def run_summaries(out: Path) -> list[dict[str, Any]]:
    """Return the summaries of all runs in an experiment's directory."""
    return [read_json(path) for path in sorted((out / CELLS).glob(f"*/{SUMMARY}"))]


def written_line(out: Path) -> str:
    """Return a line that names the files of a finished experiment."""
    files = [name for name in (PREDICTIONS, SCORES, VERDICTS, GROUPS) if (out / name).exists()]
    return f"wrote {out / REPORT}, {', '.join(files)}, {MODELS}/, and {PLAN} for live peers"


def _write_findings(findings: Findings) -> None:
    plan = findings.plan
    out = findings.results.first.out
    facts = {"version": 1, "seed": plan.seed}
    write_json(out / GROUPS, facts | findings.named_groups)
    if findings.tables:
        choice = {"metric": findings.results.headline.name, "recommended": findings.best}
        write_json(out / VERDICTS, facts | choice | {"methods": findings.figures})


def begin(
    trial: BaseTrial, plan: Plan, sources: dict[str, str], form: str, *, has_base: bool
) -> None:
    """Remove an earlier experiment's files, and no others; write the `plan` for devices. `sources`
    are the sites' files, and `form` is how a device names its data."""
    out = trial.out
    out.mkdir(parents=True, exist_ok=True)
    for name in (REPORT, SITES_PAGE, PREDICTIONS, SCORES, VERDICTS, GROUPS):
        (out / name).unlink(missing_ok=True)
    for name in (CELLS, MODELS, PLOTS):
        shutil.rmtree(out / name, ignore_errors=True)
    names = [plan.name_of(index) for index in range(plan.n)]
    sites = [{"index": i, "name": name, "file": sources.get(name)} for i, name in enumerate(names)]
    write_json(
        out / SITES, {"version": 1, "data": trial.compute.sources.texts.data, "sites": sites}
    )
    flags = f"--data {form}"
    if plan.model == CUSTOM and not has_base:
        flags += " --model MODULE:FUNCTION"
    elif trial.compute.sources.texts.model is not None:
        flags += " --model hf:FOLDER" if plan.model == CUSTOM else f" --model {plan.model}"
    if trial.compute.sources.texts.task is not None:
        flags += " --task MODULE:NAME"
    if trial.compute.sources.texts.step is not None:
        flags += " --train MODULE:FUNCTION"
    if trial.compute.sources.texts.evaluate not in (None, UNMEASURED):
        flags += " --evaluate MODULE:FUNCTION"
    named = plan.model_dump(include={"method", "model", "rounds", "seed"})
    write_output(
        out / PLAN,
        "# Serve it:      bootstrap --plan plan.toml --listen HOST:PORT\n"
        f"# At each site:  peer --bootstrap HOST:PORT --index I --state DIR {flags}\n"
        f"# I is the site's place in partition.names, from 0; {SITES} lists them.\n"
        + tomli_w.dumps(named | plan.model_dump(mode="json", exclude_defaults=True)),
    )
