"""Prediction intervals of a regression, by the margins that its blend has stored."""

from __future__ import annotations

import math

import numpy as np

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.learning.blend.blend import INTERVAL, MARGINS, bounds_in, within
from peer.learning.blend.margins import PERCENTS, Margins
from peer.learning.learner import LocalState
from peer.plan.tables.data import Scale

LEVEL = 0.9
"""The share of rows that an interval is to cover, unless another is asked for."""


def bounds(
    predicted: Array,
    level: float,
    card: ModelCard,
    tensors: LocalState,
    inputs: Array | None = None,
) -> Array:
    """Return the lower and upper bounds [m, 2] around predictions [m], in the label's unit.

    `level` is rounded up to a whole percent. `inputs` [m, width] are those of the predictions;
    without them, a width follows the prediction alone. Raises UserError where the model of this
    card and these tensors has no such interval.
    """
    if not PERCENTS[0] / 100 <= level <= PERCENTS[-1] / 100:
        raise UserError(f"there is no interval of the level {level:g}", "give 0.5 to 0.99")
    if card.task != "regression":
        raise UserError("only a regression has intervals", "for classes, use the probabilities")
    if MARGINS not in tensors:
        raise UserError(
            "this model has no intervals, because it has stored no held-out errors",
            "a site's ensemble gets them at a renewal if the site has enough rows, and a common "
            "model never does",
        )
    margins = Margins.of(within(INTERVAL, tensors), card.schema.shape)
    assert margins is not None
    percent = math.ceil(round(100 * level, 6))
    if (place := percent - PERCENTS[0]) >= len(margins.margins):
        raise UserError(
            f"this site has held out too few rows for an interval of {percent} %",
            f"the highest level is {(PERCENTS[0] + len(margins.margins) - 1) / 100:g}",
        )
    target = card.label_scale or Scale()
    half = target.scale * margins.at(place, (predicted - target.centre) / target.scale, inputs)
    found: Array = predicted[:, None] + half[:, None] * np.array([-1, 1])
    return found.clip(*bounds_in(tensors).in_unit(target))
