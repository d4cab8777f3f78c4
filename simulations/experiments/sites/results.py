"""The results of the trials: scores by method and site, predictions, and verdicts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from statistics import fmean, stdev
from typing import Literal

import numpy as np

from peer.base.names import printable
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import deal
from peer.export.answers.printing import prediction_cells
from peer.learning.blend.blend import LEAST_PROBABLE, shares_of
from peer.learning.blend.comparison import compare, errors_of, evaluate, with_parts
from peer.learning.learner import columns_of
from peer.learning.training.tasks import Metrics, unscaled
from peer.metrics.headline import headline_named, headline_of, positive_of
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_text import ONE_CLASS_MARK
from peer.observing.overview import METHODS, OTHER_METHOD, SUMMED
from peer.plan.methods import ALONE, AUTO
from peer.storage.runs.rows import read_topology
from peer.views.web.intervals import PooledModel
from simulations.experiments.sites.baselines import OWN_ESTIMATORS
from simulations.experiments.sites.jobs import BEST, Trial
from simulations.experiments.sites.pooling import BOOSTING, LINEAR
from simulations.experiments.sites.samples import SiteData
from simulations.reports.latex import Column, Sheet, Value
from simulations.reports.verdicts import VerdictTable, verdict_table
from simulations.running.study import final_scores

_BASELINES = {
    "local-linear": "is a linear model of each site's own rows",
    "local-trees": "is a forest of extra trees of each site's own rows",
    BEST: 'is "alone": the blend of a site\'s own models, chosen on training rows',
}
_OF_NETWORKS = {
    AUTO: "averages a site's network with those that help it, and then adapts it to the site",
    BEST: 'is "alone": the same network, trained by each site on its own rows',
}
"""What differs where a site has no other model than its network."""
_POOLED = {BOOSTING: "gradient boosting", LINEAR: "a linear model"}


class Results:
    """What the seeds come to. `metrics[method][seed][site]` are a site's metrics by name."""

    def __init__(self, first: Trial, methods: Sequence[str]) -> None:
        self.first, self.methods = first, methods
        self.positive = positive_of(first.plan, first.dataset.class_names)
        self.headline = headline_of(first.plan).for_class(self.positive)
        self.metrics: dict[str, dict[int, list[Metrics]]] = {}
        self.chosen: dict[int, list[str]] = {}
        self.predictions: list[tuple[object, ...]] = [
            ("method", "seed", "site", "row", "prediction")
        ]
        groups = (first.dataset.train_group, first.dataset.test_group)
        self.sizes = [np.bincount(np.asarray(g), minlength=first.plan.n).tolist() for g in groups]

    def add(self, trial: Trial, data: SiteData) -> None:
        """Take in a finished trial of the sites of `data`."""
        plan, dataset = trial.plan, trial.dataset
        task = trial.task
        y = unscaled(dataset.test_y, dataset.target)
        tests = [np.flatnonzero(dataset.test_group == index) for index in range(plan.n)]
        places = data.places_of_tests()
        self.chosen[plan.seed] = trial.chosen
        for method, scores in trial.scores.items():
            found = [dict(task.metrics(y[own], scores[own])) if len(own) else {} for own in tests]
            if method in self.methods:  # only the rows have the loss, and metrics of one's own
                for index, score in final_scores(trial.folder(method), self.headline).items():
                    found[index].setdefault(self.headline.name, score)
            elif trial.keeps_outputs:
                for index, outputs in enumerate(trial.outputs[method]):
                    own = evaluate(trial.scorer(plan), outputs, dataset.test_y[tests[index]])
                    row = MetricRow(t=plan.rounds, index=index, **columns_of(own))
                    found[index].setdefault(self.headline.name, self.headline.of(row))
            self.metrics.setdefault(method, {})[plan.seed] = found
            if dataset.is_tallied or scores.ndim > 2:  # a mask is nothing for a cell of a table
                continue
            cells = prediction_cells(task.predict(scores), dataset.class_names, dataset.target)
            self.predictions += [
                (method, plan.seed, *place, " ".join(own))
                for place, own in zip(places, cells, strict=True)
            ]

    @property
    def has_estimators(self) -> bool:
        """Whether the sites have own models beside their networks, as those with tables have."""
        return any(f"local-{kind}" in self.metrics for kind in OWN_ESTIMATORS)

    def pooled_meaning(self, name: str) -> str:
        """Return what a pooled model is, and why it is the first seed's "pooled" if it is."""
        text = f"{_POOLED[name]} on all sites' rows in one place"
        rivals = [
            model for other, model in _POOLED.items() if other != name and other in self.metrics
        ]
        if name == self.first.pooled and rivals:
            text += f"; it beat {rivals[0]} on held-out training rows"
            text += f" with seed {self.first.plan.seed}" * (len(self.chosen) > 1)
        return text

    @property
    def _names(self) -> list[str]:
        """The metrics, the headline first."""
        sites = self.metrics[ALONE][self.first.plan.seed]
        return list(dict.fromkeys([self.headline.name, *(name for own in sites for name in own)]))

    def by_method(self, *, marks_best: bool = True) -> Sheet:
        """Return a line for each method: means over sites, with their deviation over seeds."""
        columns, headline = [], self.headline
        for name in self._names:
            own = (
                headline if name == headline.name else headline_named(name).for_class(self.positive)
            )
            values = [
                _value(_value(site.get(name) for site in sites).mean for sites in seeds.values())
                for seeds in self.metrics.values()
            ]
            best: Literal["most", "least"] = "most" if own.maximise else "least"
            columns.append(Column(own.heading, values, own.number, best))
        rival = BEST if BEST in self.metrics else ALONE
        base = [value.mean for value in self._of_sites(rival)]
        wins = []
        for method in self.metrics:
            pairs = zip((value.mean for value in self._of_sites(method)), base, strict=True)
            gains = [headline.sign * (a - b) for a, b in pairs if a is not None and b is not None]
            wins.append(Value(None if method == rival else sum(gain > 0 for gain in gains)))
        scored = sum(value is not None for value in base)
        columns.append(Column(f"beats {rival} at", wins, lambda count: f"{count:.0f} of {scored}"))
        caption = "Means over the sites, each on its own test rows."
        if len(self.chosen) > 1:
            caption += f" ± is the deviation over {len(self.chosen)} seeds."
        caption += " The last column counts every lead, also one that may be chance."
        if marks_best and self.first.pooled in self.metrics:
            caption += " Bold is the best of those that do not pool the rows."
        contests = [None if method in _POOLED else 0 for method in self.metrics]
        return Sheet(caption, {"method": list(self.metrics)}, columns, contests)

    def by_site(self, methods: Iterable[str]) -> Sheet:
        """Return a line for each site: its size, and the headline metric."""
        plan, headline = self.first.plan, self.headline
        marks = ["*" * self._has_one_class(index) for index in range(plan.n)]
        labels = {"site": [printable(plan.name_of(i), 40) + mark for i, mark in enumerate(marks)]}
        columns = [
            Column(heading, [Value(size) for size in sizes[: plan.n]], "{:,.0f}".format)
            for heading, sizes in zip(("training rows", "test rows"), self.sizes, strict=True)
        ]
        columns += [
            Column(name, [Value(own.mean) for own in self._of_sites(name)], headline.number)
            for name in methods
            if name in self.metrics
        ]
        caption = f"{headline.capitalised} on each site's test rows."
        if self.has_estimators:
            caption += (
                f" {BEST} was chosen on training rows, so another own model may beat it here."
            )
        if any(marks):
            caption += f" At a site with *, {ONE_CLASS_MARK}."
        return Sheet(caption, labels, columns, [None] * plan.n)

    def scores(self, method: str) -> list[float | None]:
        """Return each site's headline metric in the first seed, which has the verdicts."""
        return [own.get(self.headline.name) for own in self.metrics[method][self.first.plan.seed]]

    def first_mean(self, method: str) -> float | None:
        """Return the mean of the `scores` that are known and finite."""
        return _value(self.scores(method)).mean

    def explanations(self) -> list[tuple[str, str]]:
        """Return the names of `by_method`, each with the rest of a sentence that explains it."""
        known = (
            METHODS
            | _BASELINES
            | ({} if self.has_estimators else _OF_NETWORKS)
            | ({self.first.plan.method: SUMMED} if self.first.plan.by_sums else {})
        )
        for name in _POOLED:
            title = ' "pooled":' if name == self.first.pooled else ""
            known[name] = f"is{title} {self.pooled_meaning(name)}"
        return [(name, known.get(name, OTHER_METHOD)) for name in self.metrics]

    def records(self) -> Iterator[Sequence[object]]:
        """Yield a header, and all metrics of every method, seed and site."""
        names = self._names
        yield ("method", "seed", "site", "train", "test", "chosen", *names)
        for method, seeds in self.metrics.items():
            for seed, sites in seeds.items():
                for i, site in enumerate(sites):
                    chosen = self.chosen[seed][i] if method == BEST else ""
                    sizes = (own[i] for own in self.sizes)
                    name = self.first.plan.name_of(i)
                    yield (method, seed, name, *sizes, chosen, *map(site.get, names))

    def _has_one_class(self, index: int) -> bool:
        if self.first.dataset.is_tallied:  # the labels stay in their batches
            return False
        labels = self.first.dataset.test_y[self.first.tests_of(index)]
        return self.first.plan.task.kind == "classification" and len(np.unique(labels)) == 1

    def _of_sites(self, method: str) -> list[Value]:
        sites = zip(*self.metrics[method].values(), strict=True)
        return [_value(own.get(self.headline.name) for own in seeds) for seeds in sites]


def _value(values: Iterable[float | None]) -> Value:
    known = [float(value) for value in values if value is not None and np.isfinite(value)]
    return Value(fmean(known) if known else None, stdev(known) if len(known) > 1 else None)


def verdicts_of(results: Results, method: str) -> VerdictTable | None:
    """Return the table of a method in the first seed."""
    trial = results.first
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
        pair = outputs(plan.method, index), outputs(BEST, index)
        site = deal(data, plan, index, own=False)
        verdict = compare(scorer, index, site, *pair, kind=kind)
        verdict = with_parts(verdict, shares_of(trial.tensors(plan.method, index)))
        rows.append(MetricRow(t=plan.rounds, index=index, verdict=verdict))
        if has_pooled and (
            errors := errors_of(scorer, site, outputs(trial.pooled, index), pair[1])
        ):
            pooled_errors[index] = errors.federated
    pooled = None
    if has_pooled:
        scores = dict(enumerate(results.scores(trial.pooled)))
        pooled = PooledModel(results.pooled_meaning(trial.pooled), scores, pooled_errors)
    return verdict_table(plan, rows, read_topology(trial.folder(plan.method)), pooled)
