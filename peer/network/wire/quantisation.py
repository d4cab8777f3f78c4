"""Models in a few bits a value: stochastic rounding of h = w - w_0, then entropy coding.

The sender rounds every trained value to w_0 + q delta with an integer q. It rounds up or down at
random, so that the mean error is 0. No value moves by more than delta. This is the quantiser of D.
Alistarh, D. Grubic, J. Li, R. Tomioka, M. Vojnovic, "QSGD", NeurIPS 2017.

[choice] delta follows the sender's update of the round, not the model: the error shrinks as
training converges. The receiver needs w_0 and nothing else, so strangers and late peers can decode,
too. A sender that lies about delta only sends another model, which is checked like every model.

The bytes are delta (float32), the values that are not trained (float32), and one Zstandard frame
with the low bytes of all q, then their high bytes. A model that cannot be shortened in this way is
sent in float32; its length of 4 e bytes tells this. `peer.network.wire.changes` has a shorter form
of the same model, for a receiver that has an earlier one.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt
import xxhash
import zstandard

from peer.base.blocks import BLOCK, blocks
from peer.errors import ProtocolError
from peer.network.wire.vectors import Vector, check_values, decode_vector

if TYPE_CHECKING:
    from peer.network.wire.fields import Buffer

COARSEST = 0.25
"""[choice] delta is at most this share of the root mean square of h. In the first rounds the update
is all of h, and peers are matched by it."""
COARSEST_WITH_FEEDBACK = 0.5
"""[choice] The same where the error is fed back."""
FINE = 1 / 64
"""[choice] Steps of this share of it make a whole model about a byte a value."""
FEW_WEIGHTS = 1024
"""[choice] Below so many, a change is hardly longer than its headers, and the errors of rounding do
not average out in a network's answers."""
_LARGEST = 32_000
"""The largest q; two signed bytes hold it."""
CODER = zstandard.ZstdCompressionParameters.from_level(1, min_match=7, hash_log=6)
"""Little search for repetitions: the gain comes from the Huffman code."""

Steps = npt.NDArray[np.signedinteger[Any]]
"""The q of up to `BLOCK` values, in one or two bytes each."""


@dataclass(frozen=True, eq=False)
class Rounded:
    """A model as its integers, which take a quarter of its memory. A slice of it is a vector.

    Its trained values are `initial` [trainable] + `delta` q, with the q by blocks in `steps`. The
    `untrained` ones follow.
    """

    initial: Vector
    delta: np.float32
    steps: Sequence[Steps]
    untrained: Vector

    @property
    def size(self) -> int:
        """e, the number of its values."""
        return self.initial.size + self.untrained.size

    @property
    def shape(self) -> tuple[int]:
        """That of its vector."""
        return (self.size,)

    @property
    def nbytes(self) -> int:
        """The memory that it takes beside w_0."""
        return sum(q.nbytes for q in self.steps) + self.untrained.nbytes

    def __getitem__(self, part: slice) -> Vector:
        start, stop, _ = part.indices(self.size)
        trainable = self.initial.size
        values = np.empty(max(0, stop - start), np.float32)
        origin, end = start - start % BLOCK, min(stop, trainable)
        with np.errstate(all="ignore"):
            for block in blocks(end - origin):
                first = origin + block.start
                low, high = max(start, first), min(end, first + BLOCK)
                out = values[low - start : high - start]
                out[:] = self.steps[first // BLOCK][low - first : high - first]
                out *= self.delta
                out += self.initial[low:high]
        if stop > trainable:
            low = max(start, trainable)
            values[low - start :] = self.untrained[low - trainable : stop - trainable]
        return values

    def vector(self, out: Vector | None = None) -> Vector:
        """Return its vector [e], in the memory of `out` [e] if that is given."""
        if out is None:
            return self[:]
        for block in blocks(self.size):
            out[block] = self[block]
        return out

    @cached_property
    def digest(self) -> str:
        """32 hex digits by which two peers tell that they have the same integers."""
        digest = xxhash.xxh3_128(self.plain)
        for q in self.steps:
            digest.update(q.astype("<i2").data)
        return digest.hexdigest()

    @property
    def plain(self) -> bytes:
        """The bytes of delta and of the untrained values."""
        return np.append(self.delta, self.untrained).astype("<f4").tobytes()

    def encoded(self) -> memoryview:
        """Return the bytes that anybody with w_0 can decode."""
        low, high = halves = np.empty((2, self.initial.size), np.int8)
        for block, q in zip(blocks(self.initial.size), self.steps, strict=True):
            low[block] = q
            high[block] = 0 if q.itemsize == 1 else (q + 128) >> 8
        coder = zstandard.ZstdCompressor(compression_params=CODER)
        return memoryview(self.plain + coder.compress(halves.ravel().data))


Values = Vector | Rounded
"""A model [e] of which only slices are read."""


def vector_of(model: Values) -> Vector:
    """Return a model as a vector [e]."""
    return model[:] if isinstance(model, Rounded) else model


def narrowed(q: Steps) -> Steps:
    """Return the same integers in one byte each, if they fit."""
    return q.astype(np.int8) if q.min() >= -128 and q.max() < 128 else q


def joined(halves: Steps, count: int) -> Steps:
    """Return so many integers of their low bytes, which their high ones may follow."""
    low, high = halves[:count], halves[count:]
    if not high.size:
        return low
    return high.astype(np.int16) * np.int16(256) + low if high.any() else low.copy()


def step_size(
    model: Vector,
    before: Vector,
    initial: Vector,
    factor: float,
    coarsest: float = COARSEST,
    *,
    last_sent: Callable[[], Values] | None = None,
) -> np.float32:
    """Return delta for w^{t-1/2} and w^{t-1}, both [e], and w_0 [trainable].

    It is `factor` times the root mean square of the update, and at most `coarsest` times that of h.

    A rate that falls to 0 makes the update vanish, but not what averaging has changed since the
    model [e] that was `last_sent`. So steps that are finer than `FINE` follow that change, which
    then takes about two bits a value.
    """
    trainable = initial.size

    def squares_from(origin: Values) -> float:
        differences = (model[block] - origin[block] for block in blocks(trainable))
        return sum(float(np.square(difference).sum()) for difference in differences)

    with np.errstate(all="ignore"):
        h = squares_from(initial)
        squared = min(factor**2 * squares_from(before), coarsest**2 * h)
        if last_sent is not None and squared < FINE**2 * h:
            farthest = max(np.abs(model[part] - initial[part]).max() for part in blocks(trainable))
            countable = trainable * (float(farthest) / (_LARGEST - 1)) ** 2
            squared = max(squared, min(squares_from(last_sent()), FINE**2 * h), countable)
        return np.float32(math.sqrt(squared / trainable))


def rounded(
    model: Vector, initial: Vector, delta: np.float32, rng: np.random.Generator | None
) -> Rounded | None:
    """Round a `model` [e] to steps of `delta` around w_0, `initial` [trainable]: at random by a
    generator, and without one to the nearest.

    Returns None when delta is 0, a value is too far from w_0, or no bytes are saved.
    """
    if not 0 < delta < math.inf:
        return None
    found = []
    for block in blocks(initial.size):
        with np.errstate(all="ignore"):
            steps = (model[block] - initial[block]) / delta
        if not np.abs(steps).max() <= _LARGEST:
            return None
        steps += 0.5 if rng is None else rng.random(steps.size, dtype=np.float32)
        found.append(narrowed(np.floor(steps, out=steps).astype(np.int16)))
    made = Rounded(initial, delta, found, model[initial.size :].copy())
    # Two bytes a value and the frame are always less than four, once there are many values.
    return made if initial.size > BLOCK or len(made.encoded()) < model.nbytes else None


def decoded(chunks: Sequence[Buffer], initial: Vector, size: int, norm_limit: float) -> Values:
    """Return the model [size] of the bytes of `Rounded.encoded` around w_0, `initial` [trainable],
    or of those of a vector in float32.

    Raises ProtocolError for any other bytes, for values that are not finite, and for a
    `model_norm` above `norm_limit`. It never unpacks more than the bytes of such a model.
    """
    if sum(memoryview(chunk).nbytes for chunk in chunks) >= 4 * size:
        return decode_vector(chunks, size, "float32", norm_limit, initial.size)
    encoded, trainable = memoryview(b"".join(chunks)), initial.size
    head = 4 * (1 + size - trainable)
    halves = np.frombuffer(unpacked(encoded[head:], 2 * trainable), np.int8).reshape(2, -1)
    plain = np.frombuffer(bytes(encoded[:head]), "<f4")
    steps = [joined(halves[:, own].flatten(), own.stop - own.start) for own in blocks(trainable)]
    model = Rounded(initial, plain[0], steps, plain[1:])
    check_values(model, norm_limit, trainable)
    return model


def unpacked(compressed: Buffer, size: int) -> bytes:
    """Return the content of a frame. Raises ProtocolError unless it has `size` bytes."""
    try:
        if zstandard.frame_content_size(compressed) != size:
            raise ProtocolError("a quantised model has the wrong number of values")
        return zstandard.ZstdDecompressor().decompress(compressed, allow_extra_data=False)
    except zstandard.ZstdError:
        raise ProtocolError("a quantised model is damaged") from None
