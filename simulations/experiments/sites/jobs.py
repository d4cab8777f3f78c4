"""Runs the methods and the baselines of one seed, a job on each core."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
from safetensors.numpy import load_file

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.partition import to_inputs
from peer.data.tables.table import Dialect
from peer.export.model import LearnedModel, model_of_tensors
from peer.learning.blend.progress import plan_alone
from peer.learning.blend.reuse import Store, reusing
from peer.learning.build import prepare
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.storage.run_directory import MODELS
from simulations.experiments.sites import baselines, pooling
from simulations.experiments.sites.baselines import BEST as BEST  # noqa: PLC0414
from simulations.experiments.sites.planning import with_sums
from simulations.experiments.sites.store import stored_in
from simulations.experiments.sites.workers import Workers
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.plans import simulated
from simulations.running.run import Progress, changed, run_population
from simulations.running.study import CELLS

_POOLING = "pooled models"
_EVALUATIONS = 10
_PARTS = 6
"""Jobs among which the sites' own models are shared."""


@dataclass
class Trial:
    """One seed: its plan and data, and then the `scores` of all test rows by method, and the kind
    of each site's blend alone. With `exports`, every site's model is written by name."""

    plan: Plan
    dataset: Dataset
    compute: ComputeOptions
    out: Path
    exports: bool = False
    dialects: Sequence[Dialect] = ()
    """How each site's file is written: its model reads new rows so."""
    sums: bool | None = None
    """See `with_sums`."""
    scores: dict[str, Array] = field(default_factory=dict)
    chosen: list[str] = field(default_factory=list)
    pooled: str = ""
    """The name in `scores` of the best model of all sites' rows; empty if there is none."""

    def plan_of(self, method: str) -> Plan:
        """Return the plan of a method. `local` is the plain network, whatever the others blend; the
        baselines are trained once, not for every method's verdict."""
        plan = changed(self.plan, {"method": method, "final.verdict": False})
        plan = simulated(with_sums(plan, self.sums))
        return plan_alone(plan) if method == ALONE and plan.blends else plan

    def card(self, method: str) -> ModelCard:
        """Return the card of a method's models, after a trial step. Raises UserError."""
        compute = self.compute
        plan = self.plan_of(method)
        return prepare(
            plan,
            0,
            dealt=True,
            dataset=self.dataset,
            sources=compute.sources,
            device=compute.device,
        )[1]

    def test_inputs(self, index: int | None) -> Array:
        """Return the inputs [m, *shape] of the rows `tests_of(index)`, as a model takes them."""
        return np.asarray(to_inputs(self.dataset.test_x[self.tests_of(index)], self.dataset.scale))

    def folder(self, method: str) -> Path:
        """Return the run directory of a method."""
        return self.out / CELLS / f"{method}-{self.plan_of(method).digest[:12]}"

    def tensors(self, method: str, index: int) -> dict[str, Array]:
        """Return the final model of a site by the names of its tensors, once the method has run."""
        return load_file(self.folder(method) / MODELS / f"peer-{index:03}.safetensors")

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


def run_trial(
    trial: Trial, methods: Sequence[str], workers: Workers, done: Callable[[float, int], None]
) -> None:
    """Fill a trial's results. `done` is told how many jobs are finished, and how many there are.

    A custom task has no baselines from scikit-learn. Raises UserError.
    """
    n = trial.plan.n
    parts = {}
    if trial.compute.task is None:
        shares = np.array_split(np.arange(n), min(n, _PARTS))
        parts = {f"own models, part {at}": own.tolist() for at, own in enumerate(shares, 1)}
    found: dict[str, Any] = {}

    def after_round(_method: str, t: int) -> None:
        done(len(found) + t / (trial.plan.rounds + 1), len(jobs))

    progress = after_round if workers.in_process else None
    with TemporaryDirectory(prefix="panmesh-", ignore_cleanup_errors=True) as folder:
        # The blend of the plan's own method has the very models that the baselines are.
        first = trial.plan.method
        store = partial(stored_in, Path(folder)) if parts and trial.plan_of(first).blends else None
        jobs: dict[str, Callable[[], Any]] = {
            name: partial(_method, trial, name, store if name == first else None, progress)
            for name in methods
        }
        # That method begins with the first site, so these jobs come to meet it from the last.
        jobs |= {name: partial(_alone, trial, parts[name], store) for name in reversed(parts)}
        if ALONE in jobs:  # no other job gains from it
            jobs[ALONE] = jobs.pop(ALONE)
        # Tensors of any shape are no fair input for boosting or a linear model.
        if parts and (trial.dataset.features or trial.dataset.base):
            jobs[_POOLING] = partial(pooling.pooled, trial.plan, trial.dataset)
        for name, result in workers.run(jobs):
            found[name] = result
            done(len(found), len(jobs))
    by_peer = {name: found[name] for name in methods}
    if own := [site for name in parts for site in found[name]]:
        for kind in own[0][0]:
            by_peer[kind if kind == BEST else f"local-{kind}"] = [site[kind] for site, _ in own]
        trial.chosen = [kind for _, kind in own]
    trial.scores = {name: trial.joined(scores) for name, scores in by_peer.items()}
    if _POOLING in found:
        trial.scores |= found[_POOLING].scores
        trial.pooled = found[_POOLING].best


def _method(
    trial: Trial, method: str, store: Store | None = None, progress: Progress | None = None
) -> list[Array]:
    """Run a method as live peers would, bit by bit; return each peer's scores."""
    plan, dataset, compute = trial.plan_of(method), trial.dataset, trial.compute
    folder = trial.folder(method)
    with PopulationMaker(compute, dataset=dataset) as maker, reusing(store):
        every = max(1, plan.rounds // _EVALUATIONS)
        run_population(
            plan, folder, maker=maker, evaluate_every=every, models=True, progress=progress
        )
    names = _file_names(plan)
    scores = []
    for index, model in enumerate(site_models(trial, method)):
        rows, encoding = trial.tests_of(index), model.card.own
        x = trial.test_inputs(index)
        if encoding is not None and dataset.test_cells is not None:
            x = np.hstack([x, encoding.inputs(dataset.test_cells[rows])])
        asked = (x, trial.test_inputs(None))
        scores.append(np.concatenate([model.scores_of(part) for part in asked]))
        if trial.exports:
            (trial.out / MODELS / method).mkdir(parents=True, exist_ok=True)
            model.export(trial.out / MODELS / method / f"{names[index]}.safetensors", "safetensors")
    return scores


def site_models(trial: Trial, method: str) -> Iterator[LearnedModel]:
    """Yield the final model of each site, once the method has run."""
    plan = trial.plan_of(method)
    common = trial.card(method)
    for index in range(plan.n):
        dialect = trial.dialects[index] if trial.dialects else None
        card = replace(common, dialect=dialect, site=trial.dataset.site_table_of(index))
        yield model_of_tensors(
            card,
            trial.tensors(method, index),
            plan.digest,
            plan.rounds,
            device=trial.compute.device,
        )


def _file_names(plan: Plan) -> list[str]:
    """Return a harmless name of a file for each site."""
    names = [re.sub(r"[^\w.-]|^[.-]", "_", plan.name_of(i))[:50] for i in range(plan.n)]
    if len({name.casefold() for name in names}) == plan.n:
        return names
    return [f"{index}-{name}" for index, name in enumerate(names)]


def _alone(
    trial: Trial, indices: Sequence[int], store: Store | None
) -> list[tuple[dict[str, Array], str]]:
    plan, data = changed(trial.plan, {"final.verdict": True}), trial.dataset
    others = trial.test_inputs(None)
    with reusing(store):
        found = {
            i: baselines.alone(plan, data, i, others, trial.compute) for i in reversed(indices)
        }
    return [found[i] for i in indices]
