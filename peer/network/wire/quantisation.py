"""Models in a few bits a value: stochastic rounding of h = w - w_0, then entropy coding.

The sender rounds every trained value to w_0 + q delta with an integer q. It rounds up or down at
random, so that the mean error is 0. No value moves by more than delta. This is the quantiser of D.
Alistarh, D. Grubic, J. Li, R. Tomioka, M. Vojnovic, "QSGD", NeurIPS 2017.

[choice] delta follows the sender's update of the round, not the model: the error shrinks as
training converges. The receiver needs w_0 and nothing else, so strangers and late peers can decode,
too. A sender that lies about delta only sends another model, which is checked like every model.

The bytes are delta (float32), the values that are not trained (float32), and one Zstandard frame
with the low bytes of all q, then their high bytes. A model that cannot be shortened in this way is
sent in float32; its length of 4 e bytes tells this.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import zstandard

from peer.errors import ProtocolError
from peer.network.wire.vectors import BLOCK, Vector, check_values, decode_vector, encode_vector

if TYPE_CHECKING:
    from peer.network.wire.fields import Buffer

COARSEST = 0.25
"""[choice] delta is at most this share of the root mean square of h. In the first rounds the update
is all of h, and peers are matched by it."""
_LARGEST = 32_000
"""The largest q; two signed bytes hold it."""
_CODER = zstandard.ZstdCompressionParameters.from_level(1, min_match=7, hash_log=6)
"""Little search for repetitions: the gain comes from the Huffman code."""


class Quantised(NamedTuple):
    """A model [e] as every receiver decodes it, and its bytes."""

    model: Vector
    encoded: memoryview


def step_size(model: Vector, before: Vector, initial: Vector, factor: float) -> np.float32:
    """Return delta for w^{t-1/2} and w^{t-1}, both [e], and w_0 [trainable].

    It is `factor` times the root mean square of the update, within the bound `COARSEST`.
    """
    trainable = initial.size
    with np.errstate(all="ignore"):
        g, h = (
            sum(
                float(np.square(model[block] - origin[block]).sum()) for block in _blocks(trainable)
            )
            for origin in (before, initial)
        )
        return np.float32(math.sqrt(min(factor**2 * g, COARSEST**2 * h) / trainable))


def quantise(
    model: Vector, initial: Vector, delta: np.float32, rng: np.random.Generator
) -> Quantised:
    """Round a `model` [e] to steps of `delta` around w_0, `initial` [trainable], and encode it.

    The model stays in float32 when delta is 0, a value is too far from w_0, or nothing is saved.
    """
    unchanged = Quantised(model, encode_vector(model, "float32"))
    if not 0 < delta < math.inf:
        return unchanged
    rounded = model.copy()
    low, high = halves = np.empty((2, initial.size), np.int8)
    for block in _blocks(initial.size):
        with np.errstate(all="ignore"):
            steps = (model[block] - initial[block]) / delta
        if not np.abs(steps).max() <= _LARGEST:
            return unchanged
        steps += rng.random(steps.size, dtype=np.float32)
        q = np.floor(steps, out=steps).astype(np.int16)
        rounded[block] = initial[block] + q * delta
        low[block] = q
        high[block] = (q + 128) >> 8
    plain = np.append(delta, model[initial.size :]).astype("<f4").tobytes()
    coder = zstandard.ZstdCompressor(compression_params=_CODER)
    encoded = memoryview(plain + coder.compress(halves.ravel().data))
    return Quantised(rounded, encoded) if len(encoded) < model.nbytes else unchanged


def dequantise(chunks: Sequence[Buffer], initial: Vector, size: int, norm_limit: float) -> Vector:
    """Return the model [size] that `quantise` has encoded around w_0, `initial` [trainable].

    Raises ProtocolError for any other bytes, for values that are not finite, and for a
    `model_norm` above `norm_limit`. It never unpacks more than the bytes of such a model.
    """
    if sum(memoryview(chunk).nbytes for chunk in chunks) >= 4 * size:
        return decode_vector(chunks, size, "float32", norm_limit, initial.size)
    encoded, trainable = memoryview(b"".join(chunks)), initial.size
    head = 4 * (1 + size - trainable)
    halves = np.frombuffer(_unpacked(encoded[head:], 2 * trainable), np.int8)
    plain = np.frombuffer(encoded[:head], "<f4")
    model = np.empty(size, np.float32)
    model[trainable:] = plain[1:]
    for block in _blocks(trainable):
        low, high = halves.reshape(2, -1)[:, block].astype(np.int16)
        with np.errstate(all="ignore"):
            model[block] = initial[block] + ((high << 8) + low) * plain[0]
    check_values(model, norm_limit, trainable)
    return model


def _unpacked(compressed: memoryview, size: int) -> bytes:
    """Return the content of a frame. Raises ProtocolError unless it has `size` bytes."""
    try:
        if zstandard.frame_content_size(compressed) != size:
            raise ProtocolError("a quantised model has the wrong number of values")
        return zstandard.ZstdDecompressor().decompress(compressed, allow_extra_data=False)
    except zstandard.ZstdError:
        raise ProtocolError("a quantised model is damaged") from None


def _blocks(size: int) -> Iterator[slice]:
    return (slice(start, min(start + BLOCK, size)) for start in range(0, size, BLOCK))
