"""`dac`: decentralized adaptive clustering, which draws neighbours by how well their models do.

E. Listo Zec, E. Ekblom, M. Willbo, O. Mogren, S. Girdzijauskas, "Decentralized adaptive clustering
of deep nets is beneficial for client collaboration", 2022. Peer i draws k others without
replacement, j with a chance proportional to exp(tau_t s_ij), and averages with all of them.

[choice] tau_t rises as in the paper's variant. Its peers publish their rows of s, from which others
estimate those of peers that they never met. Here a peer never met counts as the mean of all met.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from statistics import fmean
from typing import Any, ClassVar

import numpy as np

from peer.matching.base import Evidence, MatcherSettings
from peer.matching.common import Round
from peer.matching.registry import method
from peer.matching.rivals.baselines import Random
from peer.matching.selection import check_keys, read_scores

TAU = 30.0
"""tau: what tau_t - 1 rises to."""


def temperature(t: int) -> float:
    """Return tau_t, 1 at the beginning."""
    return 2 * TAU / (1 + math.exp(-0.2 * (t - 1))) - TAU + 1


@method("dac")
class Dac(Random):
    """Draws its neighbours before it hears them: all are averaged, whatever their models are."""

    evidence: ClassVar[Evidence] = Evidence.LOSS

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._met: dict[int, float] = {}

    def hear(self, now: Round) -> list[int]:
        """Return k peers drawn by their similarities."""
        usual = fmean(self._met.values()) if self._met else 0.0
        s = np.array([self._met.get(j, usual) for j in now.known])
        # The largest of these are a draw without replacement: Gumbel noise on the logarithms.
        keys = temperature(now.t) * s + now.rng.gumbel(size=len(s))
        return sorted(now.known[place] for place in np.argsort(-keys)[: self._settings.k].tolist())

    def choose(self, now: Round) -> list[int]:
        """Return all who were heard."""
        self._met.update(now.similarities)
        self._neighbours = sorted(now.similarities)
        return self._neighbours.copy()

    def state(self) -> dict[str, Any]:
        """Return N_i^t and s_ij of all met."""
        return {**super().state(), "met": [[j, s] for j, s in sorted(self._met.items())]}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        check_keys(state, "neighbours", "met")
        met = read_scores(state["met"], self._settings)
        super().restore({"neighbours": state["neighbours"]})
        self._met = met
