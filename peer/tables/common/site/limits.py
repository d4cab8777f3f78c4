"""Notes on the limits of size that leave a table without some models from sums."""

from __future__ import annotations

from peer.base.logs import warn_once
from peer.learning.blend.registry import fewer_columns
from peer.plan import Plan
from peer.tables.common.common import MOST_CLASSES, MOST_CLASSES_ADAPTED, MOST_WEIGHTS, can_fit
from peer.tables.common.rows import FOLDS
from peer.wording import option

_MOST_ROWS, _MOST_CELLS = 200_000, 20_000_000
"""A site gives at most so many rows to the sums, and so many inputs and outputs of rows in all."""


def most_rows(inputs: int, outputs: int) -> int:
    """Return how many of its training rows a site gives to the sums at most."""
    return min(_MOST_ROWS, _MOST_CELLS // (inputs + FOLDS * outputs))


def warn_of_limits(plan: Plan, inputs: int, outputs: int, rows: int, pretrained: bool) -> None:
    """Warn of a limit that switches off a model from sums, for a table of so many inputs, outputs
    (classes, or 1) and training rows at a site."""
    if not can_fit(inputs, outputs):
        warn_once(
            f"{inputs:,} inputs times {outputs:,} classes are over the limit of "
            f"{MOST_WEIGHTS:,}, so there are no models from sums; merge classes ("
            + option("recode")
            + "), or "
            + fewer_columns()
        )
        return
    most_classes = MOST_CLASSES_ADAPTED if plan.adaptive and not plan.epsilon else MOST_CLASSES
    if outputs > most_classes and not pretrained:
        may_adapt = not plan.epsilon and outputs <= MOST_CLASSES_ADAPTED
        remedy = "give the plan adaptive = true" if may_adapt else "merge classes (#recode)"
        warn_once(
            f"the label has {outputs:,} classes, over the limit of {most_classes} for the "
            "common trees, so the sums give a linear model only; " + remedy
        )
    if rows > (most := most_rows(inputs, outputs)) and not plan.epsilon:
        warn_once(
            f"the models from sums take {most:,} evenly spaced training rows of a site at most; "
            "a narrower table allows more, and the networks learn from all"
        )
