"""The results of trials whose scores and verdicts are in the rows of their runs."""

from __future__ import annotations

from peer.learning.opaque.counting import samples_given
from peer.learning.training.tasks import Metrics
from peer.metrics.rows import MetricRow
from peer.plan.methods import ALONE, AUTO
from peer.storage.runs.rows import final_rows, read_metrics, read_topology
from simulations.experiments.sites.baselines import BEST
from simulations.experiments.sites.measured.trial import MeasuredTrial
from simulations.experiments.sites.results import NO_SCORES, Results
from simulations.experiments.sites.trials import BaseTrial
from simulations.reports.verdicts import VerdictTable, verdict_table

_WITH_VALIDATION = {
    AUTO: "averages a site's network with those that help it, and then takes the best of it and "
    "its tuned forms on the validation loader",
    BEST: 'is "alone": the best network that a site trains by itself, by its validation loader',
}
_WITHOUT_VALIDATION = {
    AUTO: "averages a site's network with those that help it on its first training batches",
    BEST: 'is "alone": the network of local, unless held-out samples show a better round',
}


class MeasuredResults(Results):
    """The `Results` of `MeasuredTrial`s."""

    first: MeasuredTrial

    def __init__(self, first: MeasuredTrial) -> None:
        loaders = [*map(first.loaders, range(first.plan.n))]
        trained = [samples_given(site.train, without=site.validation) for site in loaders]
        tested = [samples_given(site.test) for site in loaders]
        super().__init__(first, [trained, tested])
        self._validating = sum(site.has_validation_loader for site in first.site_work)
        tests = [getattr(site.test, "dataset", site.test) for site in loaders]
        self._shares_test = all(test is tests[0] for test in tests)
        self._candidates: dict[tuple[str, int, int], str] = {}

    def add(self, trial: BaseTrial, _data: object, /) -> None:
        """See `Results`."""
        assert isinstance(trial, MeasuredTrial)
        rows = {method: final_rows(read_metrics(trial.folder(method))) for method in trial.methods}
        if trial.baselines:
            rows[BEST] = trial.baselines
        for method, found in rows.items():
            in_order = sorted(found, key=lambda row: row.index)
            self.metrics.setdefault(method, {})[trial.plan.seed] = [*map(_numbers, in_order)]
            for row in in_order:
                if row.verdict is not None and row.verdict.parts:
                    self._candidates[method, trial.plan.seed, row.index] = next(
                        iter(row.verdict.parts)
                    )
        self._add_curves(trial)
        self.chosen[trial.plan.seed] = ["network"] * trial.plan.n

    def chosen_at(self, method: str, seed: int, index: int) -> str:
        """See `Results`."""
        return self._candidates.get((method, seed, index)) or super().chosen_at(method, seed, index)

    def verdicts(self, method: str) -> VerdictTable | None:
        """See `Results`."""
        if self.first.lines.method_of(method) == ALONE:
            return None
        folder = self.first.folder(method)
        rows = read_metrics(folder)
        if self._shares_test:  # only a simulation can see that
            rows = [*map(_with_shared_test, rows)]
        return verdict_table(self.first.plan_of(method), rows, read_topology(folder))

    @property
    def own_meanings(self) -> dict[str, str]:
        """See `Results`."""
        return _WITH_VALIDATION if self._validating else _WITHOUT_VALIDATION

    @property
    def introduction(self) -> list[str]:
        """See `Results`."""
        headline = self.headline
        measure = f"evaluate decides by its {headline.title}; "
        measure += f"{'higher' if headline.maximise else 'lower'} is better"
        if not self.has_scores:
            measure = NO_SCORES
        sizes = [f"{count:,} {name}" for name, count in self.facts.items()]
        n = self.first.plan.n
        return [measure, f"{', '.join(sizes)}; {self._validating} of {n} have a validation loader"]


def _numbers(row: MetricRow) -> Metrics:
    """Return all that `evaluate` has named in a row."""
    common = {"accuracy": row.accuracy, "loss": row.loss}
    return {name: value for name, value in common.items() if value is not None} | row.metrics


def _with_shared_test(row: MetricRow) -> MetricRow:
    if row.verdict is None:
        return row
    return row.model_copy(update={"verdict": row.verdict.model_copy(update={"shared": True})})
