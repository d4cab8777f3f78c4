"""The samples by which a site watches its learning: they neither train the round's model, nor
test."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import numpy as np

from peer.data.dataset.partition import LabelledSamples, PeerData
from peer.learning.training.schedule import draw_for_validation, held_out, validation
from peer.plan import Plan

MOST_HELD_OUT: Final = 500
"""[choice] Samples that `training.hold_out` takes from a site at most."""
MOST_WATCHED: Final = 200
"""[choice] Samples that are scored in each round, of those that a site has for another purpose."""


def held_count(samples: int) -> int:
    """Return how many of a site's training samples `training.hold_out` takes."""
    return min(samples // 5, MOST_HELD_OUT)


def with_held_out(data: PeerData, plan: Plan, index: int) -> PeerData:
    """Return the data of peer `index` with some training samples moved to `held`, if the plan asks
    for that and the site has no validation loader. Nothing trains on them, or chooses by them."""
    samples = len(data.train_y)
    count = held_count(samples)
    if not (plan.training.hold_out and count) or data.has_validation_loader:
        return data
    held = np.sort(draw_for_validation(plan, index, samples, data.ties, count))
    rest = np.setdiff1d(np.arange(samples), held)
    return replace(
        data,
        train_x=data.train_x[rest],
        train_y=data.train_y[rest],
        train_unit=None if data.train_unit is None else data.train_unit[rest],
        train_cells=None if data.train_cells is None else data.train_cells[rest],
        held=LabelledSamples(data.train_x[held], data.train_y[held]),
    )


def validation_samples(data: PeerData, plan: Plan, index: int, t: int) -> LabelledSamples | None:
    """Return samples of peer `index` that no model of round t has been trained on; None without
    any. A blend's are trained on after half of the rounds."""
    if data.held is not None:
        return data.held
    samples = len(data.train_y)
    if data.has_validation_loader:
        rows = validation(plan, index, samples, data.ties)
    else:
        rows = held_out(plan, index, samples, data.ties)
        # The model at the end of a period may be a site's own, which has learned from them all.
        is_validated = t <= plan.validated_until and not plan.periods.ends(t)
        if is_validated and not len(rows):
            rows = validation(plan, index, samples, data.ties)
    rows = np.sort(rows[-MOST_WATCHED:])
    return LabelledSamples(data.train_x[rows], data.train_y[rows]) if len(rows) else None
