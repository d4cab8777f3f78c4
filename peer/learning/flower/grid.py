"""Flower's Grid without a network: a message is answered while it is sent."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterable, Sequence
from types import SimpleNamespace
from typing import Any

from flwr.app import Message, RecordDict

from peer.learning.flower.private_names import node_info, number_message


class LocalGrid:
    """The Grid of some nodes. `deliver` returns the replies to messages that are sent together."""

    run = SimpleNamespace(run_id=1)

    def __init__(
        self, node_ids: Sequence[int], deliver: Callable[[list[Message]], list[Message]]
    ) -> None:
        self._node_ids = node_ids
        self._deliver = deliver
        self._numbers = itertools.count(1)
        self._replies: dict[str, Message] = {}
        self._in_turn = threading.Lock()  # for an app with threads of its own

    def get_node_ids(self) -> list[int]:
        """Return the ids of all nodes."""
        return [*self._node_ids]

    def get_nodes(self) -> list[Any]:
        """Return what Flower knows of all nodes."""
        return [node_info(node) for node in self.get_node_ids()]

    def create_message(
        self,
        content: RecordDict,
        message_type: str,
        dst_node_id: int,
        group_id: str = "",
        ttl: float | None = None,
    ) -> Message:
        """Return a message, for apps from before `Message` had a constructor for that."""
        return Message(content, dst_node_id, message_type, ttl=ttl, group_id=group_id)

    def push_messages(self, messages: Iterable[Message]) -> list[str]:
        """Have messages answered, and return the ids by which to pull the replies."""
        listed = [*messages]
        with self._in_turn:
            ids = [str(next(self._numbers)) for _ in listed]
            for message, own in zip(listed, ids, strict=True):
                number_message(message, own)
            self._replies.update(zip(ids, self._deliver(listed), strict=True))
        return ids

    def pull_messages(self, message_ids: Iterable[str]) -> list[Message]:
        """Return the replies that have not been pulled yet."""
        return [self._replies.pop(own) for own in message_ids if own in self._replies]

    def send_and_receive(self, messages: Iterable[Message], **_: Any) -> list[Message]:
        """Return the replies in the order of the messages. No timeout applies."""
        return self.pull_messages(self.push_messages(messages))
