"""Proposes how some networks might fall into two sides, by their weights alone.

All peers that hear the same networks get the same proposals, so their groups tend to agree.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from peer.matching.base import Vector

BLOCK = 1 << 14
"""Values of each model that are copied at a time."""
STRAY = 3.0
"""[choice] A network lies far off from so many times the usual distance between networks."""


class Bisection:
    """The inner products of some `models` [e] by peer, over their first `trainable` values."""

    def __init__(self, models: Mapping[int, Vector], centre: int, trainable: int | None) -> None:
        """Differences are taken from the model of the peer `centre`, which keeps them exact."""
        self._places = {j: place for place, j in enumerate(models)}
        self._products = np.zeros((len(models), len(models)))
        size = trainable or models[centre].size
        for start in range(0, size, BLOCK):
            block = slice(start, min(start + BLOCK, size))
            values = np.stack([model[block] for model in models.values()], dtype=np.float64)
            values -= models[centre][block]
            self._products += np.einsum("ie,je->ij", values, values)  # threads change no bit

    def halves(self, peers: Sequence[int]) -> set[int]:
        """Return one of the two clusters that Ward's method finds in the directions from the peers'
        mean. After a round from a common start, these are CFL's cosines of the updates."""
        from scipy.cluster import hierarchy

        products = self._centred(peers)
        lengths = np.sqrt(products.diagonal().clip(1e-30))
        cosines = (products / np.outer(lengths, lengths))[np.triu_indices(len(peers), 1)]
        merges = hierarchy.linkage(np.sqrt((1 - cosines).clip(0)), "ward")[:, :2].astype(int)
        clusters = [{j} for j in peers]
        for left, right in merges:
            clusters.append(clusters[left] | clusters[right])
        return clusters[int(merges[-1, 0])]

    def outlier(self, peers: Sequence[int]) -> int:
        """Return the peer whose model is farthest from their mean."""
        return peers[int(self._centred(peers).diagonal().argmax())]

    def strays(self) -> set[int]:
        """Return the peers whose models lie far from most others. Of two, neither does."""
        squares = self._products.diagonal()
        distances = np.sqrt((squares + squares[:, None] - 2 * self._products).clip(0))
        # The least distance within which a model has half of the others.
        reaches = np.sort(distances)[:, len(distances) // 2]
        limit = STRAY * np.median(reaches)
        return {j for j, place in self._places.items() if reaches[place] > limit}

    def _centred(self, peers: Sequence[int]) -> np.typing.NDArray[np.float64]:
        places = [self._places[j] for j in peers]
        products = self._products[np.ix_(places, places)]
        means = products.mean(axis=0)
        return np.asarray(products - means - means[:, None] + means.mean())
