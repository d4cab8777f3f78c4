"""Pickles what travels between a program and its own workers, the user's code included.

These bytes only pass through pipes and inherited descriptors. Nothing from a named file or a
network may come here, because loading a pickle runs code.
"""

from __future__ import annotations

import io
import mmap
import sys
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from types import CodeType, ModuleType
from typing import Any

import cloudpickle
import numpy as np

from peer.base.user_code import is_users_module

_TOO_LARGE = "there is no room for a copy of the data in each worker"


def pickled(value: object, imported: Collection[str] = (), most_bytes: int = sys.maxsize) -> bytes:
    """Return the bytes of a value. Raises what pickling raises, and MemoryError over `most_bytes`.

    The user's code is sent as it is now, unless it is installed or the workers have `imported` it.
    A new import would lose what the program has set there, such as `config.WIDTH = 64`.
    """
    settled = {name.partition(".")[0] for name in imported}
    settled |= cloudpickle.list_registry_pickle_by_value()
    file = io.BytesIO()
    with ExitStack() as stack:
        for module in _users_modules():
            if module.__name__ not in settled:
                cloudpickle.register_pickle_by_value(module)
                stack.callback(cloudpickle.unregister_pickle_by_value, module)
        _Pickler(file, most_bytes).dump(value)
    if file.tell() > most_bytes:
        raise MemoryError(_TOO_LARGE)
    return file.getvalue()


def unpickled(content: bytes | mmap.mmap) -> Any:
    """Return the value that `pickled` was given."""
    return cloudpickle.loads(content)


def _users_modules() -> Iterator[ModuleType]:
    """Yield the user's loaded top-level modules and packages, wherever their folder is."""
    for name, module in sys.modules.copy().items():
        is_top_level = type(module) is ModuleType and module.__name__ == name and "." not in name
        if is_top_level and is_users_module(module):
            yield module


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Keeps a pickle from taking far more memory than the data do, and its code's file names."""

    def __init__(self, file: io.BytesIO, most_bytes: int) -> None:
        super().__init__(file)
        self._file = file
        self._most_bytes = most_bytes
        self._storages: dict[tuple[int, object], object] = {}

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            # cloudpickle drops the name of the file, which the message of an error needs.
            _, arguments = self.dispatch_table[CodeType](value)
            return _code_of_file, (arguments, value.co_filename)
        # An array that maps a file may be larger than the memory.
        if isinstance(value, np.ndarray) and self._file.tell() + value.nbytes > self._most_bytes:
            raise MemoryError(_TOO_LARGE)
        torch = sys.modules.get("torch")
        if torch is not None and isinstance(value, torch.TypedStorage):
            # torch would write all of x for each of the rows in `list(zip(x, y))`.
            first = self._storages.setdefault((value._cdata, value.dtype), value)
            if first is not value:
                return _same, (first,)
        return super().reducer_override(value)


def _code_of_file(arguments: tuple[Any, ...], file: str) -> CodeType:
    return CodeType(*arguments).replace(co_filename=file)


def _same(value: object) -> object:
    return value
