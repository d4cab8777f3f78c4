"""`dpsgd`: one model for all, averaged along the edges of a graph."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache

from peer.base.rng import Purpose, generator
from peer.matching.base import MatcherSettings
from peer.matching.common import Round
from peer.matching.registry import method
from peer.matching.rivals.baselines import Uniform


@method("dpsgd")
class DPsgd(Uniform):
    """Averages with its neighbours on a graph, by the edges' weights or else by Metropolis's.

    X. Lian, C. Zhang, H. Zhang, C. Hsieh, W. Zhang, J. Liu, "Can decentralized algorithms
    outperform centralized algorithms?", NeurIPS 2017; weights: L. Xiao, S. Boyd, S. Kim,
    "Distributed average consensus with least-mean-square deviation", 2007. The graph is the
    scenario's. [choice] Where all peers reach each other, it is drawn once, of degree about k. A
    neighbour that is known to be absent leaves its weight to the peer itself.
    """

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        degrees = settings.degrees
        if degrees is None:
            graph = drawn_graph(settings.n, settings.k, settings.seed)
            degrees = {j: len(graph[j]) for j in graph[settings.index]}
        self._degrees = degrees
        self.pool = sorted(degrees)
        self.weights: Mapping[int, float] | None = None

    def choose(self, now: Round) -> list[int]:
        """Return all known neighbours."""
        degrees = self._degrees  # a scenario changes them when an edge comes or goes
        self.pool = sorted(degrees)
        here = [*self._here(now.known)]
        self.weights = mixing_row(self._settings.index, here, degrees, self._settings.mixing)
        return here


def mixing_row(
    i: int, here: Iterable[int], degrees: Mapping[int, int], given: Mapping[int, float] | None
) -> dict[int, float]:
    """Return W_ij of peer i itself and of its neighbours j that are `here`.

    `degrees` and the `given` weights are those of all its neighbours, as in `MatcherSettings`.
    """
    shares = {j: given[j] if given else 1 / (1 + max(len(degrees), degrees[j])) for j in here}
    return {i: max(0.0, 1 - sum(shares.values())), **shares}


@lru_cache(maxsize=2)
def drawn_graph(n: int, k: int, seed: int) -> list[frozenset[int]]:
    """Return each peer's neighbours on a connected random graph: at least 2, about k.

    Every two of the k are a ring in random order; an odd one is a random pairing.
    """
    rng = generator(seed, Purpose.TOPOLOGY)
    found: list[set[int]] = [set() for _ in range(n)]
    for ring in range(max(1, (k + 1) // 2)):
        order = rng.permutation(n).tolist()
        pairing = 0 < 2 * ring == k - 1
        for place in range(0, n, 2 if pairing else 1):
            i, j = order[place], order[(place + 1) % n]
            found[i].add(j)
            found[j].add(i)
    return [frozenset(own - {i}) for i, own in enumerate(found)]
