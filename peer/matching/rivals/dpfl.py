"""`dpfl`: a greedy search for the set of peers whose mean model has the least held-out loss.

S. Kharrat, M. Canini, S. Horvath, "Decentralized personalized federated learning", AISTATS 2025,
greedy graph construction. X begins as peer i alone, Y as peer i and all candidates. For each
candidate j in random order, a is the gain of adding j to X, and b the gain of dropping j from Y.
With probability a / (a + b), j joins X; else it leaves Y. The search ends at the budget, k.

[choice] The paper fixes each peer's candidates before round 1, by a search over all models. Here
they are the last round's choice and l random others, so that a round's cost does not grow with n.
docs/reference/methods.md lists the other differences of this variant.
"""

from __future__ import annotations

import numpy as np

from peer.matching.base import Choice, PulledModels
from peer.matching.common import Round
from peer.matching.indices import Without, among
from peer.matching.registry import method
from peer.matching.rivals.baselines import Random
from peer.matching.selection import draw


@method("dpfl")
class Dpfl(Random):
    """Averages with the set that the search finds; this set is its bag."""

    def choose(self, now: Round) -> list[int]:
        """Return the candidates: the last choice, and l others."""
        last = among(self._neighbours, now.known)
        return sorted([*last, *draw(Without(now.known, last), self._settings.l, now.rng)])

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:
        """Return X without the peer itself. Where neither a nor b is positive, j joins."""
        models = {j: pulled.model(j) for j in pulled.accepted}
        x = pulled.model(self._settings.index)  # x and y are the sums of the models of X and Y
        y, in_y = sum(models.values(), start=x), 1 + len(models)
        loss_x, loss_y = pulled.held_losses([x, y / np.float32(in_y)])
        chosen: list[int] = []
        for j in rng.permutation(pulled.accepted).tolist():
            more, less = x + models[j], y - models[j]
            added, dropped = pulled.held_losses([more / (len(chosen) + 2), less / (in_y - 1)])
            a, b = max(0.0, loss_x - added), max(0.0, loss_y - dropped)
            if rng.random() * (a + b) <= a:
                chosen.append(j)
                x, loss_x = more, added
            else:
                y, loss_y, in_y = less, dropped, in_y - 1
            if len(chosen) == self._settings.k:
                break
        self._neighbours = sorted(chosen)
        return Choice(self._neighbours.copy())
