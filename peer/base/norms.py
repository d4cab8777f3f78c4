"""The norm of a model that the plan's network.norm_limit bounds."""

from __future__ import annotations

import math
from weakref import WeakKeyDictionary

import numpy as np

from peer.base.blocks import MANY, Sliced, blocks

STATISTICS = 1e9
"""[choice] The values that are not trained may be so many times larger than the weights. A running
variance is the square of its inputs' unit: incomes that vary by 15,000 give it 2e8."""
_KNOWN: WeakKeyDictionary[Sliced, dict[tuple[int, int], float]] = WeakKeyDictionary()
"""The `squares` of models that only make slices. These never change, and are costly to read."""


def model_norm(model: Sliced, trainable: int | None = None) -> float:
    """Return the Euclidean norm of a model [e], in which the values after the first `trainable`
    ones are divided by `STATISTICS`. It is not finite if a value is not."""
    split = model.size if trainable is None else min(trainable, model.size)
    weights, statistics = squares(model, 0, split), squares(model, split, model.size)
    return math.sqrt(weights + statistics / STATISTICS**2)


def squares(model: Sliced, start: int, stop: int) -> float:
    """Return the sum of the squares of a model's values from `start` until `stop`."""
    known = {} if isinstance(model, np.ndarray) else _KNOWN.setdefault(model, {})
    if (start, stop) not in known:
        known[start, stop] = _squares(model, start, stop)
    return known[start, stop]


@np.errstate(all="ignore")
def _squares(model: Sliced, start: int, stop: int) -> float:
    if stop - start < MANY:
        part = model[start:stop]
        return float(np.einsum("i,i->", part, part, dtype=np.float64))
    total = 0.0
    for block in blocks(stop - start):
        first, last = start + block.start, start + block.stop
        part = model[first:last]
        rough = float(np.einsum("i,i->", part, part))
        total += rough if math.isfinite(rough) else _squares(model, first, last)
    return total
