"""Cosines and distances of many pairs of models at once."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import torch

from simulations.engine.job import Pairs
from simulations.engine.matrices.matrices import Matrices

_COMPARED = 4096
"""Columns of a block of a Gram matrix."""
_GRAM = 2000
"""Peers up to which exact cosines come from Gram matrices, whose size and time are of n^2."""
_GATHERED = 1024
"""Pairs whose vectors are gathered at a time, for more peers."""


class Distances(Matrices):
    """Compares all peers' models in the columns of one worker."""

    def cosines(self, pairs: Pairs) -> npt.NDArray[np.float64]:
        """Return, of the worker's columns, what exact cosines of the pairs are made of.

        [2 (of g, of h), 3, pairs]: own_i . arrived_j, own_i . own_i, arrived_j . arrived_j, where
        what arrives has the wire's precision. Up to `_GRAM` peers all pairs come from Gram matrices
        of column blocks, which at the usual l cost less than gathering the vectors of the pairs.
        """
        n, start, stop = len(self._models), *self._job.columns
        stop = min(stop, self._job.manifest.trainable)
        i, j = (torch.from_numpy(side) for side in pairs)
        gram = n <= _GRAM
        dots = torch.zeros(2, *((n, n) if gram else (len(i),)), dtype=torch.float64)
        squares = torch.zeros(2, 2, n, dtype=torch.float64)
        for first in range(start, stop, _COMPARED):
            block = slice(first, min(first + _COMPARED, stop))
            w, before, initial = (
                matrix[:, block] for matrix in (self._trained, self._models, self._initial)
            )
            own = (w - before, w - initial)
            arrived = (self._wire(own[0]), self._wire(w) - initial)
            for place in range(2):
                if gram:
                    dots[place] += (own[place] @ arrived[place].T).cpu()
                else:
                    for begin in range(0, len(i), _GATHERED):
                        part = slice(begin, begin + _GATHERED)
                        products = own[place][i[part]] * arrived[place][j[part]]
                        dots[place, part] += products.sum(dim=1, dtype=torch.float64).cpu()
                for side, vectors in enumerate((own[place], arrived[place])):
                    squares[place, side] += vectors.double().square().sum(dim=1).cpu()
        compared = dots[:, i, j] if gram else dots
        return torch.stack([compared, squares[:, 0, i], squares[:, 1, j]], dim=1).numpy()

    def squared_distances(self, pairs: Pairs) -> npt.NDArray[np.float64]:
        """Return, of the worker's columns, what ||w_j - w_i||^2 of the pairs is made of: [pairs],
        w_j as it arrives. Pairs (i, i) are of w_i^{t-1/2} and w_i^{t-1}: one's own update."""
        start, stop = self._job.columns
        found = torch.zeros(len(pairs.i), dtype=torch.float64)
        for place, (i, j) in enumerate(zip(pairs.i.tolist(), pairs.j.tolist(), strict=True)):
            own = self._trained[i, start:stop].double()
            other = (
                self._models[i, start:stop] if i == j else self._wire(self._trained[j, start:stop])
            )
            found[place] = (other.double() - own).square().sum()
        return found.numpy()
