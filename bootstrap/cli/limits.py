"""A node's restart forgets no limit: which options of the command its state keeps."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Self

from peer.storage.limits import Limits

RELAY_LIMIT: Final = 100.0
"""Megabytes per second that a node relays at most, by default."""
RECLAIM_AFTER: Final = 60.0
"""Seconds for which an absent peer keeps its place, by default."""


class NodeLimits(Limits):
    """The options that protect or limit a node, and that no other file of its state keeps."""

    relay_limit: float | None = None
    reclaim_after: float | None = None
    federation: Path | None = None
    key: Path | None = None
    web_token_file: Path | None = None

    @classmethod
    def for_start(cls, state: Path | None, given: Mapping[str, Any]) -> Self:
        """Return the limits of a `state` as `replaced` by the `given` ones, and log which of the
        options that are given as None it has taken. It writes nothing. Raises StateError."""
        limits = (cls() if state is None else cls.stored(state)).replaced(given)
        if given.get("federation") and limits.federation is None:  # its key goes with it
            limits = limits.model_copy(update={"key": None})
        limits.tell_of([name for name, value in given.items() if value is None])
        return limits
