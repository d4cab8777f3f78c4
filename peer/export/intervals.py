"""Prediction intervals of a regression, by the margins that its blend has stored."""

from __future__ import annotations

import math

import numpy as np

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.learning.blend.blend import LEAST, MARGINS
from peer.learning.blend.margins import PERCENTS
from peer.learning.learner import LocalState

LEVEL = 0.9
"""The share of rows that an interval is to cover, unless another is asked for."""


def bounds(predicted: Array, level: float, card: ModelCard, tensors: LocalState) -> Array:
    """Return the lower and upper bounds [m, 2] around predictions [m], in the label's unit.

    `level` is rounded up to a whole percent. Raises UserError where the model of this card and
    these tensors has no such interval.
    """
    if not PERCENTS[0] / 100 <= level <= PERCENTS[-1] / 100:
        raise UserError(f"there is no interval of the level {level:g}", "give 0.5 to 0.99")
    if card.task != "regression":
        raise UserError("only a regression has intervals", "for classes, use the probabilities")
    if MARGINS not in tensors:
        raise UserError(
            "this model has no intervals, because it has stored no held-out errors",
            "a site's blend gets them at its next renewal, and a common model never does",
        )
    percent, margins = math.ceil(round(100 * level, 6)), tensors[MARGINS]
    if (place := percent - PERCENTS[0]) >= len(margins):
        raise UserError(
            f"this site has held out too few rows for an interval of {percent} %",
            f"the highest level is {(PERCENTS[0] + len(margins) - 1) / 100:g}",
        )
    scale = 1.0 if card.target is None else card.target.scale
    found: Array = predicted[:, None] + scale * float(margins[place]) * np.array([-1, 1])
    # A blend has a least score where 0 bounds the labels, as it does costs and counts.
    return found.clip(0) if LEAST in tensors else found
