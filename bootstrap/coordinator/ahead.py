"""The peers that are ahead of a coordinator, whose state was lost or restored from a backup."""

from __future__ import annotations

import math
from collections.abc import Collection
from statistics import median_high
from typing import NamedTuple

PATIENCE = 30.0
"""Seconds in which every running peer reports."""


class _Claim(NamedTuple):
    finished: int
    heard_at: float


class PeersAhead:
    """What such peers have said. `heard_at` is the time of the last report, in seconds."""

    def __init__(self) -> None:
        self.heard_at = -math.inf
        self._since = math.inf
        self._claims: dict[int, _Claim] = {}

    def hear(self, index: int, finished: int, now: float) -> None:
        """Note that a peer has `finished` a round that the coordinator does not know of."""
        if now > self.heard_at + PATIENCE:
            self._since = now
        self.heard_at = now
        self._claims[index] = _Claim(finished, now)

    def front(self, finished: int, in_step: Collection[int], now: float) -> int:
        """Return the round that at least half of two or more peers have finished, if it is later
        than the coordinator's, and else 0. So a minority sends nobody ahead by a lie."""
        rounds = dict.fromkeys(in_step, finished)
        for index, claim in self._claims.items():
            if now < claim.heard_at + PATIENCE:
                rounds[index] = claim.finished
        if now < self._since + PATIENCE or len(rounds) < 2:
            return 0
        front = median_high(rounds.values())
        return front if front > finished else 0
