"""The safetensors format, written a tensor at a time: no second copy of a large model is made.

Eight bytes of length, a header in JSON that says where each tensor lies, and the values behind it
(https://github.com/huggingface/safetensors#format). `safetensors` itself reads what is written.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from safetensors import safe_open

from peer.system.files import open_to_read

Array = npt.NDArray[Any]

_NAMES = {
    "f8": "F64", "f4": "F32", "f2": "F16", "b1": "BOOL", "i8": "I64", "i4": "I32", "i2": "I16",
    "i1": "I8", "u8": "U64", "u4": "U32", "u2": "U16", "u1": "U8", "c8": "C64",
}  # fmt: skip
"""What the format calls numpy's types."""

_ALIGNED = 8
"""The values begin at a multiple of so many bytes."""


def tensor_file(
    tensors: Mapping[str, Array], metadata: Mapping[str, str] | None = None
) -> Iterator[bytes | memoryview]:
    """Yield the parts of a safetensors file of numeric tensors, one after the other.

    The tensors must not change before the last part is used. Those of wide values come first, so
    that each lies where a reader may take it as it is.
    """
    tensors = dict(sorted(tensors.items(), key=lambda item: -item[1].dtype.itemsize))
    header: dict[str, object] = {} if metadata is None else {"__metadata__": dict(metadata)}
    stop = 0
    for name, tensor in tensors.items():
        start, stop = stop, stop + tensor.nbytes
        header[name] = {
            "dtype": _NAMES[tensor.dtype.str[1:]],
            "shape": [*tensor.shape],
            "data_offsets": [start, stop],
        }
    said = json.dumps(header, ensure_ascii=False, separators=(",", ":")).encode()
    said += b" " * (-len(said) % _ALIGNED)
    yield len(said).to_bytes(8, "little") + said
    for tensor in tensors.values():
        yield raw(tensor)


@cache
def reads_complex() -> bool:
    """Tell whether the installed safetensors knows complex numbers; that came with its 0.7."""
    from safetensors import SafetensorError
    from safetensors.numpy import load

    try:
        load(b"".join(tensor_file({"number": np.zeros(1, np.complex64)})))
    except (SafetensorError, KeyError):
        return False
    return True


def raw(tensor: Array) -> memoryview:
    """Return the bytes of a tensor as the file has them, little-endian: its own, if they are so."""
    little = tensor.dtype.newbyteorder("<")
    return np.ascontiguousarray(tensor, dtype=little).reshape(-1).view(np.uint8).data


@contextmanager
def opened_tensors(path: Path) -> Iterator[Any]:
    """Yield safetensors' reader of numpy arrays, for a file that another process may be replacing.

    Raises OSError and SafetensorError.
    """
    # Only the first waits for a writer, and on Windows it keeps the next one away.
    with open_to_read(path), safe_open(path, framework="numpy") as file:
        yield file
