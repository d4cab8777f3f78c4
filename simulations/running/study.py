"""Studies: methods x seeds x settings, each a run directory, and their means.

A study can be interrupted and continues where it was, by the rule of `simulations.running.reuse`. A
cell's directory is named after the digest of its plan. Plans are normalised, so equal runs have
equal digests and no run is made twice: `local` does not use l or k.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import product
from pathlib import Path
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Any, TypedDict

from peer.errors import UserError
from peer.matching.registry import method_names
from peer.metrics import app_text
from peer.metrics.headline import ACCURACY, Headline, headline_in
from peer.plan import CentralPlan, CflPlan, MatchingPlan, Plan
from peer.plan.methods import ALONE, central_methods
from peer.plan.tables.protection import UNDEFENDED
from peer.storage.run_directory import PLAN, SUMMARY, read_json
from peer.storage.runs.rows import final_rows, read_metrics
from peer.text.console import Console
from peer.wording import either
from simulations.running.flower_baseline import BY_FLOWER, REMARKS, ServerAppTask
from simulations.running.maker import ComputeOptions
from simulations.running.plans import SET_N, simulated
from simulations.running.run import changed
from simulations.running.run_tasks import RunTask
from simulations.running.runner import run_jobs
from simulations.running.study_runs import make_runs

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions

CELLS = "cells"
OVER_SAMPLES = "score_over_samples"
"""The key of a summary with the headline's mean over all test samples, rather than over peers."""
SCORES = ("score_mean", "score_sd", "score_worst")
MAX_CELLS = 10_000
FAR_BELOW = 0.02
"""What a peer may lose by learning with others, by the noise of its tests: `Headline.margin`."""


@dataclass(frozen=True)
class Variant:
    """A method as a study compares it: its name there, and what it changes in the plan.

    `changes` maps dotted keys of the plan (matching.k) to values.
    """

    name: str
    method: str
    changes: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class StudySetting:
    """What all methods of a group of runs share: how tables call it, and what it changes."""

    labels: Mapping[str, str]
    changes: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Cell:
    """One run of a study."""

    setting: StudySetting
    variant: Variant
    plan: Plan


@dataclass(frozen=True)
class Study:
    """Every variant in every setting with every seed, over one common plan.

    With `baseline`, `local` runs in every setting, too, for comparison of each peer.
    """

    base: Plan
    settings: Sequence[StudySetting]
    variants: Sequence[Variant]
    seeds: Sequence[int]
    baseline: bool = True

    @cached_property
    def cells(self) -> list[Cell]:
        """All runs, those that can share an engine side by side.

        Raises UserError for changes that make no plan, and for more than MAX_CELLS runs.
        """
        check_count(len(self.settings) * len(self.variants) * len(self.seeds))
        return [
            Cell(setting, variant, self._plan(setting, variant, seed))
            for setting in self.settings
            for seed in self.seeds
            for variant in self.variants
        ]

    def _plan(self, setting: StudySetting, variant: Variant, seed: int) -> Plan:
        changes = {**setting.changes, **variant.changes, "method": variant.method, "seed": seed}
        if variant.method != BY_FLOWER:
            return canonical(simulated(changed(self.base, changes), SET_N))
        # The app's ServerApp reads no key that `local` does not, so settings share its runs.
        alone = changed(self.base, changes | {"method": ALONE, "share": "models"})
        return canonical(simulated(alone, SET_N)).model_copy(update={"method": BY_FLOWER})


def canonical(plan: Plan) -> Plan:
    """Return the plan with the keys that its method does not ask for at their defaults."""
    traits = plan.traits
    if traits.matching is None or traits.central is None:
        return plan
    update = {
        "matching": MatchingPlan.model_validate(
            plan.matching.model_dump(include={*traits.matching})
        ),
        "central": CentralPlan.model_validate(plan.central.model_dump(include={*traits.central})),
        "cfl": CflPlan(),
    }
    if traits.is_alone:
        update["defence"] = UNDEFENDED
    return plan.model_copy(update=update)


def note_of(study: Study) -> str:
    """Return in a line what all runs of a study have in common."""
    told = [
        [own.data, own.partition.label, own.model, f"n={own.n}", f"{own.rounds} rounds"]
        for own in (cell.plan for cell in study.cells)
    ]
    if all(variant.method == BY_FLOWER for variant in study.variants):
        told = [parts[:-1] for parts in told]  # the plan's rounds are only a limit
    return " · ".join(parts[0] for parts in zip(*told, strict=True) if len(set(parts)) == 1)


def check_count(runs: int) -> None:
    """Raise UserError when a study would have more than MAX_CELLS runs."""
    if runs > MAX_CELLS:
        raise UserError(f"{runs} runs are more than {MAX_CELLS}", "vary fewer values at once")


def check_methods(names: Sequence[str], *, has_app: bool = False) -> None:
    """Raise UserError unless there are names, and each is a method that can be run here.

    If the study `has_app`, the app's own ServerApp counts as one.
    """
    known = [*method_names(), *central_methods(), *[BY_FLOWER] * has_app]
    if not names:
        raise UserError("there are no methods to compare", f"choose from {', '.join(known)}")
    for name in names:
        if inspect.isclass(name):
            raise UserError(
                f"the class {name.__name__} is no name of a method",
                'put @panmesh.method("its-name") above it, and give that name',
            )
        if name == BY_FLOWER and name not in known:
            raise UserError(f"{name} stands for an app's own ServerApp", "add --flower DIR")
        if name not in known:
            importing = either("--import", python="import")
            hint = f"choose from {', '.join(known)}, or " + importing + " the module of your own"
            raise UserError(f"there is no method {name}", hint)


@dataclass(frozen=True)
class Line:
    """Results of a variant in a setting, over its seeds; None where there are none.

    Accuracies are shares in [0, 1]. With attackers, all figures are of honest peers. `score_...`
    are of the `headline` metric; where that is accuracy, they repeat `accuracy_...`.
    """

    labels: Mapping[str, str]
    variant: str
    seeds: int
    """The number of seeds."""
    accuracy_mean: float | None
    """The mean over peers and seeds in the last round."""
    accuracy_sd: float | None
    """The sample standard deviation over the seeds."""
    accuracy_worst: float | None
    """The worst of all peers and seeds."""
    below_local: float | None
    """The mean number of peers that do worse than alone with the same seed."""
    precision: float | None
    """As in a summary, averaged over the seeds."""
    recall: float | None
    """As in a summary, averaged over the seeds."""
    clusters_found: float | None
    """As in a summary, averaged over the seeds."""
    bytes_moved: float
    """As in a summary, averaged over the seeds."""
    seconds: float
    """The time of a run."""
    runs: tuple[Path, ...]
    perplexity: float | None = None
    """As in a summary, averaged over the seeds."""
    far_below_local: int | None = None
    """The most peers, in any seed, that are over 2 points below training alone."""
    backdoor: float | None = None
    """The success of the attackers' backdoor."""
    chosen: float | None = None
    """The share of attackers among the neighbours."""
    precision_sd: float | None = None
    """The sample standard deviation over the seeds."""
    recall_sd: float | None = None
    """The sample standard deviation over the seeds."""
    perplexity_sd: float | None = None
    """The sample standard deviation over the seeds."""
    options: str = ""
    """The plan's options that were on, as KEY=VALUE."""
    headline: Headline = ACCURACY
    score_mean: float | None = None
    """The mean over peers and seeds in the last round."""
    score_sd: float | None = None
    """The sample standard deviation over the seeds."""
    score_worst: float | None = None
    """The worst of all peers and seeds."""
    by_app: str | None = None
    """As in a summary. Optimistic scores are not compared with `local`."""
    remark: str = ""
    """How a Flower app's runs differ from what the method's name suggests."""
    score_over_samples: float | None = None
    """As in a summary, if every seed has one."""

    def __post_init__(self) -> None:
        if self.headline.is_accuracy:
            for name in SCORES:
                object.__setattr__(self, name, getattr(self, name.replace("score", "accuracy")))

    @property
    def figures(self) -> dict[str, float | int | None]:
        """The figures by name, in the order of a table's columns; without the `score_...`."""
        others = ("labels", "variant", "runs", "options", "headline", "by_app", "remark")
        skipped = (*others, *SCORES, OVER_SAMPLES)
        return {name: value for name, value in vars(self).items() if name not in skipped}


class StudyOptions(TypedDict, total=False):
    """How the runs of a study are made: keywords that are passed on to `run_studies`."""

    evaluate_every: int | None
    overwrite: bool
    ray: RayOptions | None
    finished: Callable[[Path], object] | None


def run_studies(
    studies: Sequence[tuple[Study, ComputeOptions]],
    out: Path,
    *,
    evaluate_every: int | None = None,
    overwrite: bool = False,
    console: Console | None = None,
    ray: RayOptions | None = None,
    finished: Callable[[Path], object] | None = None,
) -> list[Line]:
    """Run what is not finished of the studies in `out`, which may share runs; return all lines.

    Their options have the same sources and device. Finished runs of the same inputs count, unless
    `overwrite` is set. `evaluate_every` is as in `RunTask`, `ray` as in `run_jobs`, and the rest as
    in `make_runs`. Raises UserError.
    """
    tasks = []
    for study, compute in studies:
        labels = {cell.plan.digest: cell.variant.name for cell in study.cells}
        for digest, plan in _plans(study).items():
            is_by_flower = plan.method == BY_FLOWER and compute.sources.flower is not None
            compute.check(_alone(plan) if is_by_flower else plan)
            kind = ServerAppTask if is_by_flower else RunTask
            folder = cell_folder(out, plan, compute)
            tasks.append(kind(plan, folder, compute, evaluate_every, label=labels.get(digest)))
    check_collection(out)
    console = console or Console()
    run = partial(run_jobs, ray=ray)
    make_runs(tasks, out, overwrite=overwrite, console=console, finished=finished, run=run)
    return [line for study, compute in studies for line in _lines(study, out, compute)]


def _lines(study: Study, out: Path, compute: ComputeOptions) -> list[Line]:
    """Return the lines of a study whose runs in `out` are finished, by setting and variant."""
    lines = []
    for setting, variant in product(study.settings, study.variants):
        cells = [
            cell for cell in study.cells if cell.setting is setting and cell.variant is variant
        ]
        runs = [cell_folder(out, cell.plan, compute) for cell in cells]
        baselines = [_alone(cell.plan) for cell in cells] if study.baseline else []
        alone = [cell_folder(out, plan, compute) for plan in baselines]
        lines.append(line_of(setting.labels, variant.name, runs, alone))
    return lines


def _plans(study: Study) -> dict[str, Plan]:
    """Return the plans of all runs of a study, by digest."""
    plans = [cell.plan for cell in study.cells]
    if study.baseline:
        plans += [_alone(plan) for plan in plans]
    return {plan.digest: plan for plan in plans}


def check_collection(out: Path) -> None:
    """Raise UserError when the runs of a study, or a sweep, must not be written to `out`."""
    if (out / PLAN).is_file():
        raise UserError(f"{out} is a run directory", "name another with --out")


def cell_folder(out: Path, plan: Plan, compute: ComputeOptions) -> Path:
    """Return the run directory of a plan in the study that is kept in `out`."""
    parts = plan.method, plan.digest[:12], compute.label(plan)
    return out / CELLS / "-".join(filter(None, parts))


def _alone(plan: Plan) -> Plan:
    return canonical(plan.model_copy(update={"method": ALONE}))


def line_of(
    labels: Mapping[str, str], variant: str, runs: Sequence[Path], alone: Sequence[Path]
) -> Line:
    """Return the summary of finished runs that differ in their seed only.

    `alone`: the runs of `local` with the same seeds in the same order, or none.
    """
    summaries = [read_json(run / SUMMARY) for run in runs]
    headline = headline_in(summaries[0])
    scores = [final_scores(run, headline) for run in runs]
    below, far_below = [], []  # empty without a baseline
    by_app = max((summary.get("by_app") for summary in summaries), key=app_text.mark)
    for own, run in zip(scores, () if app_text.mark(by_app) else alone, strict=False):
        local = final_scores(run, headline)
        lost = {i: headline.sign * (local[i] - own[i]) for i in own if i in local}
        if not lost:  # without scores, a count of 0 would claim that nobody does worse
            continue
        below.append(sum(loss > 0 for loss in lost.values()))
        far_below.append(sum(lost[i] > headline.margin(FAR_BELOW, local[i]) for i in lost))
    over_samples = _values(summaries, OVER_SAMPLES)
    return Line(
        labels=labels,
        variant=variant,
        seeds=len(runs),
        accuracy_mean=_mean(summaries, "accuracy_mean"),
        accuracy_sd=_sd(summaries, "accuracy_mean"),
        accuracy_worst=ACCURACY.worst(_values(summaries, "accuracy_worst")),
        below_local=fmean(below) if below else None,
        precision=_mean(summaries, "precision"),
        recall=_mean(summaries, "recall"),
        clusters_found=_mean(summaries, "clusters_found"),
        bytes_moved=fmean(summary["bytes_moved"] for summary in summaries),
        seconds=fmean(summary["wall_s"] for summary in summaries),
        runs=tuple(runs),
        perplexity=_mean(summaries, "perplexity"),
        far_below_local=max(far_below, default=None),
        backdoor=_mean(summaries, "backdoor"),
        chosen=_mean(summaries, "chosen"),
        precision_sd=_sd(summaries, "precision"),
        recall_sd=_sd(summaries, "recall"),
        perplexity_sd=_sd(summaries, "perplexity"),
        options=" ".join(f"{key}={on}" for key, on in summaries[0].get("options", {}).items()),
        headline=headline,
        by_app=by_app,
        remark=remark_on(summaries),
        score_mean=_mean(summaries, "score_mean"),
        score_sd=_sd(summaries, "score_mean"),
        score_worst=headline.worst(_values(summaries, "score_worst")),
        score_over_samples=fmean(over_samples) if len(over_samples) == len(runs) else None,
    )


def remark_on(summaries: Sequence[Mapping[str, Any]]) -> str:
    """Return what has to be said of a Flower app's runs beside their figures; "" if nothing."""
    names = dict.fromkeys(name for summary in summaries for name in summary.get("metrics", {}))
    remarks = dict.fromkeys(text for summary in summaries for text in summary.get(REMARKS, ()))
    return " ".join(filter(None, [app_text.differences_note(names), *remarks]))


def final_scores(run: Path, headline: Headline) -> dict[int, float]:
    """Return the score of every honest peer that has one after its last round, by index."""
    rows = [row for row in final_rows(read_metrics(run)) if not row.attacker]
    return {row.index: score for row in rows if (score := headline.of(row)) is not None}


def _mean(summaries: Sequence[Mapping[str, Any]], key: str) -> float | None:
    values = _values(summaries, key)
    return fmean(values) if values else None


def _sd(summaries: Sequence[Mapping[str, Any]], key: str) -> float | None:
    values = _values(summaries, key)
    return stdev(values) if len(values) > 1 else None


def _values(summaries: Sequence[Mapping[str, Any]], key: str) -> list[float]:
    return [value for summary in summaries if (value := summary.get(key)) is not None]
