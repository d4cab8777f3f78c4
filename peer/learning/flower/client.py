"""One node's ClientApp with its context, as Flower's SuperNode would call it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from flwr.app import Context, Message, RecordDict
from flwr.clientapp import ClientApp

from peer.base.flower_app import Config
from peer.base.names import printable
from peer.errors import UserError
from peer.learning.flower.instructions import FIRST_NODE
from peer.learning.flower.private_names import NOT_IMPLEMENTED, NOT_REGISTERED, bytes_of, records_of
from peer.learning.flower.replies import refusal_in
from peer.learning.flower.running import app_errors


class NotImplementedByAppError(UserError):
    """The ClientApp has no function for a kind of message."""


class _NotingConfig(dict[str, Any]):
    """A run config that adds each key which is looked up to the set `read`."""

    def __init__(self, values: Any = (), read: set[str] | None = None) -> None:
        super().__init__(values)
        self.read = set() if read is None else read

    def __getitem__(self, key: str) -> Any:
        self.read.add(key)
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None) -> Any:
        self.read.add(key)
        return super().get(key, default)


@dataclass(frozen=True)
class Node:
    """The ClientApp at peer `index`. It keeps no state, so a caller decides which calls count.

    `read` gathers the keys of the run config that the ClientApp has looked up.
    """

    app: ClientApp
    index: int
    run_config: Config
    node_config: Config
    read: set[str] = field(default_factory=set)

    def answer(self, message: Message, state: bytes) -> tuple[RecordDict, bytes]:
        """Return the content of the reply, and `context.state` after it. Raises UserError.

        A state is Flower's protobuf, and empty at first.
        """
        records = records_of(state)
        node_id = FIRST_NODE + self.index
        run_config = _NotingConfig(self.run_config, self.read)
        context = Context(1, node_id, dict(self.node_config), records, run_config)
        kind = message.metadata.message_type
        what = f"the app cannot {kind} at peer {self.index} in round {message.metadata.group_id}"
        missing = NotImplementedByAppError(f"the app's ClientApp has no {kind}", "add one")
        with app_errors(what):
            try:
                reply = self.app(message, context)
            except ValueError as error:
                if NOT_REGISTERED in str(error):
                    raise missing from None
                raise
            state = bytes_of(context.state)
        if not isinstance(reply, Message):
            raise UserError(f"{what}: it returns {type(reply).__name__}", "return a Message")
        refusal = str(reply.error.reason) if reply.has_error() else refusal_in(reply.content)
        if refusal is None:
            return reply.content, state
        if NOT_IMPLEMENTED in refusal:
            raise missing
        raise UserError(f"{what}: {printable(refusal, 200)}", "that is the app's own answer")


def holds_arrays(state: bytes) -> bool:
    """Tell whether a stored `context.state` has arrays, such as personal layers."""
    return bool(records_of(state).array_records)
