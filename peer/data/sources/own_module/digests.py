"""Identifies a user's sample or batch by its content."""

from __future__ import annotations

import hashlib
from typing import Any

from peer.data.sources.arrays import as_array
from peer.data.sources.own_module.batches import mapped


def digest_of(sample: Any) -> bytes:
    """Return 8 bytes that identify the content of a sample, whatever it consists of."""
    digest = hashlib.blake2b(digest_size=8)
    seen: set[int] = set()

    def add(value: Any) -> None:
        if hasattr(value, "__array__"):
            digest.update(as_array(value).tobytes())
        elif hasattr(value, "tobytes"):
            digest.update(value.tobytes())
        elif not getattr(value, "__dict__", None):
            digest.update(repr(value).encode(errors="replace"))
        elif id(value) not in seen and not callable(value):
            seen.add(id(value))
            mapped(add, [*vars(value).values()])

    mapped(add, sample)
    return digest.digest()
