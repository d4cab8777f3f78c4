"""Runs the methods and the baselines of one seed, a job on each core."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import to_inputs
from peer.export.model import LearnedModel
from peer.learning.blend.access import blend_stage_in
from peer.learning.blend.alone.own_models import OwnModels
from peer.learning.blend.alone.reuse import Store, reusing
from peer.learning.ending.training import TRIAL
from peer.learning.learner import LocalState
from peer.learning.training.scoring import Scorer
from peer.learning.training.tailoring import Sizes, needs_prior
from peer.learning.training.tallied_tasks import task_of_labels
from peer.learning.training.tasks import Task, task_for
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, ESTIMATORS
from peer.plan.methods import ALONE, AUTO
from simulations.experiments.sites import baselines, pooling
from simulations.experiments.sites.baselines import BEST as BEST  # noqa: PLC0414
from simulations.experiments.sites.baselines import Scored
from simulations.experiments.sites.expected_work import FORWARD_PASS, SiteWork
from simulations.experiments.sites.forecast import Forecast, Job
from simulations.experiments.sites.lines import Lines
from simulations.experiments.sites.local_line import (
    LocalMaker,
    leave_network,
    may_equal_model_alone,
)
from simulations.experiments.sites.store import stored_in
from simulations.experiments.sites.trials import BaseTrial, WorkersFor
from simulations.populations.race import choose_alone
from simulations.running.maker import PopulationMaker
from simulations.running.workers import MOST_WORKERS, Workers

_POOLING = "\0pooled models"
_VALIDATION = "\0networks for the validation"
"""No line has the name of such a job."""
_PASSES_OF_NETWORK = 2
_PASSES_OF_ENSEMBLE = 5
"""The usual passes over a site's test samples, for its last row and for its predictions."""
_PARTS = 6
"""Jobs among which the sites' own models are shared."""


@dataclass(kw_only=True)
class Trial(BaseTrial):
    """A trial whose models panmesh scores by their outputs. `run` adds the `scores` of all test
    rows by method, and the kind of each site's blend alone."""

    dataset: Dataset
    dialects: Sequence[Dialect] = ()
    """How each site's file is written: its model reads new rows so."""
    scores: dict[str, Array] = field(default_factory=dict)
    outputs: dict[str, list[Array]] = field(default_factory=dict)
    """Of a custom task, the raw outputs of each site's test rows by method."""
    trainings: list[Sequence[Array]] = field(default_factory=list)
    """By site, the `Scored.trainings` of its model alone."""
    chosen: list[str] = field(default_factory=list)
    probes: list[tuple[float, ...] | None] = field(default_factory=list)
    """By site, the `Verdict.probes`."""

    def run(self, workers_for: WorkersFor, forecast: Forecast, ended: Callable[[], None]) -> None:
        """See `BaseTrial`."""
        workers = workers_for(self) if self.suits_workers else Workers((), in_process=True)
        forecast.workers = workers.count
        results: dict[str, Any] = {}
        with TemporaryDirectory(prefix="panmesh-", ignore_cleanup_errors=True) as folder:
            for name, result in workers.results_of(forecast.watched(self.jobs(Path(folder)))):
                results[name] = result
                forecast.end(name)
                ended()
        pooled = results.pop(_POOLING, None)
        _fill(self, results.values())
        if pooled is not None:
            self.scores |= pooled.scores
            self.pooled = pooled.best

    def jobs(self, folder: Path) -> dict[str, Job]:
        """See `BaseTrial`."""
        lines = [line for line in self.methods if line != ALONE]
        sharing = [line for line in lines if _blends_baselines(self.plan_of(line))]
        store_of = partial(_store_in, folder, keeps_all=len(sharing) > 1)
        jobs = {}
        for line in lines:
            store = store_of(self.lines.setting_of(line)) if line in sharing else None
            run = partial(_method, self, line, store)
            passes = _PASSES_OF_ENSEMBLE if self.plan_of(line).blends else _PASSES_OF_NETWORK
            jobs[line] = self.expecting(line, run, passes, trains_alone=line in sharing)
        is_shared = any(
            self.lines.setting_of(line).setting == self.lines.setting for line in sharing
        )
        leaves_networks = bool(lines) and self.has_costly_networks and may_equal_model_alone(self)
        for_local = folder if leaves_networks else None
        of_sites = _jobs_of_sites(self, store_of(self.lines) if is_shared else None, for_local)
        run = partial(_method, self, ALONE, None, folder if lines else None)
        local = self.expecting(ALONE, run, _PASSES_OF_NETWORK, trains_alone=False)
        if leaves_networks:
            with_prior = [index for index in local.rounds if self._has_prior(index)]
            local = local._replace(rounds={index: local.rounds[index] for index in with_prior})
        # One job that trains most sites would keep the other workers waiting at the end.
        is_long = self.has_costly_networks and 2 * len(local.rounds) > self.plan.n
        jobs |= {ALONE: local, **of_sites} if is_long else {**of_sites, ALONE: local}
        # Tensors of any shape are no fair input for boosting or a linear model.
        has_features = self.dataset.features or self.dataset.base
        if self.plan.task.kind != CUSTOM and has_features and self.plan.adapter is None:
            jobs[_POOLING] = Job(partial(pooling.pooled, self.plan, self.dataset), {}, ())
        return jobs

    def _has_prior(self, index: int) -> bool:
        data = self.dataset
        if data.train_y.dtype.kind != "i" or data.train_y.ndim > 1 or data.is_tallied:
            return False
        labels = data.train_y[np.asarray(data.train_group) == index]
        return needs_prior(self.lines.of_alone, labels, data.classes)

    @cached_property
    def site_work(self) -> list[SiteWork]:
        """See `BaseTrial`."""
        data, n = self.dataset, self.plan.n
        groups = (data.train_group, data.test_group, data.validation_group)
        train, test, validation = (
            np.bincount([] if group is None else group, minlength=n)[:n].tolist()
            for group in groups
        )
        has_step = not self.is_trained_by_panmesh
        return [
            SiteWork(
                Sizes(samples, data.batch_size, has_step), tests, bool(held), is_measured=False
            )
            for samples, tests, held in zip(train, test, validation, strict=True)
        ]

    @property
    def has_measure(self) -> bool:
        """See `BaseTrial`."""
        return not is_uncertain(self.dataset.calling)

    @property
    def has_costly_networks(self) -> bool:
        """Whether networks may take any time, as with the user's code, or with images."""
        if self.dataset.base is not None or self.plan.model in ESTIMATORS:
            return self.plan.adapter is not None
        is_own = (
            CUSTOM in (self.plan.model, self.plan.task.kind)
            or self.compute.sources.texts.step is not None
        )
        return is_own or not self.dataset.features

    @property
    def suits_workers(self) -> bool:
        """See `BaseTrial`."""
        inputs = (self.dataset.train_x, self.dataset.test_x)
        return self.can_travel and not any(map(_is_frozen_by_pickle, inputs))

    @property
    def task(self) -> Task:
        """What the sites learn."""
        return task_of_labels(task_for(self.plan, self.compute.sources.task), self.dataset.calling)

    @property
    def keeps_outputs(self) -> bool:
        """Whether verdicts need the raw `outputs`, because the task's scores do not tell them."""
        return self.plan.task.kind == CUSTOM or self.dataset.is_tallied

    def scorer(self, plan: Plan) -> Scorer:
        """Return what scores raw outputs by the trial's task."""
        return Scorer(plan, self.task, self.dataset.classes, self.dataset.target)

    def test_inputs(self, index: int | None) -> Array:
        """Return the inputs [m, *shape] of the rows `tests_of(index)`, as a model takes them."""
        return to_inputs(self.dataset.test_x[self.tests_of(index)], self.dataset.scale)

    def inputs_for(self, model: LearnedModel, rows: Array) -> Array:
        """Return the inputs of some test rows [m], with those that only this model's site takes."""
        data = self.dataset
        x = to_inputs(data.test_x[rows], data.scale)
        if model.card.own is None or data.test_cells is None:
            return x
        return np.hstack([x, model.card.own.inputs(data.test_cells[rows])])

    def site_model(
        self, plan: Plan, index: int, card: ModelCard, tensors: LocalState
    ) -> LearnedModel:
        """See `BaseTrial`. It reads new rows as the site's file has them."""
        dialect = self.dialects[index] if self.dialects else None
        card = replace(card, dialect=dialect, site=self.dataset.site_table_of(index))
        return super().site_model(plan, index, card, tensors)

    def tests_of(self, index: int | None) -> Array:
        """Return the test rows of a peer; for None, those of the sites without a peer."""
        group = np.asarray(self.dataset.test_group)
        return np.flatnonzero(group >= self.plan.n if index is None else group == index)

    def joined(self, parts: Sequence[Array]) -> Array:
        """Return the scores of all test rows. Each peer has scored its own, and then those of the
        sites without a peer."""
        total = np.zeros((len(self.dataset.test_y), *parts[0].shape[1:]))
        for index, part in enumerate(parts):
            total[np.concatenate([self.tests_of(index), self.tests_of(None)])] += part
        total[np.asarray(self.dataset.test_group) >= self.plan.n] /= self.plan.n
        return total


def _is_frozen_by_pickle(x: Array) -> bool:
    """Tell whether inputs that are large or random would reach a worker as one array."""
    rows = unread(x)
    return rows is not None and rows.is_streamed and not unread(copy.copy(rows[:0]))


_Scores = dict[tuple[str, int], Scored]
"""What a job returns: by line and site."""


def _fill(trial: Trial, results: Iterable[_Scores]) -> None:
    scored = {key: part for result in results for key, part in result.items()}
    sites = range(trial.plan.n)
    trial.chosen = [scored[BEST, i].kind for i in sites]
    trial.probes = [scored[BEST, i].probes for i in sites]
    trial.trainings = [scored[BEST, i].trainings for i in sites]
    for name in dict.fromkeys([*trial.methods, *(name for name, _ in scored)]):
        parts = [scored[name, i] for i in sites]
        trial.scores[name] = trial.joined([part.scores for part in parts])
        trial.outputs[name] = [part.outputs for part in parts if part.outputs is not None]


def _store_in(folder: Path, lines: Lines, *, keeps_all: bool) -> Store:
    return partial(stored_in, folder / lines.setting, keeps_all=keeps_all)


def _jobs_of_sites(trial: Trial, store: Store | None, for_local: Path | None) -> dict[str, Job]:
    """Return the jobs that make the sites' own models, for the lines' `store` and as baselines."""
    plan, sites = trial.lines.of_alone, trial.site_work
    of_round = trial.samples_of_rounds(plan)
    rounds = {index: trial.rounds_alone(index, plan) for index in range(plan.n)}
    jobs = {}
    if trial.has_costly_networks and store is not None:
        early = {index: sites[index].rounds_held_out(plan) for index in rounds}
        jobs[_VALIDATION] = Job(partial(_validation_networks, trial, store), early, of_round)
        rounds = {index: rounds[index] - early[index] for index in rounds}
    count = min(plan.n, MOST_WORKERS if trial.has_costly_networks else _PARTS)
    # A line begins with the first site, so these jobs come to meet it from the last.
    for part in map(np.ndarray.tolist, np.array_split(np.arange(plan.n)[::-1], count)):
        passes = _PASSES_OF_ENSEMBLE if plan.tailored else _PASSES_OF_NETWORK
        jobs[f"\0own models of {part}"] = Job(
            partial(_alone, trial, part, store, for_local),
            {index: rounds[index] for index in part},
            of_round,
            passes * FORWARD_PASS * sum(sites[index].tests for index in part),
            kind="own models",
        )
    return jobs


def _blends_baselines(plan: Plan) -> bool:
    """Tell whether the models alone in a plan's blend are the very ones that the baselines are."""
    return plan.tailors_blend or (plan.blends and plan.method == AUTO)


def _method(
    trial: Trial, method: str, store: Store | None, left_for_local: Path | None = None
) -> _Scores:
    """Run a method as live peers would, bit by bit; return each peer's scores."""
    maker = PopulationMaker(trial.compute, dataset=trial.dataset)
    if left_for_local is not None:
        maker = LocalMaker(trial, left_for_local)
    with maker, reusing(store):
        trial.run_line(method, maker)
    models = enumerate(trial.models(method))
    return {(method, i): _scored(trial, method, i, model) for i, model in models}


def _scored(trial: Trial, method: str, index: int, model: LearnedModel) -> Scored:
    """Score the final model of a site, and export it if the trial does."""
    x = trial.inputs_for(model, trial.tests_of(index))
    others = trial.test_inputs(None)
    scores = np.concatenate([*map(model.scores_of, (x, others) if len(others) else (x,))])
    if trial.exports and method in trial.methods:
        trial.export(method, index, model)
    return Scored(scores, model.outputs_of(x) if trial.keeps_outputs else None)


def _own_models(trial: Trial, index: int, store: Store | None) -> OwnModels:
    with reusing(store):
        learner, _ = trial.prepare(trial.lines.of_alone, index)
    choose_alone(learner)
    finishing = blend_stage_in(learner)
    assert finishing is not None
    return finishing.alone


def _validation_networks(trial: Trial, store: Store) -> _Scores:
    """Train the networks by which the lines weigh their blends, before they need them."""
    plan = trial.lines.of_alone
    for index in reversed(range(trial.plan.n)):
        own = _own_models(trial, index, store)
        if own.estimators:  # the blend alone needs these networks, too, and so `_alone` makes them
            break
        own.train(min(plan.validated_until, plan.last), TRIAL)
    return {}


def _alone(
    trial: Trial, indices: Sequence[int], store: Store | None, for_local: Path | None
) -> _Scores:
    """Return the baselines of some sites."""
    others = trial.test_inputs(None)
    scores: _Scores = {}
    for index in indices:
        models = _own_models(trial, index, store)
        by_name = baselines.alone(models, trial.lines.of_alone, trial.task, trial.dataset, others)
        if for_local is not None:
            leave_network(for_local, index, models)
        scores |= {(name, index): scored for name, scored in by_name.items()}
    return scores
