"""The headline metric of a plan: where rows hold it, which way is better, and how it reads."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Protocol

from peer.base.names import printable
from peer.metrics.app_names import is_an_error
from peer.metrics.formatting import human_bytes, percent, ratio, significant
from peer.metrics.verdict import MAX_SCORE
from peer.plan.catalog import FLOWER

if TYPE_CHECKING:
    from peer.metrics.rows import MetricRow
    from peer.plan import Plan


class Reported(Protocol):
    """What a peer reports of itself: `score` is the headline metric, unless that is accuracy."""

    @property
    def accuracy(self) -> float | None: ...
    @property
    def score(self) -> float | None: ...


@dataclass(frozen=True)
class Headline:
    """A metric: its `name` in plans and rows, and its `title` within a sentence.

    A `share` lies in [0, 1] and is shown in percent. Other metrics are shown with `decimals`, or
    with four significant digits where their unit is the user's.
    """

    name: str
    title: str
    maximise: bool = True
    share: bool = False
    decimals: int | None = None

    @property
    def is_accuracy(self) -> bool:
        """Whether it is accuracy, which has fields of its own in messages and files."""
        return self.name == "accuracy"

    @property
    def heading(self) -> str:
        """The heading of a column of `number`s, or of an axis: "accuracy, %", "RMSE"."""
        return f"{self.title}, %" if self.share else self.title

    @property
    def capitalised(self) -> str:
        """The title at the start of a sentence."""
        return self.title[:1].upper() + self.title[1:]

    @property
    def scale(self) -> int:
        """The factor from a score to the number under `heading`."""
        return 100 if self.share else 1

    @property
    def sign(self) -> int:
        """The factor that makes the better score the larger one."""
        return 1 if self.maximise else -1

    @property
    def unitless(self) -> bool:
        """Whether 1 is the perfect score, whatever the label's unit."""
        return self.share or self.decimals is not None

    def for_class(self, positive: str | None) -> Headline:
        """Return the metric with the `positive` class in its title, if it depends on that."""
        if positive is None or self.name not in ("f1", "sensitivity", "specificity"):
            return self
        return replace(self, title=f"{self.title} for {printable(positive, 40)}")

    def of(self, row: MetricRow) -> float | None:
        """Return the score of a row; None if it has none, or one that is not finite."""
        value = {"accuracy": row.accuracy, "loss": row.loss}.get(self.name)
        if value is None:
            value = row.metrics.get(self.name)
        return value if value is not None and abs(value) <= MAX_SCORE else None

    def of_status(self, status: Reported) -> float | None:
        """Return the score that a peer reports, None if it reports none."""
        return status.accuracy if self.is_accuracy else status.score

    def columns(self, score: float | None) -> dict[str, Any]:
        """Return the columns of a row in which `of` finds `score`."""
        if score is None:
            return {}
        held = {self.name: score}
        return held if self.name in ("accuracy", "loss") else {"metrics": held}

    def format(self, value: float | None) -> str:
        """Return a score for people (97.5 %, 0.912, 25,310), or a dash where there is none."""
        if value is None or not math.isfinite(value):
            return "-"
        if abs(value) < 1000:
            if self.share:
                return percent(value)
            if self.decimals is not None:
                return f"{value:.{self.decimals}f}"
        return significant(value)

    def number(self, value: float | None) -> str:
        """Return a score as it stands under `heading`: without the percent sign."""
        return self.format(value).removesuffix(" %")

    def spread(self, mean: float | None, sd: float | None) -> str:
        """Return a mean as a `number`, and its deviation to the same decimal: 43.03 ± 0.90."""
        text = self.number(mean)
        if sd is None:
            return text
        if self.unitless or "e" in text:
            return f"{text} ± {self.number(sd)}"
        return f"{text} ± {sd:,.{len(text.partition('.')[2])}f}"

    def text(self, value: float | None) -> str:
        """Return title and score: "accuracy 97.5 %", "RMSE 25,310"."""
        return f"{self.title} {self.format(value)}"

    def mean(self, values: Iterable[float | None]) -> float | None:
        """Return the mean of the scores that are not None; None if all are."""
        known = [value for value in values if value is not None]
        return sum(known) / len(known) if known else None

    def over_samples(
        self, scores: Iterable[float | None], samples: Iterable[int | None]
    ) -> float | None:
        """Return the score of all test samples together, of the peers' `scores` and the numbers of
        `samples` that each is of. Peers without a score do not count.

        None if a number is unknown, or if the metric is no mean over samples: the peers' AUC, F1 or
        R2 do not tell that of all samples.
        """
        power = _POWER_OF_MEAN.get(self.name)
        total, weighted = 0, 0.0
        for score, count in zip(scores, samples, strict=True):
            if score is None:
                continue
            if count is None or power is None:
                return None
            total += count
            weighted += count * score**power
        if not total:
            return None
        return math.sqrt(weighted / total) if power == 2 else weighted / total

    def worst(self, values: Iterable[float | None]) -> float | None:
        """Return the worst of the scores that are not None; None if all are."""
        known = [value for value in values if value is not None]
        return min(known, default=None) if self.maximise else max(known, default=None)

    def margin(self, share: float, reference: float) -> float:
        """Return a tolerance around a score: `share` itself (0.02 is two points), or that share of
        `reference` where the metric has a unit."""
        return share if self.unitless else share * abs(reference)

    def summary(self, values: Iterable[float | None]) -> dict[str, Any]:
        """Return the keys of a summary about the peers' scores; `scores_in` reads them."""
        scores = list(values)
        return {
            "metric": self.name,
            "direction": "max" if self.maximise else "min",
            "score_mean": self.mean(scores),
            "score_worst": self.worst(scores),
        }


_POWER_OF_MEAN = {"accuracy": 1, "loss": 1, "mae": 1, "rmse": 2}
"""The metrics that are a mean over samples once they are raised to this power."""
ACCURACY = Headline("accuracy", "accuracy", share=True)
BALANCED_ACCURACY = Headline("balanced_accuracy", "balanced accuracy", share=True)
MIXED = Headline("score", "score")
"""Stands for the metrics of runs whose plans name different ones."""
_BUILT_IN = {
    headline.name: headline
    for headline in (
        ACCURACY,
        BALANCED_ACCURACY,
        Headline("auc", "AUC", decimals=3),
        Headline("f1", "F1", decimals=3),
        Headline("sensitivity", "sensitivity", share=True),
        Headline("specificity", "specificity", share=True),
        Headline("r2", "R2", decimals=3),
        Headline("rmse", "RMSE", maximise=False),
        Headline("mae", "MAE", maximise=False),
        Headline("loss", "loss", maximise=False),
        Headline("perplexity", "perplexity", maximise=False),
    )
}
_DEFAULTS = {
    "classification": "accuracy",
    "regression": "rmse",
    "language-model": "perplexity",
    "custom": "loss",
}


def headline_named(name: str, direction: str | None = None) -> Headline:
    """Return a metric by its name. Without a `direction` ("max", "min"), a built-in metric has its
    usual one, and any other is maximised."""
    headline = _BUILT_IN.get(name) or Headline(name, name)
    return headline if direction is None else replace(headline, maximise=direction == "max")


def built_in_names() -> list[str]:
    """Return the names of the metrics whose direction is known."""
    return [*_BUILT_IN]


def has_known_direction(name: str) -> bool:
    """Tell whether a metric is built in, so that nobody needs to say which way is better."""
    return name in _BUILT_IN


def headline_of(plan: Plan) -> Headline:
    """Return the metric that a plan names, else the usual one of its task."""
    name = plan.task.metric or _DEFAULTS[plan.task.kind]
    by_name = "min" if plan.model == FLOWER and is_an_error(name) else None
    return headline_named(name, plan.task.direction or by_name)


def positive_of(plan: Plan, names: Sequence[str] | None = None) -> str | None:
    """Return the positive one of two classes, of their `names` in the model's order, or else by the
    plan. None for other tasks, and where it is not known."""
    names = names or plan.class_names or ()
    named = ", ".join(plan.table.positive) or (names[1] if len(names) == 2 else None)
    return None if named is None else printable(named, 40)


def headline_in(summary: Mapping[str, Any]) -> Headline:
    """Return the metric of a summary; accuracy if it names none, as a bootstrap node's may."""
    return headline_named(summary.get("metric", "accuracy"), summary.get("direction"))


def scores_in(summary: Mapping[str, Any]) -> tuple[float | None, float | None]:
    """Return the mean and the worst score of a summary, also of one that names no metric."""
    key = "score" if "metric" in summary else "accuracy"
    return summary.get(f"{key}_mean"), summary.get(f"{key}_worst")


def common_headline(headlines: Iterable[Headline]) -> Headline:
    """Return the metric of a table or an axis of several runs: theirs, `MIXED` if they differ."""
    found = set(headlines)
    return found.pop() if len(found) == 1 else MIXED


def balanced_beside(plan: Plan, row: MetricRow) -> float | None:
    """Return the balanced accuracy to show beside a headline of accuracy, which hides that a rare
    class is missed. None with any other headline, and where the row has none."""
    return BALANCED_ACCURACY.of(row) if headline_of(plan).is_accuracy else None


def row_cells(plan: Plan, row: MetricRow | None) -> dict[str, str]:
    """Return the figures of a peer's round as a table shows them; a dash where there is none."""
    headline = headline_of(plan)
    return {
        "cluster": "-" if row is None or row.cluster is None else str(row.cluster),
        "round": str(row.t) if row else "-",
        "score": headline.format(headline.of(row) if row else None),
        "balanced": percent(balanced_beside(plan, row) if row else None),
        "bag": "-" if row is None or row.bag_size is None else str(row.bag_size),
        "precision": ratio(row.precision if row else None),
        "recall": ratio(row.recall if row else None),
        "sent": human_bytes(row.wire_sent) if row else "-",
        "received": human_bytes(row.wire_received) if row else "-",
    }


def mean_reported(plan: Plan, statuses: Iterable[Reported]) -> str:
    """Return the mean of what peers report, for a log: "mean accuracy 97.5 %"."""
    headline = headline_of(plan)
    return f"mean {headline.text(headline.mean(map(headline.of_status, statuses)))}"


def score_fields(plan: Plan, row: MetricRow) -> dict[str, Any]:
    """Return `metric` and `score` for a JSON log line; nothing if the headline is accuracy."""
    headline = headline_of(plan)
    return {} if headline.is_accuracy else {"metric": headline.name, "score": headline.of(row)}
