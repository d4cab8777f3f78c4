"""Tells whether an aggregation that is none of ours may be left out, by further rehearsals."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from peer.learning.flower.rehearsal.made_up import Manner
from peer.learning.flower.rehearsal.setting import NeedsServerError, Setting
from peer.learning.flower.rehearsal.transcript import KEPT_STEPS, Transcript
from peer.learning.learner import Vector

Step = tuple[Vector, Vector]
"""A model [e] before and after a round."""
_FAR = 0.25
"""[choice] A move by this share of an unchanged model's length is no mere decay of its weights."""
_NEGLIGIBLE = 0.01
"""[choice] Zeros count as ignored if they move a model by less than this share of an echo."""
_BY_FLOWER = "run it with Flower, as simulate compare --methods flower does"


def refuse_what_is_no_mean(
    rehearse: Callable[[Setting], Transcript], setting: Setting, name: str
) -> None:
    """Raise NeedsServerError if an aggregation adds noise, or if replies are no models to it.

    Any rule for models keeps a model that all nodes return unchanged.
    """
    echoing = replace(setting, manner=Manner.ECHO)
    echo = _steps_of(rehearse(echoing))
    if not any(_is_dense(*step) for step in echo):
        return
    if _shows_noise(echo, _steps_of(rehearse(replace(echoing, draws_otherwise=True)))):
        raise NeedsServerError(
            f"{name} adds noise to the model, and no peer would",
            "take it out, or " + _BY_FLOWER + "; noise that the ClientApp adds stays",
        )
    zero = rehearse(replace(setting, manner=Manner.ZERO, horizon=KEPT_STEPS))
    before, after = echo[0]
    size = np.linalg.norm(after - before)
    # After a start from zeros, an optimiser's momentum may well move the model far.
    is_far = not _began_blank(zero) and size > _FAR * np.linalg.norm(before)
    ignores_zeros = any(
        np.linalg.norm(new - old) < _NEGLIGIBLE * size for old, new in _steps_of(zero)[:1]
    )
    if _is_dense(before, after) and (is_far or ignores_zeros):
        raise NeedsServerError(
            f"the replies are no models to {name}, but updates or sums: it changes a model that "
            "all nodes return as they got it",
            "let the ClientApp return its trained model, or " + _BY_FLOWER,
        )


def _began_blank(transcript: Transcript) -> bool:
    return not any(own.any() for own in transcript.initial.values() if own.dtype.kind == "f")


def _steps_of(transcript: Transcript) -> list[Step]:
    """Return the finite steps of a probe, without the round that has made a model of zeros."""
    steps = [] if transcript.hides_aggregate else transcript.steps[_began_blank(transcript) :]
    return [step for step in steps if np.isfinite(step).all()]


def _shows_noise(steps: list[Step], again: list[Step]) -> bool:
    """Tell whether a model's moves are new in each round, or `again` with other random draws."""
    moves, repeated = (
        [after - before for before, after in own if _is_dense(before, after) and _is_fine(after)]
        for own in (steps, again)
    )
    others = [*moves[1:2], *repeated[:1]]
    return any(_are_unrelated(first, other) for first in moves[:1] for other in others)


def _is_fine(model: Vector) -> bool:
    """Tell whether a model [e] has more different values than random rounding would leave."""
    some = model[:4096]
    return len(np.unique(some)) > some.size / 2


def _is_dense(before: Vector, after: Vector) -> bool:
    """Tell whether a model [e] has changed beyond rounding, and not by pruning."""
    is_changed = ~np.isclose(after, before, rtol=1e-5, atol=1e-9) & (after != 0)
    return bool(is_changed.sum() > np.count_nonzero(before) / 2)


def _are_unrelated(one: Vector, other: Vector) -> bool:
    """Tell whether two moves [e] have as little in common as independent draws of noise."""
    lengths = float(np.linalg.norm(one)) * float(np.linalg.norm(other))
    # The cosine of two such draws has the standard deviation 1 / sqrt(e). [choice] Four count.
    return abs(float(one @ other)) < lengths * min(0.9, 4 / math.sqrt(one.size))
