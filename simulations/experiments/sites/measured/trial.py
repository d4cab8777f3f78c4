"""Runs the methods of one seed, whose learners score their own models by `evaluate`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, ClassVar, Final, cast

from peer.base.sources import UNMEASURED
from peer.export.model import LearnedModel
from peer.learning.blend.access import final_stage_in
from peer.learning.ending.training import Training, tensors_of, trainings_in
from peer.learning.learner import Learner, LocalState, Manifest, columns_of
from peer.learning.measured.learner import Measured
from peer.learning.opaque.counting import samples_given
from peer.learning.opaque.loaders import Loaders, site_loaders
from peer.learning.selection.stage import SelectionStage
from peer.learning.training.tailoring import Sizes
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.storage.runs.rows import final_rows, read_metrics
from simulations.experiments.sites.expected_work import FORWARD_PASS, SiteWork
from simulations.experiments.sites.forecast import Forecast, Job
from simulations.experiments.sites.lines import Lines
from simulations.experiments.sites.store import stored_in
from simulations.experiments.sites.trials import BaseTrial, Progress, WorkersFor
from simulations.populations.central import CentralPopulation
from simulations.populations.lockstep import Population
from simulations.populations.race import choose_alone
from simulations.populations.reference import ReferencePopulation
from simulations.running.maker import PopulationMaker
from simulations.running.plans import simulated
from simulations.running.workers import Workers

_TEST_PASSES: Final = 4
"""A final network or a model alone is tested beside about so many others."""
_SURELY_LONG: Final = 10.0
"""[choice] Seconds of a first round that the loading of libraries does not explain."""


@dataclass(kw_only=True)
class MeasuredTrial(BaseTrial):
    """A trial whose learners score their own models. `run` adds the `baselines`, if any are needed:
    for each site, a row with the test scores of its best network alone."""

    learners_judge: ClassVar[bool] = True
    baselines: list[MetricRow] = field(default_factory=list)

    @property
    def has_measure(self) -> bool:
        """See `BaseTrial`."""
        return self.compute.sources.texts.evaluate != UNMEASURED

    @cached_property
    def site_work(self) -> list[SiteWork]:
        """See `BaseTrial`. A stream counts as one sample."""
        has_step = not self.is_trained_by_panmesh
        sites = []
        for train, validation, test in map(self.loaders, range(self.plan.n)):
            samples = samples_given(train, without=validation) or 1
            sizes = Sizes(samples, getattr(train, "batch_size", None) or 1, has_step)
            validates = validation is not None or self.plan.training.hold_out
            sites.append(SiteWork(sizes, samples_given(test) or 0, validates, is_measured=True))
        return sites

    def trains_on_tests(self) -> bool:
        """See `BaseTrial`."""
        sites = map(self.loaders, range(self.plan.n)) if self.dataset is None else ()
        return any(site.validation is None and site.train is site.test for site in sites)

    def models(self, method: str) -> Iterator[LearnedModel]:
        """See `BaseTrial`. Only its verdict tells which network a site has chosen."""
        verdicts = {row.index: row.verdict for row in final_rows(read_metrics(self.folder(method)))}
        for index, model in enumerate(super().models(method)):
            if (verdict := verdicts.get(index)) is not None:
                model.candidate = next(iter(verdict.parts), None)
            yield model

    def choosing(self, index: int, lines: Lines | None = None) -> SelectionStage:
        """Return an unused learner of a site, whose model alone serves all lines with the setting
        of these, by default the common one."""
        plan = simulated((lines or self.lines).of_alone)
        return _choosing_in(self.prepare(plan, index)[0])

    def loaders(self, index: int) -> Loaders:
        """Return the loaders of a site that `evaluate` gets."""
        if self.dataset is None:
            return site_loaders(self.compute.sources, self.plan, index)
        return cast(Measured, self.choosing(index).whole).loaders

    def jobs(self, folder: Path) -> dict[str, Job]:
        """See `BaseTrial`."""
        others = [line for line in self.methods if line != ALONE]
        jobs = {line: self._job_of_line(line, folder) for line in (ALONE, *others)}
        # A line asks for the first site's model alone first, so these come to meet it.
        for index in reversed(range(self.plan.n if others and self.has_measure else 0)):
            site, plan = self.site_work[index], self.lines.of_alone
            jobs[_name_of_baseline(index)] = Job(
                partial(_baseline, self, index, folder),
                {index: self.rounds_alone(index, plan)},
                self.samples_of_rounds(plan),
                _TEST_PASSES * FORWARD_PASS * site.tests,
            )
        return jobs

    def _job_of_line(self, line: str, folder: Path, progress: Progress | None = None) -> Job:
        passes = 1 if self.lines.method_of(line) == ALONE else _TEST_PASSES
        run = partial(_run_line, self, line, folder, progress)
        return self.expecting(line, run, passes, trains_alone=self.has_measure)

    def run(self, workers_for: WorkersFor, forecast: Forecast, ended: Callable[[], None]) -> None:
        """See `BaseTrial`.

        `local` runs in this process and comes first, so that a loader with a state of its own is as
        in the user's own loop. Its first rounds tell whether workers are to begin the other jobs.
        """
        with TemporaryDirectory(prefix="panmesh-", ignore_cleanup_errors=True) as temporary:
            jobs = self.jobs(Path(temporary))
            others = _OtherJobs(self, workers_for, forecast, jobs)
            jobs[ALONE] = self._job_of_line(ALONE, Path(temporary), others.after_round)
            others.functions = forecast.watched(jobs)
            others.functions.pop(ALONE)()
            forecast.end(ALONE)
            ended()
            results = {}
            for name, result in others.results():
                results[name] = result
                forecast.end(name)
                ended()
        names = map(_name_of_baseline, range(self.plan.n))
        self.baselines = [results[name] for name in names if name in results]
        if self.exports:
            for method in self.methods:
                for index, model in enumerate(self.models(method)):
                    self.export(method, index, model)


class _OtherJobs:
    """The `functions` of all `jobs` but `local`, which begin beside that if they are long."""

    def __init__(
        self,
        trial: MeasuredTrial,
        workers_for: WorkersFor,
        forecast: Forecast,
        jobs: dict[str, Job],
    ) -> None:
        self.functions: dict[str, Callable[[], Any]] = {}
        self._workers_for = workers_for if trial.can_travel else None
        self._forecast = forecast
        of_round = sum(jobs[ALONE].of_round)
        self._rounds = sum(job.work for name, job in jobs.items() if name != ALONE) / of_round
        self._round_began = time.perf_counter()
        self._results: Iterator[tuple[str, Any]] | None = None

    def after_round(self, t: int) -> None:
        """Hear that `local` has finished round t."""
        seconds = time.perf_counter() - self._round_began
        self._round_began += seconds
        if self._results is None and (t > 1 or seconds > _SURELY_LONG):
            self._begin(seconds * self._rounds)

    def _begin(self, seconds: float) -> Iterator[tuple[str, Any]]:
        workers = Workers((), in_process=True)
        if self._workers_for is not None and self.functions:
            workers = self._workers_for(seconds)
        self._results = workers.begun(self.functions)
        self._forecast.workers = workers.count
        return self._results

    def results(self) -> Iterator[tuple[str, Any]]:
        """Yield each job's name and result as it finishes."""
        return self._results or self._begin(0.0)


def _name_of_baseline(index: int) -> str:
    return f"\0model alone of {index}"  # no line has such a name


def _run_line(trial: MeasuredTrial, line: str, folder: Path, progress: Progress | None) -> None:
    with _WithModelsAlone(trial, line, folder) as maker:
        trial.run_line(line, maker, progress)


def _model_alone(
    trial: MeasuredTrial, lines: Lines, index: int, folder: Path, manifest: Manifest
) -> dict[str, Training]:
    """Return the trainings of a site's model alone, which another job may have made already."""

    def trained() -> LocalState:
        choosing, plan = trial.choosing(index, lines), lines.of_alone
        choose_alone(choosing)
        choosing.alone.train(plan.rounds + plan.training.fine_tune)
        return tensors_of(choosing.alone.finished(), manifest)

    tensors = stored_in(folder, f"{lines.setting}-{index}", trained, keeps_all=True)
    return trainings_in(tensors, manifest)


def _baseline(trial: MeasuredTrial, index: int, folder: Path) -> MetricRow:
    """Return the test scores of the model alone that a device would compare with."""
    choosing = trial.choosing(index)
    alone, measured = choosing.alone, cast(Measured, choosing.whole)
    alone.trainings |= _model_alone(trial, trial.lines, index, folder, choosing.manifest)
    network, _ = measured.best_alone(alone.network(), alone.last_forms()[0])
    scores = measured.test_scores(network)
    return MetricRow(t=trial.lines.common.rounds, index=index, **columns_of(scores))


def _choosing_in(learner: Learner) -> SelectionStage:
    choosing = final_stage_in(learner)
    assert isinstance(choosing, SelectionStage)
    return choosing


class _WithModelsAlone(PopulationMaker):
    """Lets each learner of a `line` take its site's model alone from a `folder`, so that this is
    trained once for all lines of a setting."""

    def __init__(self, trial: MeasuredTrial, line: str, folder: Path) -> None:
        super().__init__(trial.compute, dataset=trial.dataset)
        self._model_alone = partial(_model_alone, trial, trial.lines.setting_of(line))
        self._needs_them = trial.has_measure and trial.lines.method_of(line) != ALONE
        self._folder = folder

    def make(self, plan: Plan) -> Population:
        population = super().make(plan)
        if isinstance(population, CentralPopulation):
            learners = population.clients.learners
        else:
            assert isinstance(population, ReferencePopulation)
            learners = population.learners
        for index, stage in enumerate(map(_choosing_in, learners if self._needs_them else ())):
            stage.take_alone_from(partial(self._model_alone, index, self._folder, stage.manifest))
        return population
