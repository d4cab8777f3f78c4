"""`fedfomo`: a model counts by how much it lowers the held-out loss, for its distance.

M. Zhang, K. Sapra, S. Fidler, S. Yeung, J. M. Alvarez, "Personalized federated learning with first
order model optimization", ICLR 2021. Peer i pulls l models and computes

    x_j = (F_i(w_i) - F_i(w_j)) / ||w_j - w_i||,   w_i <- w_i + sum_j x*_j (w_j - w_i),

where x* is max(x, 0), scaled to a sum of 1. The x_j of all rounds add up to the affinity p_j, by
which the peer chooses whom to pull, epsilon-greedily.

[choice] A variant (methods.md lists the differences): w_i is the peer's model after the training
of this round. Each peer keeps its own row of affinities; the paper's server keeps all rows.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np

from peer.matching.base import Choice, MatcherSettings, PulledModels
from peer.matching.common import Round
from peer.matching.indices import Without, among
from peer.matching.panm.similarity import length
from peer.matching.registry import method
from peer.matching.rivals.baselines import Uniform
from peer.matching.selection import check_keys, draw, most_similar, read_scores

EPSILON, DECAY = 0.3, 0.95
"""[choice] The chance that a pull is random in round 1, and its factor a round."""


@method("fedfomo")
class FedFomo(Uniform):
    """Moves to the weighted mean of the models that are better than its own."""

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._affinity: dict[int, float] = {}

    def choose(self, now: Round) -> list[int]:
        """Return l peers: some at random, the rest by affinity. A peer never met has affinity 0."""
        t, known, _, rng = now
        l, met = self._settings.l, among(self._affinity, known)  # noqa: E741
        new = draw(Without(known, met), l, rng)
        affinities = {j: self._affinity.get(j, 0.0) for j in (*met, *new)}
        best = most_similar(affinities, l - int(rng.binomial(l, EPSILON * DECAY ** (t - 1))))
        return sorted([*best, *draw(Without(known, best), l - len(best), rng)])

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:  # noqa: ARG002
        """Return the peers of positive x_j with these weights; the own model stays without any."""
        own, models = pulled.model(self._settings.index), [*map(pulled.model, pulled.accepted)]
        own_loss, *losses = pulled.held_losses([own, *models])
        weights = {}
        for j, model, loss in zip(pulled.accepted, models, losses, strict=True):
            x = (own_loss - loss) / (length(model - own) or math.inf)
            if math.isfinite(x):
                self._affinity[j] = self._affinity.get(j, 0.0) + x
                if x > 0:
                    weights[j] = x
        total = sum(weights.values())
        return Choice([*weights], {j: x / total for j, x in weights.items()})

    @property
    def bag(self) -> frozenset[int]:
        """The peers of positive affinity."""
        return frozenset(j for j, p in self._affinity.items() if p > 0)

    def state(self) -> dict[str, Any]:
        """Return the affinities."""
        return {"affinity": [[j, p] for j, p in sorted(self._affinity.items())]}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back the affinities. Raises ValueError when the state is not of this method."""
        check_keys(state, "affinity")
        self._affinity = read_scores(state["affinity"], self._settings)
