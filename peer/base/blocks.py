"""Large vectors are worked on by blocks, which stay in the cache and need no copy of the whole."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Protocol

import numpy as np
import numpy.typing as npt

from peer.base.files.shelf import unload_pages

BLOCK: Final = 1 << 16
"""Values of a block. The records of `peer.network.wire.changes` have so many, so it is a format."""
MANY: Final = 1 << 19
"""[choice] From so many values on, products are taken in float32, and only the sums of whole blocks
in float64. That is several times faster."""
_RESIDENT: Final = 32 * BLOCK
"""[choice] Values of a vector on the shelf that are in memory at a time."""


class Sliced(Protocol):
    """A vector [size], or what makes slices of one when they are asked for."""

    @property
    def size(self) -> int: ...

    def __getitem__(self, part: slice, /) -> npt.NDArray[np.float32]: ...


def blocks(size: int) -> Iterator[slice]:
    """Yield the slices that make up so many values. What was read of the shelf leaves the memory
    on the way."""
    for start in range(0, size, BLOCK):
        yield slice(start, min(start + BLOCK, size))
        if (start + BLOCK) % _RESIDENT == 0:
            unload_pages()
