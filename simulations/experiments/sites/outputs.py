"""The results of trials that are scored by their models' outputs on a Dataset."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from peer.base.names import shown
from peer.base.user_code import HELD
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.partition import deal
from peer.export.answers.printing import prediction_cells
from peer.learning.blend.blend import LEAST_PROBABLE, shares_of, single_in
from peer.learning.blend.chance import with_chance
from peer.learning.blend.comparison import compare, errors_of, evaluate, with_parts
from peer.learning.learner import LocalState, columns_of
from peer.learning.training.tasks import unscaled
from peer.metrics.headline import headline_of, positive_of
from peer.metrics.rows import MetricRow
from peer.storage.runs.rows import read_topology
from peer.views.web.intervals import PooledModel
from peer.wording import flag
from simulations.experiments.sites import alike
from simulations.experiments.sites.jobs import BEST, Trial
from simulations.experiments.sites.page import what_leaves
from simulations.experiments.sites.planning import Planned
from simulations.experiments.sites.results import NO_SCORES, Results
from simulations.experiments.sites.samples import SiteData
from simulations.experiments.sites.trials import BaseTrial
from simulations.reports.verdicts import VerdictTable, verdict_table
from simulations.running.study import final_scores


class OutputResults(Results):
    """The `Results` where panmesh knows the labels, and so has predictions, too."""

    first: Trial

    def __init__(self, planned: Planned, first: Trial) -> None:
        groups = (first.dataset.train_group, first.dataset.test_group)
        sizes = [np.bincount(np.asarray(g), minlength=first.plan.n).tolist() for g in groups]
        super().__init__(first, sizes, positive_of(first.plan, first.dataset.class_names))
        self._planned = planned
        self.predictions = [("method", "seed", "site", "row", "prediction")]

    @property
    def why_no_groups(self) -> str:
        """See `Results`."""
        return alike.UNTESTED if self.has_scores else super().why_no_groups

    def add(self, trial: BaseTrial, data: SiteData | None) -> None:
        """See `Results`."""
        assert isinstance(trial, Trial) and data is not None
        plan, dataset = trial.plan, trial.dataset
        task = trial.task
        y = unscaled(dataset.test_y, dataset.target)
        tests = [np.flatnonzero(dataset.test_group == index) for index in range(plan.n)]
        places = data.places_of_tests()
        self.chosen[plan.seed] = trial.chosen
        self._add_curves(trial)
        for method, scores in trial.scores.items():
            found = [dict(task.metrics(y[own], scores[own])) if len(own) else {} for own in tests]
            if method in trial.methods:  # only the rows have the loss, and metrics of one's own
                for index, score in final_scores(trial.folder(method), self.headline).items():
                    found[index].setdefault(self.headline.name, score)
            elif trial.keeps_outputs:
                for index, outputs in enumerate(trial.outputs[method]):
                    own = evaluate(trial.scorer(plan), outputs, dataset.test_y[tests[index]])
                    row = MetricRow(t=plan.rounds, index=index, **columns_of(own))
                    found[index].setdefault(self.headline.name, self.headline.of(row))
            if not (self.has_scores or _has_own_loss(dataset)):
                found = [{} for _ in found]
            self.metrics.setdefault(method, {})[plan.seed] = found
            if dataset.is_tallied or scores.ndim > 2:  # a mask is nothing for a cell of a table
                continue
            cells = prediction_cells(task.predict(scores), dataset.class_names, dataset.target)
            self.predictions += [
                (method, plan.seed, *place, " ".join(own))
                for place, own in zip(places, cells, strict=True)
            ]

    def predicted(self) -> list[dict[str, Any]]:
        """See `Results`."""
        rows = super().predicted()
        dataset = self.first.dataset
        if self.first.plan.task.kind == "custom" or dataset.class_names is not None:
            return rows
        number = int if dataset.target is None else float
        return [row | {"prediction": number(row["prediction"])} for row in rows]

    def verdicts(self, method: str) -> VerdictTable | None:
        """See `Results`."""
        trial = self.first
        plan, data = trial.plan_of(method), trial.dataset
        scorer = trial.scorer(plan)
        target = data.target

        def outputs(name: str, index: int) -> Array:
            if trial.keeps_outputs:
                return trial.outputs[name][index]
            scores = trial.scores[name][trial.tests_of(index)]
            if target is None:
                return np.asarray(np.log(scores.clip(LEAST_PROBABLE)))
            return np.asarray((scores[:, None] - target.centre) / target.scale)

        rows = []
        pooled_errors = {}
        has_pooled = trial.pooled in trial.scores
        for index, kind in enumerate(trial.chosen):
            alone, *otherwise = trial.trainings[index] or [outputs(BEST, index)]
            pair = outputs(method, index), alone
            site = deal(data, plan, index, own=False)
            verdict = compare(scorer, index, site, *pair, kind=kind, otherwise=otherwise)
            verdict = with_chance(verdict, scorer, site, pair[0])
            tensors = trial.tensors(method, index)
            verdict = with_parts(verdict, _parts_in(tensors), single_in(tensors))
            verdict = verdict.model_copy(update={"probes": trial.probes[index]})
            rows.append(MetricRow(t=plan.rounds, index=index, verdict=verdict))
            if has_pooled and (
                errors := errors_of(scorer, site, outputs(trial.pooled, index), pair[1])
            ):
                pooled_errors[index] = errors.federated
        pooled = None
        if has_pooled:
            scores = dict(enumerate(self.scores(trial.pooled)))
            pooled = PooledModel(self.pooled_meaning(trial.pooled), scores, pooled_errors)
        return verdict_table(plan, rows, read_topology(trial.folder(method)), pooled)

    def groups_by_networks(self) -> list[list[str]] | None:
        """See `Results`."""
        return alike.groups_by_networks(self.first) if self.has_scores else None

    @property
    def introduction(self) -> list[str]:
        """See `Results`."""
        first, *others = _introduction(self._planned, self.first)
        return [first if self.has_scores else NO_SCORES, *others]

    @property
    def title(self) -> str:
        """See `Results`."""
        plan, data = self.first.plan, self.first.dataset
        if data.base is not None and data.base.reads == "images":
            return f"{plan.n} sites predict the classes of images"
        if data.labels:
            return f"{plan.n} sites predict column {shown(data.labels)}"
        return super().title

    @property
    def facts(self) -> dict[str, int]:
        """See `Results`."""
        if self.first.plan.adapter is not None:  # its inputs are texts of any length, or images
            return super().facts
        return super().facts | {"inputs": math.prod(self.first.dataset.shape)}

    def _has_one_class(self, index: int) -> bool:
        if self.first.dataset.is_tallied:  # the labels stay in their batches
            return False
        labels = self.first.dataset.test_y[self.first.tests_of(index)]
        return self.first.plan.task.kind == "classification" and len(np.unique(labels)) == 1


def _has_own_loss(dataset: Dataset) -> bool:
    """Tell whether the module computes its loss itself, which is then no score by a guess."""
    return dataset.calling is not None and dataset.calling.label_kind == "loss"


def _parts_in(tensors: LocalState) -> dict[str, float]:
    """Return the weights of a final model's parts. A blend of one network stores only its name."""
    single = single_in(tensors)
    return shares_of(tensors) or ({} if single is None else {single.candidate: 1.0})


def _introduction(planned: Planned, trial: Trial) -> list[str]:
    plan, data = trial.plan, trial.dataset
    classes = f"; classes: {shown(data.class_names)}" if data.class_names else ""
    if (positive := positive_of(plan, data.class_names)) is not None:
        classes += f"; positive: {positive}"
        if not plan.table.positive and not _has_bare_inputs(data):
            classes += " (" + flag("positive") + " names another)"
    task = plan.task.kind if planned.task.startswith(HELD) else planned.task
    inputs = f"{len(data.features or ()):,} columns become {data.shape[0]:,} inputs"
    if data.base is not None and plan.adapter is not None:
        inputs = f"a LoRA of rank {plan.adapter.rank} adapts {data.base.title}"
    elif data.base is not None:
        inputs = f"{data.base.title} makes {data.shape[0]:,} features of the {data.base.reads}"
    elif _has_bare_inputs(data):
        inputs = f"an input has the shape {data.shape}"
    return [
        f"task: {task} (" + planned.reason + ")" + classes + f"; metric: {headline_of(plan).title}",
        f"{plan.n} sites, {len(data.train_y):,} training rows, {len(data.test_y):,} test rows; "
        f"{inputs}",
        *what_leaves(planned.plan),
    ]


def _has_bare_inputs(data: Dataset) -> bool:
    """Tell whether the inputs came as tensors, and neither of columns nor of a pretrained model."""
    return not data.features and data.base is None
