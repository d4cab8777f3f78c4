"""The messages of a user's algorithm: arrays by name, as raw little-endian bytes.

They are checked like models: the exact length first, then finite values, then the norm. The norm is
that of each array of floats. Integers have none, since they may be indices or seeds.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final, Literal, get_args

import numpy as np
import numpy.typing as npt
from pydantic import Field

from peer.errors import ProtocolError
from peer.network.wire.fields import MAX_UPDATES, Buffer, Index, Part, Piece, Round, Wanted
from peer.network.wire.messages import Reply, Request

Arrays = dict[str, npt.NDArray[Any]]

NumberType = Literal[
    "bool", "int8", "int16", "int32", "int64", "uint8", "uint16", "uint32", "uint64",
    "float16", "float32", "float64", "complex64", "complex128",
]  # fmt: skip
NUMBER_TYPES: Final = get_args(NumberType)
MOST_ARRAYS: Final = MAX_UPDATES
LONGEST_NAME: Final = 128
MOST_DIMENSIONS: Final = 8
"""These three keep a reply's header within what `decode` takes. A name counts in bytes."""
_BYTES_A_WEIGHT, _SPARE_BYTES = 64, 2**20


class Layout(Part):
    """The name, type and shape of one array."""

    name: Annotated[str, Field(max_length=LONGEST_NAME)]
    type: NumberType
    shape: Annotated[
        tuple[Annotated[int, Field(ge=0, lt=2**32)], ...],
        Field(max_length=MOST_DIMENSIONS, strict=False),
    ]


Layouts = Annotated[tuple[Layout, ...], Field(max_length=MOST_ARRAYS, strict=False)]


class NamedArrays(Reply):
    """Reply to `PullArrays`: the chunks are a `piece` of the bytes of the `arrays`. Without a
    piece, the sender has no message for the one that asked."""

    kind: Literal["arrays"] = "arrays"
    round: Round
    arrays: Layouts = ()
    piece: Piece | None = None


class PullArrays(Request[NamedArrays]):
    """Send the message that your algorithm has for me, the `receiver`, in `round`. Wait up to
    `wait` seconds for it. Only plans with an algorithm have this."""

    kind: Literal["pull-arrays"] = "pull-arrays"
    round: Round
    receiver: Index
    wait: Annotated[float, Field(ge=0, le=60)]
    wanted: Wanted = Wanted()


def most_bytes(weights: int) -> int:
    """Return the size of the largest message for a model of so many trained weights.

    [choice] Eight such vectors of float64, and a mebibyte for what a tiny model sends beside them.
    """
    return _BYTES_A_WEIGHT * weights + _SPARE_BYTES


def size_of(arrays: Mapping[str, npt.NDArray[Any]] | None) -> int:
    """Return the bytes that count for a message."""
    return sum(array.nbytes for array in (arrays or {}).values())


def flaw_of(arrays: Mapping[str, npt.NDArray[Any]], norm_limit: float) -> str | None:
    """Return why a receiver would refuse the values of a message, or None."""
    for name, array in arrays.items():
        if array.dtype.kind not in "fc":
            continue
        if not np.isfinite(array).all():
            return f"{name!r} has values that are not finite"
        with np.errstate(over="ignore"):
            norm = math.sqrt(np.square(np.abs(array), dtype=np.float64).sum())
        if norm > norm_limit:
            return f"{name!r} has a norm above network.norm_limit = {norm_limit:g}"
    return None


def encoded(arrays: Arrays) -> tuple[tuple[Layout, ...], list[memoryview]]:
    """Return the layouts of a message's arrays, and a view of the bytes of each."""
    layouts = tuple(
        Layout.model_validate({"name": name, "type": array.dtype.name, "shape": array.shape})
        for name, array in arrays.items()
    )
    little = (array.astype(array.dtype.newbyteorder("<"), copy=False) for array in arrays.values())
    return layouts, [array.ravel().view(np.uint8).data for array in little]


def length_of(layouts: Sequence[Layout]) -> int:
    """Return the bytes of the arrays that some layouts describe."""
    return sum(math.prod(layout.shape) * np.dtype(layout.type).itemsize for layout in layouts)


def decoded(layouts: Sequence[Layout], chunks: Sequence[Buffer], norm_limit: float) -> Arrays:
    """Return the arrays that a reply holds. Raises ProtocolError."""
    content = b"".join(chunks)
    if len(content) != (expected := length_of(layouts)):
        raise ProtocolError(f"arrays of {len(content)} bytes, not {expected}")
    arrays: Arrays = {}
    offset = 0
    for layout in layouts:
        count, kind = math.prod(layout.shape), np.dtype(layout.type).newbyteorder("<")
        # An empty array could name a shape of which a sum along one axis fills all memory.
        if layout.name in arrays or math.prod(filter(None, layout.shape)) > max(count, 2**24):
            raise ProtocolError("an array that is named twice, or empty and vast")
        values = np.frombuffer(content, kind, count, offset).reshape(layout.shape)
        arrays[layout.name] = values.view(np.uint8) != 0 if layout.type == "bool" else values
        offset += values.nbytes
    if (flaw := flaw_of(arrays, norm_limit)) is not None:
        raise ProtocolError(f"a message whose {flaw}")
    return arrays
