"""The Grid of an app's own run, which ends a ServerApp that would wait for ever."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Sequence

from flwr.app import Message

from peer.errors import UserError
from peer.learning.flower.grid import LocalGrid
from peer.wording import flag

MOST_WAITS = 8
"""[choice] So often may a ServerApp pause and count the nodes again, without sending anything."""
PAUSE_SECONDS = 0.05


def too_few_nodes(n: int) -> UserError:
    """Return the error of a ServerApp that would wait for ever."""
    return UserError(
        f"the app's ServerApp waits for more nodes than the {n} peers", "raise " + flag("peers")
    )


class FixedGrid(LocalGrid):
    """A `LocalGrid` to which no further node will come."""

    def __init__(
        self, node_ids: Sequence[int], deliver: Callable[[list[Message]], list[Message]]
    ) -> None:
        super().__init__(node_ids, deliver)
        self._server_thread = threading.get_ident()
        self._counted_at = time.monotonic()
        self._waits = 0

    def get_node_ids(self) -> list[int]:
        """Return the ids of all nodes. Raises UserError if the ServerApp keeps waiting for more."""
        if threading.get_ident() == self._server_thread:
            before, self._counted_at = self._counted_at, time.monotonic()
            self._waits += self._counted_at - before > PAUSE_SECONDS
            if self._waits > MOST_WAITS:
                raise too_few_nodes(len(self._node_ids))
        return super().get_node_ids()

    def push_messages(self, messages: Iterable[Message]) -> list[str]:
        """See `LocalGrid`."""
        self._waits = 0
        return super().push_messages(messages)
