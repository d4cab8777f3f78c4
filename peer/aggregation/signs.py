"""Tells from a server's rounds whether it sums updates or adds noise, which no mean of models does.

A wrong "yes" refuses a user's program, so both tests say "no" wherever momentum, an adaptive
optimiser or a robust rule would explain the rounds as well.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from peer.aggregation.mean import Vector

Values = npt.NDArray[np.float64]

_SAMPLE = 2**16
"""[choice] So many weights show as much as all do."""
_ALONG = 0.7
"""[choice] With this cosine, the first step goes along a vector."""
_EXACT = 0.01
"""[choice] A later step repeats the first one's rule if it does so within this share."""
_FEWEST_FOR_NOISE = 100
"""[choice] With fewer weights, anything may look random."""
_NOISY_ROUNDS = 2
"""The second one tells noise from a pattern that a rule adds in every round."""


class Signs:
    """Whether a server `takes_updates` for replies, and whether it `adds_noise`."""

    def __init__(self) -> None:
        self.takes_updates = self.adds_noise = False
        self._first_factor: float | None = None
        self._last_round: list[Values] = []
        self._noisy_rounds = 0
        self._has_own_rule = False

    def observe(
        self,
        before: Vector,
        after: Vector,
        replies: Sequence[Vector],
        weights: Sequence[float],
        *,
        is_plain: bool,
    ) -> None:
        """Take a round that has made `after` [e] of the `replies` [e] to the model `before` [e].

        It `is_plain` if a known rule for models makes the same.
        """
        some = slice(None, None, math.ceil(before.size / _SAMPLE))
        start, end = before[some].astype(np.float64), after[some].astype(np.float64)
        returned = np.stack([reply[some] for reply in replies]).astype(np.float64)
        self.takes_updates |= self._steps_by_updates(start, end, returned, weights) and not is_plain
        if is_plain and not self._last_round:  # a robust rule may get momentum in the next round
            self._has_own_rule = _is_dense(_rest_of(end - start, [*returned - start]), end)
        if not (is_plain or self._has_own_rule):
            if self._is_noisy(start, end, returned):
                self._noisy_rounds += 1
                self.adds_noise |= self._noisy_rounds >= _NOISY_ROUNDS
            else:
                self._has_own_rule = True
        self._last_round = [end - start, np.average(returned, 0, weights) - start]

    def _steps_by_updates(
        self, start: Values, end: Values, returned: Values, weights: Sequence[float]
    ) -> bool:
        """Any rule for models steps towards some of them, and a sum of updates steps along them.

        From zeros these are the same. Momentum may lead away from all replies after the first
        round, but not by exactly that round's multiple of them.
        """
        step = end - start
        means = returned.mean(0), np.average(returned, 0, weights)
        mean = max(means, key=lambda mean: abs(_cosine(step, mean)))
        along = abs(_cosine(step, mean))
        leads_away = max(_cosine(step, reply - start) for reply in returned) < along / 2
        factor = float(step @ mean) / (float(mean @ mean) or 1.0)
        if self._first_factor is None:
            self._first_factor = factor
            return leads_away and along > _ALONG
        is_same_rule = math.isclose(factor, self._first_factor, rel_tol=_EXACT)
        return leads_away and is_same_rule and along > 1 - _EXACT**2

    def _is_noisy(self, start: Values, end: Values, returned: Values) -> bool:
        """Noise is what neither the replies nor the last round explain, whatever their sizes."""
        updates = returned - start
        linear = [*updates, start, *self._last_round]
        if start.size < max(_FEWEST_FOR_NOISE, 2 * len(linear)):
            return False
        unexplained = _rest_of(end - start, linear)
        if not _is_dense(unexplained, end) or _is_rounded(end, unexplained):
            return False

        # A rate or a decay for each layer leaves a rest that grows with the update or the weight,
        # and a rule that selects among replies leaves one that grows with their spread.
        mean = updates.mean(0)
        chance = max(0.05, 4 / math.sqrt(start.size))  # four standard deviations
        sizes = mean, start, updates.std(0)
        correlations = (_cosine(_ranks(unexplained), _ranks(size)) for size in sizes)
        if any(abs(correlation) > chance for correlation in correlations):
            return False

        # An adaptive optimiser bends each weight's update in the same way.
        rest = _rest_of(end - start, [*linear, np.sign(mean), mean * np.abs(mean)])
        explained_share = 1 - float(rest @ rest) / float(unexplained @ unexplained)
        return explained_share < max(0.02, 16 / start.size)  # chance gives about 2 / size


def _rest_of(vector: Values, others: Sequence[Values]) -> Values:
    """Return the part of a vector that is no linear combination of others."""
    columns = np.stack([other / (np.linalg.norm(other) or 1.0) for other in others], axis=1)
    rest: Values = vector - columns @ np.linalg.lstsq(columns, vector, rcond=None)[0]
    return rest


def _is_dense(change: Values, model: Values) -> bool:
    """Tell whether a change of a model exceeds the error of float32 in most weights."""
    return bool(np.median(np.abs(change)) > 1e-5 * np.abs(model).mean())


def _is_rounded(model: Values, change: Values) -> bool:
    """Tell whether a model has few different values, or a grid of them that explains a change."""
    values = np.unique(model)
    return values.size <= model.size / 2 or bool(np.median(np.abs(change)) < np.diff(values).min())


def _ranks(values: Values) -> Values:
    """Return the ranks of the magnitudes, less their mean. Equal ones share a rank."""
    magnitudes = np.abs(values)
    ranks = np.searchsorted(np.sort(magnitudes), magnitudes)
    return np.asarray(ranks - ranks.mean(), np.float64)


def _cosine(one: Values, other: Values) -> float:
    return float(one @ other) / (float(np.linalg.norm(one) * np.linalg.norm(other)) or 1.0)
