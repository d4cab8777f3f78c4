"""The consensus distance: how far the peers' models of one round are from their mean.

It is sqrt(1/m sum_i ||w_i - mean||^2) over the m peers that finish the round. L. Kong, T. Lin,
A. Koloskova, M. Jaggi, S. Stich, "Consensus control for decentralized deep learning", ICML 2021.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict

import numpy as np

from peer.learning.learner import Vector


class Consensus:
    """Takes the models as peers finish their rounds, and keeps one vector for each open round."""

    def __init__(self) -> None:
        self._means: dict[int, Vector] = {}
        self._counts: Counter[int] = Counter()
        self._squares: dict[int, float] = defaultdict(float)

    def has_begun(self, t: int) -> bool:
        """Tell whether a model of round t has come."""
        return t in self._counts

    def add(self, t: int, model: Vector) -> None:
        """Count a model [e] of round t by Welford's update, unless that round is closed."""
        if not self.has_begun(t):
            self._means[t] = model.copy()
        if t not in self._means:
            return
        self._counts[t] += 1
        m = self._counts[t]
        with np.errstate(all="ignore"):  # a model may have diverged
            step = model - self._means[t]
            self._means[t] += step / m
            self._squares[t] += float(np.square(step).sum()) * (m - 1) / m

    def close(self, last: int) -> None:
        """Free the memory of the rounds up to `last`."""
        self._means = {t: mean for t, mean in self._means.items() if t > last}

    def distance(self, t: int) -> float | None:
        """Return that of round t; None of fewer than two models, or if it is not finite."""
        if self._counts[t] < 2 or not math.isfinite(self._squares[t]):
            return None
        return math.sqrt(self._squares[t] / self._counts[t])
