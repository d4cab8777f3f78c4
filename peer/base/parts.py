"""The parts that only some peers need, such as the reader of tables. Each is loaded on first use.

A part implements an interface that stands beside the code which uses it. That code asks for the
part by name, and so does not import its room. `peer.runtime.assembly` has the list of all parts.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

_LOADERS: dict[str, Callable[[], Any]] = {}


def offer(loaders: Mapping[str, Callable[[], Any]]) -> None:
    """Note, for the name of each part, the function that imports and returns it."""
    _LOADERS.update(loaders)


def part(name: str) -> Any:
    """Return the part of a name, and import its room if nobody has yet."""
    return _LOADERS[name]()
