"""Remembers what was last computed of a site's networks, so that none is scored twice."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import numpy as np
import xxhash

from peer.data.dataset.dataset import Array
from peer.data.dataset.lazy_rows import unread
from peer.learning.ending.network import Network

Answer = TypeVar("Answer")

_MOST_ANSWERS: Final = 24
_MOST_BYTES: Final = 1 << 23
"""[choice] Together they hold a site's candidates, on its validation and its test samples."""


class RecentAnswers(Generic[Answer]):
    """The last answers of networks to samples. `size_of` gives the bytes of one."""

    def __init__(self, size_of: Callable[[Answer], int]) -> None:
        self._size_of = size_of
        # An entry holds its samples if it knows them by their `id`, which no others then get.
        self._entries: OrderedDict[bytes, tuple[Answer, object]] = OrderedDict()

    def of(self, network: Network, samples: object, compute: Callable[[], Answer]) -> Answer:
        """Return what `compute` does, unless an equal network has answered to the same samples.
        An array is known by its content, and anything else must be the very same object."""
        sha = xxhash.xxh3_128()
        for name, tensor in [("", network.vector), *sorted(network.local.items())]:
            _add(sha, name, tensor)
        if isinstance(samples, np.ndarray) and unread(samples) is None:
            _add(sha, "samples", samples)
            samples = None
        else:
            sha.update(str(id(samples)).encode())
        key = sha.digest()
        if key in self._entries:
            self._entries.move_to_end(key)
            return self._entries[key][0]
        answer = compute()
        self._entries[key] = answer, samples
        while len(self._entries) > _MOST_ANSWERS or self._bytes > _MOST_BYTES:
            self._entries.popitem(last=False)
        return answer

    @property
    def _bytes(self) -> int:
        return sum(self._size_of(answer) for answer, _ in self._entries.values())

    def forget(self) -> None:
        """Drop all answers."""
        self._entries.clear()


def _add(sha: xxhash.xxh3_128, name: str, tensor: Array) -> None:
    sha.update(f"{name} {tensor.dtype} {tensor.shape}".encode())
    sha.update(np.ascontiguousarray(tensor).reshape(-1).view(np.uint8).data)
