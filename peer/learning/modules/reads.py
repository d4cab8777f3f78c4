"""Notes which of a module's attributes and buffers some code reads."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import nn

_WATCHING = threading.RLock()
"""A watch stands on a class, which the sites of one process share."""


class _Watch:
    """Takes the place of an attribute in a class, and adds its `paths` to `read` on each use."""

    def __init__(self, key: str, paths: list[str], read: set[str]) -> None:
        self._key, self._paths, self._read = key, paths, read
        self._thread = threading.get_ident()

    def __get__(self, layer: Any, _kind: type | None = None) -> Any:
        if layer is not None and threading.get_ident() == self._thread:
            self._read.update(self._paths)
        if layer is None or self._key not in vars(layer):
            raise AttributeError(self._key)  # torch then looks among the buffers
        return vars(layer)[self._key]

    def __set__(self, layer: Any, value: Any) -> None:
        vars(layer)[self._key] = value

    def __delete__(self, layer: Any) -> None:
        if vars(layer).pop(self._key, self) is self:
            raise AttributeError(self._key)


@contextmanager
def noting_reads(module: nn.Module, paths: Collection[str]) -> Iterator[set[str]]:
    """Yield a set that gets those of the `paths`, such as head.prototypes, which the block reads.

    The fields of an object are read with it, and so is whatever cannot be watched.
    """
    layers = dict(module.named_modules(remove_duplicate=False))
    read: set[str] = set()
    places: dict[tuple[type, str], list[str]] = defaultdict(list)
    for path in paths:
        prefix, _, key = path.rpartition(".")
        while prefix not in layers:
            prefix, _, key = prefix.rpartition(".")
        places[type(layers[prefix]), key].append(path)
    with ExitStack() as watches:
        if places:
            watches.enter_context(_WATCHING)
        for (kind, key), own in places.items():
            if hasattr(kind, key) or issubclass(kind, torch.jit.ScriptModule):
                read.update(own)
                continue
            setattr(kind, key, _Watch(key, own, read))
            watches.callback(delattr, kind, key)
        yield read
