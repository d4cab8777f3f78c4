"""CountSketch: a short linear summary of a long vector that keeps inner products, in expectation.

M. Charikar, K. Chen, M. Farach-Colton, "Finding frequent items in data streams", ICALP 2002. Here
with one row: the estimate of a cosine has a standard error of about 1 / sqrt(buckets) at most.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from peer.base.rng import Purpose, generator

MAX_BUCKETS = 1 << 16
BLOCK = 16_384
"""Values that are added up at a time."""


class CountSketch:
    """The linear map of a federation: value i goes to bucket hash(i) with a random sign.

    Every peer of the same seed and sizes has the same map, so sketches of different peers can be
    compared. It keeps 3 bytes for each of the `size` values.
    """

    def __init__(self, size: int, buckets: int, seed: int) -> None:
        """Draw the hashes and signs. Raises ValueError unless size >= 1, 1 <= buckets <= 65536."""
        if size < 1 or not 1 <= buckets <= MAX_BUCKETS:
            raise ValueError(f"no sketch of {size} values in {buckets} buckets")
        rng = generator(seed, Purpose.SKETCH)
        self.buckets = buckets
        self._hashes = rng.integers(buckets, size=size, dtype=np.uint16)
        self._signs = rng.integers(2, size=size, dtype=np.int8) * np.int8(2) - np.int8(1)

    def apply(
        self, vector: npt.NDArray[np.float32], origin: npt.NDArray[np.float32] | None = None
    ) -> npt.NDArray[np.float32]:
        """Return the sketch [buckets] of `vector` [size], or of its difference from `origin`
        [size]. Raises ValueError on another size."""
        for given in (vector, vector if origin is None else origin):
            if given.shape != self._hashes.shape:
                raise ValueError(f"this sketch is of {self._hashes.size} values, not {given.shape}")
        sums = np.zeros(self.buckets)
        # By blocks: no copy of the vector is made, and other threads get their turns in between.
        for start in range(0, vector.size, BLOCK):
            block = slice(start, start + BLOCK)
            part = vector[block] if origin is None else vector[block] - origin[block]
            signed = np.multiply(part, self._signs[block], dtype=np.float64)
            np.add.at(sums, self._hashes[block], signed)
        return sums.astype(np.float32)

    def roughly(self, vector: npt.NDArray[np.float32]) -> npt.NDArray[np.float32]:
        """Return the sketch [buckets] of `vector` [size] sooner, by sums in float32."""
        sums = np.zeros(self.buckets, np.float32)
        for start in range(0, vector.size, 2 * BLOCK):
            block = slice(start, start + 2 * BLOCK)
            np.add.at(sums, self._hashes[block].astype(np.intp), vector[block] * self._signs[block])
        return sums


def shorten(sketches: npt.NDArray[np.float32]) -> npt.NDArray[np.int8]:
    """Return sketches [..., buckets] in one byte a bucket, [..., 1 + buckets].

    The first byte is the exponent of their common factor, a power of two. The error of a bucket is
    at most 1 / 64 of the largest. Shortening what `expand` returns changes nothing.
    """
    values = np.nan_to_num(sketches, nan=0.0, posinf=0.0, neginf=0.0)
    _, exponent = np.frexp(np.abs(values).max(axis=-1, keepdims=True))
    exponent = (exponent - 7).clip(-100, 100)
    integers = np.rint(np.ldexp(values, -exponent)).clip(-127, 127)
    return np.concatenate([exponent, integers], axis=-1).astype(np.int8)


def expand(short: npt.NDArray[np.int8]) -> npt.NDArray[np.float32]:
    """Return the sketches [..., buckets] of what `shorten` returned; finite for any bytes."""
    values = np.ldexp(short[..., 1:].astype(np.float32), short[..., :1].clip(-100, 100))
    return np.asarray(values)
