"""Tells whether an aggregation that is none of ours may be left out, by two more rehearsals."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from peer.learning.flower.rehearsal.made_up import Manner
from peer.learning.flower.rehearsal.setting import NeedsServerError, Setting
from peer.learning.flower.rehearsal.transcript import KEPT_STEPS, Transcript
from peer.learning.learner import Vector

_BY_FLOWER = "run it with Flower, as simulate compare --methods flower does"


def refuse_what_is_no_mean(
    rehearse: Callable[[Setting], Transcript], setting: Setting, name: str
) -> None:
    """Raise NeedsServerError if an aggregation adds noise, or if replies are no models to it.

    Any rule for models keeps a model that all nodes return unchanged.
    """
    short = replace(setting, horizon=KEPT_STEPS)
    echo = rehearse(replace(short, manner=Manner.ECHO))
    zero = rehearse(replace(short, manner=Manner.ZERO))
    if echo.hides_aggregate or not echo.steps:
        return
    began_blank = not echo.steps[0][0].any()  # its first round has made a model to echo
    steps = echo.steps[began_blank:]
    moves = [after - before for before, after in steps]
    if not (moves and np.isfinite(moves).all() and _is_dense(*steps[0])):
        return
    if len(moves) > 1 and _are_unrelated(*moves[:2]):
        raise NeedsServerError(
            f"{name} adds noise to the model, and no peer would",
            "take it out, or " + _BY_FLOWER + "; noise that the ClientApp adds stays",
        )
    size = np.linalg.norm(moves[0])
    is_far = not began_blank and size > 0.25 * np.linalg.norm(steps[0][0])
    zeroed = [] if zero.hides_aggregate else zero.steps[began_blank:]
    ignores_zeros = bool(zeroed) and np.linalg.norm(zeroed[0][1] - zeroed[0][0]) < 0.01 * size
    if is_far or ignores_zeros:
        raise NeedsServerError(
            f"the replies are no models to {name}, but updates or sums: it changes a model that "
            "all nodes return as they got it",
            "let the ClientApp return its trained model, or " + _BY_FLOWER,
        )


def _is_dense(before: Vector, after: Vector) -> bool:
    """Tell whether a model [e] has changed beyond rounding, and not by pruning."""
    is_changed = ~np.isclose(after, before, rtol=1e-5, atol=1e-9) & (after != 0)
    return bool(is_changed.sum() > np.count_nonzero(before) / 2)


def _are_unrelated(one: Vector, other: Vector) -> bool:
    """Tell whether two moves [e] have as little in common as independent draws of noise."""
    lengths = float(np.linalg.norm(one)) * float(np.linalg.norm(other))
    # The cosine of two such draws has the standard deviation 1 / sqrt(e).
    return abs(float(one @ other)) < lengths * min(0.9, 4 / math.sqrt(one.size))
