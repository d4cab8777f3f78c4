"""A rounded model as its change against an earlier one, the *base*, which the receiver has.

The base predicts each integer q, and only the difference travels. So the receiver gets exactly the
model that a stranger gets by `peer.network.wire.quantisation`, and no error can add up.

The bytes are delta and the untrained values (float32), and then a record for each block: its length
(uint32), its number of digits (uint8), and a Zstandard frame. That has the differences modulo 2^16
in digits from -8 to 7, the lowest digits of all first. A byte holds two digits, because a Huffman
code takes at least one bit for each byte.

Without a base, a record has the low bytes of all q, and then any high ones. That is read faster.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import repeat
from typing import TYPE_CHECKING, Final

import numpy as np
import zstandard

from peer.base.blocks import blocks
from peer.errors import ProtocolError
from peer.network.wire.quantisation import CODER, Rounded, Steps, joined, narrowed, unpacked
from peer.network.wire.vectors import Vector

if TYPE_CHECKING:
    from peer.network.wire.fields import Buffer

_RECORD: Final = struct.Struct("<IB")
_MOST_DIGITS: Final = 4
_WHOLE: Final = np.float32(3 << 22)
"""A sum with this is rounded to a whole number, which the low bits of the float32 then hold."""
_OWN_CODE: Final = 1024
"""Bytes from which a Huffman code saves more than its table takes."""


@dataclass(frozen=True)
class Packed:
    """A rounded model while it is idle: its `content` without a base, and its `digest`."""

    content: bytes
    digest: str

    @classmethod
    def of(cls, model: Rounded) -> Packed:
        """Return a model in about a tenth of the bytes of its vector."""
        return cls(change_of(model, None), model.digest)

    @property
    def nbytes(self) -> int:
        """The memory that it takes."""
        return len(self.content)

    def opened(self, initial: Vector, size: int) -> Rounded:
        """Return the model of `size` values around w_0, `initial` [trainable]. Raises
        ProtocolError if it is another."""
        return changed(self.content, None, initial, size)


def change_of(model: Rounded, base: Rounded | None) -> bytes:
    """Return the bytes of a model for a receiver that has the `base`."""
    coder = zstandard.ZstdCompressor(compression_params=CODER)
    parts = [model.plain]
    for q, predicted in zip(model.steps, _predictions(base, model.delta), strict=False):
        digits = _bytes(q) if predicted is None else _digits(q - predicted)
        frame = _frame(coder, digits)
        parts += [_RECORD.pack(len(frame), len(digits)), frame]
    return b"".join(parts)


def changed(content: Buffer, base: Rounded | None, initial: Vector, size: int) -> Rounded:
    """Return the model of `size` values that `change_of` has encoded against a `base`, around w_0,
    `initial` [trainable]. Its values are not checked. Raises ProtocolError for other bytes."""
    content = memoryview(content)
    at = 4 * (1 + size - initial.size)
    if len(content) < at:
        raise ProtocolError("the change of a model is cut short")
    plain = np.frombuffer(bytes(content[:at]), "<f4")
    steps = []
    for block, predicted in zip(blocks(initial.size), _predictions(base, plain[0]), strict=False):
        if len(content) < at + _RECORD.size:
            raise ProtocolError("the change of a model is cut short")
        length, count = _RECORD.unpack_from(content, at)
        if not 1 <= count <= (2 if predicted is None else _MOST_DIGITS):
            raise ProtocolError(f"a change of {count} digits")
        at += _RECORD.size + length
        frame, values = content[at - length : at], block.stop - block.start
        if predicted is None:
            steps.append(joined(np.frombuffer(unpacked(frame, count * values), np.int8), values))
        else:
            digits = unpacked(frame, count * ((values + 1) // 2))
            steps.append(narrowed(predicted + _numbers(digits, count)[:values]))
    if at != len(content):
        raise ProtocolError("the change of a model has another length")
    return Rounded(initial, plain[0], steps, plain[1:])


def _frame(coder: zstandard.ZstdCompressor, digits: list[bytes]) -> bytes:
    """Return one frame in which each place has a Huffman code of its own: the lowest digits are
    nearly noise, and the highest nearly all the same."""
    if len(digits[0]) < _OWN_CODE:
        return coder.compress(b"".join(digits))
    stream = coder.compressobj(size=sum(map(len, digits)))
    parts = []
    for place in digits:
        parts += [stream.compress(place), stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)]
    return b"".join([*parts, stream.flush()])


def _predictions(base: Rounded | None, delta: np.float32) -> Iterator[Steps | None]:
    """Yield the base by blocks in steps of `delta`. IEEE 754 gives every machine the same bits."""
    if base is None:
        yield from repeat(None)
        return
    with np.errstate(all="ignore"):
        ratio = np.nan_to_num(base.delta / delta).clip(0, 2**15).astype(np.float32)
    for q in base.steps:
        scaled = q.astype(np.float32)
        scaled *= ratio
        scaled += _WHOLE
        yield scaled.view(np.int32).astype(np.int16)


def _bytes(q: Steps) -> list[bytes]:
    """Return the low bytes of numbers [m], and their high ones if they have any."""
    if q.itemsize == 1:
        return [q.tobytes()]
    return [q.astype(np.int8).tobytes(), ((q + 128) >> 8).astype(np.int8).tobytes()]


def _digits(numbers: Steps) -> list[bytes]:
    """Return the digits of numbers [m] by rising place, each as (m + 1) // 2 bytes."""
    rest = np.append(numbers, np.int16(0)) if len(numbers) % 2 else numbers
    found: list[bytes] = []
    while not found or (len(found) < _MOST_DIGITS and rest.any()):
        rest = rest + np.int16(8)
        first, second = rest.astype(np.uint8).reshape(2, -1)
        found.append(((first & 15) | (second * np.uint8(16))).tobytes())
        rest >>= 4
    return found


def _numbers(digits: bytes, count: int) -> Steps:
    """Return the numbers, and a last 0 if they were odd, of so many places of `_digits`."""
    places = np.frombuffer(digits, np.uint8).reshape(count, -1)
    unsigned = np.concatenate([places & 15, places // 16], axis=1).astype(np.uint16)
    numbers = unsigned[-1]
    for lower in unsigned[-2::-1]:
        numbers *= 16
        numbers += lower
    numbers -= 0x8888 % 16**count  # each digit was raised by 8
    return np.asarray(numbers.view(np.int16))
