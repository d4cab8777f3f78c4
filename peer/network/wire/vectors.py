"""Flat vectors as raw little-endian bytes: what travels in a message's chunks.

Bytes from outside are checked in this order: exact total length, then finite values, then the
Euclidean norm. Nothing larger than the expected vector is ever allocated for them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

import numpy as np
import numpy.typing as npt

from peer.base.blocks import BLOCK, Sliced
from peer.base.norms import model_norm
from peer.errors import ProtocolError

if TYPE_CHECKING:
    from peer.network.wire.fields import Buffer

Precision = Literal["float32", "float16", "bfloat16"]
Vector = npt.NDArray[np.float32]
Item = TypeVar("Item")

WIDTH: Final[dict[str, int]] = {"float32": 4, "float16": 2, "bfloat16": 2}
"""Bytes of a value on the wire."""

INLINE = 1 << 18
"""Values up to which a vector is decoded at once: a thread would cost more."""
ROUGH = 1 << 22
"""Values up to which a sum of squares in float32 is wrong by a quarter at most."""
LARGEST_FLOAT16 = np.float16(65504)
LARGEST_BFLOAT16 = np.uint16(0x7F7F)


def encode_vector(vector: Vector, precision: Precision) -> memoryview:
    """Return the bytes of a float32 vector [e], e >= 1, rounded to the nearest even.

    float32 is not copied: the vector must not change while the view is in use. A finite value that
    the narrower format cannot hold becomes its largest of that sign; NaN and infinities stay what
    they are, for the receiver to refuse.
    """
    vector = np.ascontiguousarray(vector, dtype="<f4")
    match precision:
        case "float32":
            encoded: npt.NDArray[np.generic] = vector
        case "float16":
            encoded = _by_blocks(vector, _to_float16, np.empty(vector.size, "<f2"))
        case "bfloat16":
            encoded = _by_blocks(vector, _to_bfloat16, np.empty(vector.size, "<u2"))
    return encoded.view(np.uint8).data.toreadonly()


def decode_vector(
    buffers: Sequence[Buffer],
    size: int,
    precision: Precision,
    norm_limit: float,
    trainable: int | None = None,
) -> Vector:
    """Return the float32 vector [size] that the chunks hold, one after the other.

    Raises ProtocolError when their total length is not exactly that of `size` values, a chunk
    splits a value, a value is NaN or infinite, or the norm exceeds `norm_limit`: see `is_sound`.
    """
    return take_vector(list(buffers), size, precision, norm_limit, trainable)


def take_vector(
    buffers: list[Buffer],
    size: int,
    precision: Precision,
    norm_limit: float,
    trainable: int | None = None,
) -> Vector:
    """Return what `decode_vector` does, and empty the list: each chunk's memory can go as soon as
    it is copied, so that chunks and vector are not there in full both. Raises as it does."""
    width = WIDTH[precision]
    lengths = [memoryview(buffer).nbytes for buffer in buffers]
    if sum(lengths) != size * width:
        raise ProtocolError(f"a vector of {sum(lengths)} bytes, not {size * width}")
    if any(length % width for length in lengths):
        raise ProtocolError("a chunk splits a value")
    vector = np.empty(size, np.float32)
    filled = 0
    buffers.reverse()
    while buffers:
        view = memoryview(buffers.pop()).cast("B")
        part = vector[filled : filled + len(view) // width]
        widen(view, precision, out=part)
        filled += len(part)
    check_values(vector, norm_limit, trainable)
    return vector


async def receive_vector(
    chunks: Sequence[Buffer],
    size: int,
    precision: Precision,
    norm_limit: float,
    trainable: int | None = None,
) -> Vector:
    """Return what `take_vector` does of a reply's chunks; a large vector does not hold the event
    loop up. Raises ProtocolError."""
    taken = list(chunks)
    if isinstance(chunks, list):
        chunks.clear()
    return await computed(size, partial(take_vector, taken, size, precision, norm_limit, trainable))


async def computed(size: int, work: Callable[[], Item]) -> Item:
    """Return the result of `work` on `size` values, from a thread if they are many."""
    return work() if size <= INLINE else await asyncio.to_thread(work)


def is_sound(vector: Vector, norm_limit: float, trainable: int | None = None) -> bool:
    """Tell whether a receiver would take a vector: its values are finite, and its `model_norm` is
    at most `norm_limit`. Its first `trainable` values are weights; if not given, all are."""
    return _is_far_below(vector, norm_limit) or model_norm(vector, trainable) <= norm_limit


def _by_blocks(
    vector: Vector, narrow: Callable[[Vector], npt.NDArray[Any]], out: npt.NDArray[Any]
) -> npt.NDArray[Any]:
    """Fill `out` [e] with what `narrow` makes of the vector [e], without large temporary arrays."""
    for start in range(0, vector.size, BLOCK):
        out[start : start + BLOCK] = narrow(vector[start : start + BLOCK])
    return out


def _to_float16(vector: Vector) -> npt.NDArray[np.float16]:
    with np.errstate(over="ignore"):
        half = vector.astype("<f2")
    overflow = np.isinf(half) & np.isfinite(vector)
    half[overflow] = np.copysign(LARGEST_FLOAT16, vector[overflow])
    return half


def _to_bfloat16(vector: Vector) -> npt.NDArray[np.uint16]:
    """Keep the upper half of each float32, after adding what rounds it to the nearest even."""
    bits = vector.view(np.uint32)
    upper = (bits >> 16).astype(np.uint16)
    with np.errstate(over="ignore"):
        rounded = ((bits + (0x7FFF + (upper & 1).astype(np.uint32))) >> 16).astype("<u2")
    overflow = np.isfinite(vector) & ((rounded & 0x7FFF) > LARGEST_BFLOAT16)
    rounded[overflow] = (upper[overflow] & 0x8000) | LARGEST_BFLOAT16
    # Rounding carries a NaN of many set bits into the sign; a quiet NaN keeps it one.
    nan = np.isnan(vector)
    rounded[nan] = upper[nan] | 0x0040
    return rounded


def widen(view: memoryview, precision: Precision, *, out: Vector) -> None:
    """Decode `view`, as `encode_vector` makes it, into `out`; nothing is checked."""
    match precision:
        case "float32":
            out[:] = np.frombuffer(view, "<f4")
        case "float16":
            out[:] = np.frombuffer(view, "<f2")
        case "bfloat16":
            np.left_shift(np.frombuffer(view, "<u2"), 16, out=out.view(np.uint32), dtype=np.uint32)


def _is_far_below(vector: Vector, norm_limit: float) -> bool:
    """Tell whether the norm is so far below the limit that float32's rounding cannot matter."""
    with np.errstate(all="ignore"):
        return len(vector) <= ROUGH and float(np.dot(vector, vector)) + 1 < norm_limit**2 / 2


def check_values(vector: Sliced, norm_limit: float, trainable: int | None = None) -> None:
    """Raise ProtocolError unless a received vector [e] `is_sound`."""
    if isinstance(vector, np.ndarray) and _is_far_below(vector, norm_limit):
        return
    norm = model_norm(vector, trainable)
    # One pass for both: a NaN or an infinity anywhere makes the sum neither finite nor small.
    if not np.isfinite(norm):
        raise ProtocolError("a vector with values that are not finite")
    if norm > norm_limit:
        raise ProtocolError(f"a vector of norm {norm:.3g}, above {norm_limit:.3g}")
