"""`pfedgraph`: weights by a quadratic programme over cosines of models.

R. Ye, Z. Ni, F. Wu, S. Chen, Y. Wang, "Personalized federated learning with inferred collaboration
graphs", ICML 2023. Peer i's row of the collaboration graph is

    w_i = argmin over the simplex of  lambda ||w - p||^2 - sum_j w_j s_ij,

where s_ij = cos(h_i, h_j), and a cosine above 0.9 counts as 1, as in the authors' code
(github.com/MediaBrain-SJTU/pFedGraph). Completing the square, it is the projection of
p + s_i / (2 lambda) onto the simplex.

[choice] p are equal shares. The authors take shares of samples, but a peer learns another's number
of samples only with its model, and the weights decide which models it pulls. A server holds all
models there; here a peer hears all it knows (l does not matter), and averages with whoever has a
weight. The paper's cosine term in local training is left out.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import ClassVar

import numpy as np
import numpy.typing as npt

from peer.matching.base import Evidence, MatcherSettings
from peer.matching.common import Round
from peer.matching.registry import method
from peer.matching.rivals.baselines import Random

LAMBDA = 0.8
"""lambda: the larger, the more equal the weights. The authors' default."""
ALIKE = 0.9
"""A cosine above this counts as 1."""


def project(point: npt.ArrayLike) -> npt.NDArray[np.float64]:
    """Return the nearest point [m] of the simplex (all >= 0, sum 1) to `point` [m].

    J. Duchi, S. Shalev-Shwartz, Y. Singer, T. Chandra, "Efficient projections onto the l1-ball for
    learning in high dimensions", ICML 2008, figure 1.
    """
    v = np.asarray(point, dtype=np.float64)
    u = np.sort(v)[::-1]
    excess = (np.cumsum(u) - 1) / np.arange(1, len(u) + 1)
    theta = float(excess[np.flatnonzero(u > excess)[-1]])
    nearest: npt.NDArray[np.float64] = np.maximum(v - theta, 0.0)
    return nearest


def collaboration_weights(similarities: Sequence[float]) -> npt.NDArray[np.float64]:
    """Return w_i [1 + m]: one's own weight first, of similarity 1, then those of m others."""
    s = np.array([1.0, *similarities])
    return project(1 / len(s) + s / (2 * LAMBDA))


@method("pfedgraph")
class PFedGraph(Random):
    """Averages with all others by their weights; the bag is whoever has one."""

    evidence: ClassVar[Evidence] = Evidence.GRADIENT
    alike: ClassVar[float] = ALIKE

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self.weights: Mapping[int, float] | None = None
        """w_i of the last round, one's own included."""

    def hear(self, now: Round) -> list[int]:
        """Return everybody known."""
        return [*now.known]

    def choose(self, now: Round) -> list[int]:
        """Return those of positive weight."""
        heard = sorted(now.similarities)
        s = [1.0 if now.similarities[j] > self.alike else now.similarities[j] for j in heard]
        own, *others = collaboration_weights(s).tolist()
        found = {j: weight for j, weight in zip(heard, others, strict=True) if weight > 0}
        self._neighbours = list(found)
        self.weights = {self._settings.index: own, **found}
        return self._neighbours.copy()


@method("pfedgraph-panm")
class PFedGraphPanm(PFedGraph):
    """The same programme over PANM-Grad's similarity, by the plan's alpha and fade, unrounded."""

    alike: ClassVar[float] = math.inf
