"""The results of the trials: scores by method and site, and their tables."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from statistics import fmean, stdev
from typing import Any

import numpy as np

from peer.base.names import printable
from peer.learning.training.tasks import Metrics
from peer.metrics.bag_groups import forms_groups
from peer.metrics.curves import Curves, curves_of
from peer.metrics.headline import headline_named, headline_of
from peer.metrics.verdict_text import ONE_CLASS_MARK
from peer.observing.overview import METHODS, OTHER_METHOD, SUMMED
from peer.plan.methods import ALONE, AUTO
from peer.storage.runs.rows import read_metrics
from simulations.experiments.named_lines import describe
from simulations.experiments.sites.baselines import BEST, OWN_ESTIMATORS
from simulations.experiments.sites.lines import BLENDED_BASELINE
from simulations.experiments.sites.pooling import BOOSTING, LINEAR
from simulations.experiments.sites.samples import SiteData
from simulations.experiments.sites.trials import BaseTrial
from simulations.reports.latex import Column, Sheet, Value
from simulations.reports.verdicts import VerdictTable

NO_SCORES = "nothing measures the models"
_SIZES = ("training rows", "test rows")
_BASELINES = {
    "local-linear": "is a linear model of each site's own rows",
    "local-trees": "is a forest of extra trees of each site's own rows",
    BEST: 'is "alone": the ensemble of a site\'s own models, chosen on training rows',
}
_OF_NETWORKS = {
    AUTO: "averages a site's network with those that help it, and then adapts it to the site",
    BEST: (
        'is "alone": the same network trained by each site, or else the initial network or a '
        "constant, if that does better"
    ),
}
"""What differs where a site has no other model than its network."""
_WITHOUT_MEASURE = {
    AUTO: "averages the networks of all sites, since nothing measures which of them help",
    BEST: _OF_NETWORKS[BEST],
}
_BLENDED_BASELINE = "is fedavg whose network is then adapted to each site, as under auto"
_POOLED = {BOOSTING: "gradient boosting", LINEAR: "a linear model"}
BASELINES = frozenset({*_BASELINES, *_POOLED, BLENDED_BASELINE})
"""The names that an experiment gives to lines of its own."""


class Results(ABC):
    """What the seeds come to. `metrics[method][seed][site]` are a site's metrics by name.

    `curves[method][seed]` has the figures of each round of a method's sites.
    `sizes` [2, sites] are the numbers of training and of test rows, None where only the user's code
    knows them. `positive` is that one of two classes.
    """

    def __init__(
        self, first: BaseTrial, sizes: Sequence[Sequence[int | None]], positive: str | None = None
    ) -> None:
        self.first, self.methods = first, first.methods
        self.has_scores = first.has_measure
        self.sizes = sizes
        self.positive = positive
        self.headline = headline_of(first.plan).for_class(positive)
        self.metrics: dict[str, dict[int, list[Metrics]]] = {}
        self.chosen: dict[int, list[str]] = {}
        self.predictions: list[tuple[object, ...]] = []
        self.curves: dict[str, dict[int, Curves]] = {}

    @abstractmethod
    def add(self, trial: BaseTrial, data: SiteData | None, /) -> None:
        """Take in a finished trial like the first, with its `data` if panmesh has read them."""

    def _add_curves(self, trial: BaseTrial) -> None:
        for line in trial.methods:
            curves = curves_of(read_metrics(trial.folder(line)))
            self.curves.setdefault(line, {})[trial.plan.seed] = curves

    @abstractmethod
    def verdicts(self, method: str) -> VerdictTable | None:
        """Return the table of a method in the first seed."""

    @property
    @abstractmethod
    def introduction(self) -> list[str]:
        """Some lines on what is learned, and from which data."""

    @property
    def title(self) -> str:
        """That of the page."""
        return f"{self.first.plan.n} sites train a network"

    @property
    def facts(self) -> dict[str, int]:
        """How many sites and rows there are, as far as that is known."""
        n = self.first.plan.n
        facts = {"sites": n}
        for name, sizes in zip(_SIZES, self.sizes, strict=True):
            if None not in sizes:
                facts[name] = sum(size or 0 for size in sizes)
        return facts

    @property
    def own_meanings(self) -> dict[str, str]:
        """The `explanations` that differ from those for tables."""
        return {} if self.has_estimators else _OF_NETWORKS

    @property
    def why_no_groups(self) -> str:
        """What is said if neither a method nor `groups_by_networks` has looked for groups."""
        cause = "none of these methods does" if self.has_scores else NO_SCORES
        return f"Nobody has looked for groups: {cause}."

    def chosen_at(self, method: str, seed: int, index: int) -> str:
        """Return which of several models a site has taken under a method, if it takes one."""
        return self.chosen[seed][index] if method == BEST else ""

    def looks_for_groups(self, method: str) -> bool:
        """Tell whether a method's bags say which sites belong together."""
        is_blind = self.first.lines.method_of(method) == AUTO and not self.has_scores
        return forms_groups(self.first.plan_of(method)) and not is_blind

    def groups_by_networks(self) -> list[list[str]] | None:
        """Return the names of the sites whose networks are alike; None if that is not tested."""
        return None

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
        first = [self.headline.name] if self.has_scores else []
        return list(dict.fromkeys([*first, *(name for own in sites for name in own)]))

    @property
    def shown(self) -> list[str]:
        """The methods and baselines that have a line of their own in a table."""
        return [*self.metrics]

    def by_method(self, *, marks_best: bool = True) -> Sheet:
        """Return a line for each method: means over sites, with their deviation over seeds."""
        labels = {"method": self.shown}
        if not self.has_scores:
            caption = "Without evaluate, they have no scores."
            return Sheet(caption, labels, [], [None] * len(self.shown))
        columns = [*map(self._column, self._names), self._wins()]
        caption = "Means over the sites, each on its own test rows."
        if len(self.chosen) > 1:
            caption += f" ± is the deviation over {len(self.chosen)} seeds."
        over_samples = self._over_samples_column()
        if over_samples is not None:
            columns.insert(1, over_samples)
            caption += ' "All samples" counts every test row alike, and so large sites more.'
        caption += " The last column counts every lead, also one that may be chance."
        if marks_best and self.first.pooled in self.metrics:
            caption += " Bold is the best of those that do not pool the rows."
        contests = [None if method in _POOLED else 0 for method in self.shown]
        return Sheet(caption, labels, columns, contests)

    def _column(self, name: str) -> Column:
        metric = self.headline
        if name != metric.name:
            metric = headline_named(name).for_class(self.positive)
        values = [self._mean_of(method, name) for method in self.shown]
        return Column(metric.heading, values, metric.number, "most" if metric.maximise else "least")

    def _over_samples_column(self) -> Column | None:
        """Return the headline metric over all test rows; None if the means over sites tell it."""
        headline = self.headline
        sizes = self.sizes[1][: self.first.plan.n]
        values = []
        for method in self.shown:
            seeds = self.metrics[method].values()
            by_seed = ([site.get(headline.name) for site in sites] for sites in seeds)
            values.append(_value(headline.over_samples(scores, sizes) for scores in by_seed))
        if len(set(sizes)) == 1 or all(value.mean is None for value in values):
            return None
        return Column("all samples", values, headline.number)

    def _wins(self) -> Column:
        """Return at how many sites each method beats the model alone."""
        rival = BEST if BEST in self.metrics else ALONE
        base = [value.mean for value in self._of_sites(rival)]
        sign = self.headline.sign
        wins = []
        for method in self.shown:
            pairs = zip((value.mean for value in self._of_sites(method)), base, strict=True)
            gains = [sign * (a - b) for a, b in pairs if a is not None and b is not None]
            wins.append(Value(None if method == rival else sum(gain > 0 for gain in gains)))
        scored = sum(value is not None for value in base)
        return Column(f"beats {rival} at", wins, lambda count: f"{count:.0f} of {scored}")

    def _mean_of(self, method: str, name: str) -> Value:
        """Return a metric's mean over the sites, and the deviation of that over the seeds."""
        seeds = self.metrics[method].values()
        return _value(_value(site.get(name) for site in sites).mean for sites in seeds)

    def by_site(self, methods: Iterable[str]) -> Sheet:
        """Return a line for each site: its size, and the headline metric."""
        plan, headline = self.first.plan, self.headline
        marks = ["*" * self._has_one_class(index) for index in range(plan.n)]
        labels = {"site": [printable(plan.name_of(i), 40) + mark for i, mark in enumerate(marks)]}
        columns = [
            Column(heading, [Value(size) for size in sizes[: plan.n]], "{:,.0f}".format)
            for heading, sizes in zip(_SIZES, self.sizes, strict=True)
            if any(size is not None for size in sizes)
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
            | {BLENDED_BASELINE: _BLENDED_BASELINE}
            | (self.own_meanings if self.has_scores else _WITHOUT_MEASURE)
            | ({self.first.plan.method: SUMMED} if self.first.plan.by_sums else {})
        )
        for name in _POOLED:
            title = ' "pooled":' if name == self.first.pooled else ""
            known[name] = f"is{title} {self.pooled_meaning(name)}"
        for name, lines in self.first.lines.named.items():
            if (variant := lines.variant) and (variant.changes or variant.method != name):
                known[name] = f"is {describe(variant)}"
        return [(name, known.get(name, OTHER_METHOD)) for name in self.shown]

    def learning_records(self) -> Iterator[dict[str, Any]]:
        """Yield the figures of every method, seed, site and round that has any."""
        for method, seeds in self.curves.items():
            for seed, curves in seeds.items():
                rounds: dict[tuple[int, int], dict[str, float]] = {}
                for name, by_site in curves.items():
                    for index, by_round in by_site.items():
                        for t, value in by_round.items():
                            rounds.setdefault((index, t), {})[name] = value
                for (index, t), figures in sorted(rounds.items()):
                    site = self.first.plan.name_of(index)
                    yield {"method": method, "seed": seed, "site": site, "round": t, **figures}

    def records(self) -> Iterator[Sequence[object]]:
        """Yield a header, and all metrics of every method, seed and site."""
        names = self._names
        yield ("method", "seed", "site", "train", "test", "chosen", *names)
        for method, seeds in self.metrics.items():
            for seed, sites in seeds.items():
                for i, site in enumerate(sites):
                    chosen = self.chosen_at(method, seed, i)
                    sizes = (own[i] for own in self.sizes)
                    name = self.first.plan.name_of(i)
                    yield (method, seed, name, *sizes, chosen, *map(site.get, names))

    def predicted(self) -> list[dict[str, Any]]:
        """Return the `predictions` for programs."""
        return as_dicts(self.predictions) if self.predictions else []

    def _has_one_class(self, index: int) -> bool:  # noqa: ARG002
        return False

    def _of_sites(self, method: str) -> list[Value]:
        sites = zip(*self.metrics[method].values(), strict=True)
        return [_value(own.get(self.headline.name) for own in seeds) for seeds in sites]


def as_dicts(rows: Iterable[Sequence[object]]) -> list[dict[str, Any]]:
    """Return the lines after a header, each by its names."""
    header, *lines = rows
    return [dict(zip(map(str, header), line, strict=True)) for line in lines]


def _value(values: Iterable[float | None]) -> Value:
    known = [float(value) for value in values if value is not None and np.isfinite(value)]
    return Value(fmean(known) if known else None, stdev(known) if len(known) > 1 else None)
