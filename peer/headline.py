"""The headline metric of a plan: where rows hold it, which way is better, and how it reads."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from peer.formatting import percent, significant

if TYPE_CHECKING:
    from peer.metrics import MetricRow
    from peer.network.messages import Status
    from peer.plan import Plan

MAX_SCORE = 1e100
"""Largest size of a score: sums and squares of many stay finite."""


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

    def of(self, row: MetricRow) -> float | None:
        """Return the score of a row; None if it has none, or one that is not finite."""
        value = {"accuracy": row.accuracy, "loss": row.loss}.get(self.name)
        if value is None:
            value = row.metrics.get(self.name)
        return value if value is not None and abs(value) <= MAX_SCORE else None

    def of_status(self, status: Status) -> float | None:
        """Return the score that a peer reports, None if it reports none."""
        return status.accuracy if self.is_accuracy else status.score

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

    def worst(self, values: Iterable[float]) -> float | None:
        """Return the worst of some scores, None of none."""
        return min(values, default=None) if self.maximise else max(values, default=None)


ACCURACY = Headline("accuracy", "accuracy", share=True)
BALANCED_ACCURACY = Headline("balanced_accuracy", "balanced accuracy", share=True)
_BUILT_IN = {
    headline.name: headline
    for headline in (
        ACCURACY,
        BALANCED_ACCURACY,
        Headline("auc", "AUC", decimals=3),
        Headline("f1", "F1", decimals=3),
        Headline("r2", "R2", decimals=3),
        Headline("rmse", "RMSE", maximise=False),
        Headline("mae", "MAE", maximise=False),
        Headline("loss", "loss", maximise=False),
    )
}
_DEFAULTS = {"classification": "accuracy", "regression": "rmse", "custom": "loss"}


def headline_named(name: str, direction: str | None = None) -> Headline:
    """Return a metric by its name. Without a `direction` ("max", "min"), a built-in metric has its
    usual one, and any other is maximised."""
    headline = _BUILT_IN.get(name) or Headline(name, name)
    return headline if direction is None else replace(headline, maximise=direction == "max")


def headline_of(plan: Plan) -> Headline:
    """Return the metric that a plan names, else the usual one of its task."""
    return headline_named(plan.task.metric or _DEFAULTS[plan.task.kind], plan.task.direction)
