"""`epidemic`: one model for all, pushed to random peers."""

from __future__ import annotations

from functools import lru_cache

from peer.base.rng import Purpose, generator
from peer.matching.common import Round
from peer.matching.indices import others
from peer.matching.registry import method
from peer.matching.rivals.baselines import Random
from peer.matching.selection import draw


@method("epidemic")
class Epidemic(Random):
    """Everybody pushes its model to k random others; a peer averages with all that reach it.

    M. de Vos, S. Farhadkhani, R. Guerraoui, A. Kermarrec, R. Pires, R. Sharma, "Epidemic learning:
    boosting decentralized learning with randomized communication", NeurIPS 2023, EL-Local.
    [choice] The draws follow from (seed, sender, round), so that a peer knows who pushes to it, and
    pulls: nobody sends what is not wanted. N_i^t may be empty, and has k members on average.
    """

    def choose(self, now: Round) -> list[int]:
        """Return those whose push of round t reaches this peer."""
        s = self._settings
        pushes = _pushes(s.n, s.k, s.seed, now.t)
        self._neighbours = [j for j in now.known if s.index in pushes[j]]
        return self._neighbours.copy()


@lru_cache(maxsize=2)
def _pushes(n: int, k: int, seed: int, t: int) -> list[frozenset[int]]:
    """Return to whom each peer pushes in round t: one table for all peers of a process."""
    return [
        frozenset(draw(others(n, j), k, generator(seed, Purpose.PUSHES, index=j, t=t)))
        for j in range(n)
    ]
