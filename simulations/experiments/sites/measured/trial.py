"""Runs the methods of one seed, whose learners score their own models by `evaluate`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import ClassVar, NamedTuple, cast

from peer.base.sources import UNMEASURED
from peer.export.model import LearnedModel
from peer.learning.blend.access import final_stage_in
from peer.learning.ending.network import Network
from peer.learning.ending.training import Training
from peer.learning.learner import Learner, columns_of
from peer.learning.measured.learner import Measured
from peer.learning.opaque.loaders import Loaders, site_loaders
from peer.learning.selection.stage import SelectionStage
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.storage.runs.rows import final_rows, read_metrics
from simulations.experiments.sites.trials import BaseTrial, Progress, WorkersFor
from simulations.populations.central import CentralPopulation
from simulations.populations.lockstep import Population
from simulations.populations.race import choose_alone
from simulations.populations.reference import ReferencePopulation
from simulations.running.maker import PopulationMaker
from simulations.running.plans import simulated
from simulations.running.workers import Workers


class Baseline(NamedTuple):
    """A site's best `network` alone, a `row` with its scores on the test loader, and the
    `trainings` that have made it."""

    network: Network
    row: MetricRow
    trainings: dict[str, Training]


@dataclass(kw_only=True)
class MeasuredTrial(BaseTrial):
    """A trial whose learners score their own models. `run` adds each site's `baselines`, if any are
    needed."""

    learners_judge: ClassVar[bool] = True
    baselines: list[Baseline] = field(default_factory=list)

    @property
    def has_measure(self) -> bool:
        """See `BaseTrial`."""
        return self.compute.sources.texts.evaluate != UNMEASURED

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

    def choosing(self, index: int) -> SelectionStage:
        """Return an unused learner of a site, whose model alone serves all lines."""
        return _choosing_in(self.prepare(simulated(self.lines.of_alone), index)[0])

    def loaders(self, index: int) -> Loaders:
        """Return the loaders of a site that `evaluate` gets."""
        if self.dataset is None:
            return site_loaders(self.compute.sources, self.plan, index)
        return cast(Measured, self.choosing(index).whole).loaders

    def run(self, workers_for: WorkersFor, done: Callable[[float, int], None]) -> None:
        """See `BaseTrial`. The time that `local` takes chooses the workers of the others."""
        others = [line for line in self.runs if line != ALONE]
        needs_baselines = bool(others) and self.has_measure
        runs = 1 + needs_baselines + len(others)
        finished = 0.0

        def show_share(share: float) -> None:
            done(finished + share, runs)

        # It comes first, so that a loader with a state of its own is as in the user's own loop.
        began = time.perf_counter()
        _run_method(self, ALONE, show_share)
        seconds = (time.perf_counter() - began) * (runs - 1)
        finished = 1
        done(finished, runs)
        is_shared = len(others) > 1 and self.can_travel
        workers = workers_for(seconds) if is_shared else Workers((), in_process=True)
        if needs_baselines:
            sites = range(self.plan.n)
            jobs = {str(index): partial(_baseline, self, index) for index in sites}
            found = {}
            for name, baseline in workers.results_of(jobs):
                found[int(name)] = baseline
                done(finished + len(found) / len(sites), runs)
            self.baselines = [found[index] for index in sites]
            finished += 1
        progress = show_share if workers.in_process else None
        lines = {line: partial(_run_method, self, line, progress) for line in others}
        for _ in workers.results_of(lines):
            finished += 1
            done(finished, runs)
        if self.exports:
            for method in self.methods:
                for index, model in enumerate(self.models(method)):
                    self.export(method, index, model)


def _run_method(trial: MeasuredTrial, method: str, progress: Progress | None) -> None:
    with _WithBaselines(trial) as maker:
        trial.run_line(method, maker, progress)


def _baseline(trial: MeasuredTrial, index: int) -> Baseline:
    """Return the model alone that a device would compare with."""
    plan = trial.plan
    choosing = trial.choosing(index)
    choose_alone(choosing)
    measured = choosing.whole
    assert isinstance(measured, Measured)
    choosing.alone.train(plan.rounds + plan.training.fine_tune)
    network, _ = measured.best_alone(choosing.alone.network(), choosing.alone.last_forms()[0])
    scores = measured.test_scores(network)
    row = MetricRow(t=plan.rounds, index=index, **columns_of(scores))
    return Baseline(network, row, choosing.alone.finished())


def _choosing_in(learner: Learner) -> SelectionStage:
    choosing = final_stage_in(learner)
    assert isinstance(choosing, SelectionStage)
    return choosing


class _WithBaselines(PopulationMaker):
    """Gives each learner its site's model alone, which is thus trained once for all methods."""

    def __init__(self, trial: MeasuredTrial) -> None:
        super().__init__(trial.compute, dataset=trial.dataset)
        self._baselines = trial.baselines

    def make(self, plan: Plan) -> Population:
        population = super().make(plan)
        if isinstance(population, CentralPopulation):
            learners = population.clients.learners
        else:
            assert isinstance(population, ReferencePopulation)
            learners = population.learners
        for learner, baseline in zip(learners, self._baselines, strict=False):
            _choosing_in(learner).alone.trainings |= baseline.trainings
        return population
