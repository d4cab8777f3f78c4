"""How some networks lie to one another: the cosines of their updates, and who is far off."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from peer.base.blocks import MANY, Sliced, blocks

STRAY = 3.0
"""[choice] A network lies far off from so many times the usual distance between networks."""


class Geometry:
    """The inner products of some `models` [e] by peer, over their first `trainable` values."""

    def __init__(self, models: Mapping[int, Sliced], me: int, trainable: int | None) -> None:
        """Differences are taken from the model of the peer `me`, which keeps them exact."""
        self._me = me
        self._places = {j: place for place, j in enumerate(models)}
        self._products = np.zeros((len(models), len(models)))
        size = trainable or models[me].size
        dtype: type[np.floating[Any]] = np.float64 if size < MANY else np.float32
        others = [j for j in models if j != me]
        upper = np.zeros((len(others), len(others)))
        for block in blocks(size):
            own = models[me][block]
            values = np.empty((len(others), own.size), dtype)
            for i, j in enumerate(others):
                np.subtract(models[j][block], own, out=values[i], dtype=dtype)
                # Unlike in a matrix product, threads change no bit of this.
                upper[: i + 1, i] += np.einsum("ie,e->i", values[: i + 1], values[i])
        places = [self._places[j] for j in others]
        self._products[np.ix_(places, places)] = upper + np.triu(upper, 1).T

    def cosines(self, peers: Sequence[int]) -> np.typing.NDArray[np.float64]:
        """Return the cosines [m] of m peers' updates with that of `me`, as in PANM's equation 4.

        [choice] An update is taken from the mean of these networks. Nobody needs to send a further
        vector for that, and what all have learned alike drops out.
        """
        centred = self._centred(peers)
        lengths = np.sqrt(centred.diagonal().clip(1e-30))
        return np.asarray(centred[0, 1:] / (lengths[0] * lengths[1:]))

    def is_farthest(self, peers: Sequence[int]) -> bool:
        """Tell whether the model of `me` lies farther from the mean than those of these `peers`."""
        return not self._centred(peers).diagonal().argmax()

    def strays(self) -> dict[int, float]:
        """Return the peers whose models lie far from most others, each with the share of its
        distance that would not be far. Of two models, neither does."""
        squares = self._products.diagonal()
        distances = np.sqrt((squares + squares[:, None] - 2 * self._products).clip(0))
        # The least distance within which a model has half of the others.
        reaches = np.sort(distances)[:, len(distances) // 2]
        limit = STRAY * np.median(reaches)
        far = {j: reaches[place] for j, place in self._places.items() if reaches[place] > limit}
        return {j: float(limit / reach) for j, reach in far.items()}

    def _centred(self, peers: Sequence[int]) -> np.typing.NDArray[np.float64]:
        """Return the products [m + 1, m + 1] of the updates of `me` and of m peers."""
        places = [self._places[j] for j in (self._me, *peers)]
        products = self._products[np.ix_(places, places)]
        means = products.mean(axis=0)
        return np.asarray(products - means - means[:, None] + means.mean())
