"""One node's ClientApp with its context, as Flower's SuperNode would call it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from flwr.app import Context, Message, RecordDict
from flwr.clientapp import ClientApp

from peer.base.flower_app import Config
from peer.base.names import printable
from peer.compute.global_generators import Generators, seeded
from peer.errors import UserError
from peer.learning.flower.instructions import FIRST_NODE
from peer.learning.flower.private_names import NOT_IMPLEMENTED, NOT_REGISTERED, bytes_of, records_of
from peer.learning.flower.replies import refusal_in
from peer.learning.flower.running import app_errors

Answer = tuple[RecordDict, bytes]
"""The content of a reply, and `context.state` after it."""


class NotImplementedByAppError(UserError):
    """The ClientApp has no function for a kind of message."""


@dataclass(frozen=True)
class Node:
    """Peer `index` as a node of Flower. It keeps no state, so callers decide what counts."""

    index: int
    run_config: Config
    node_config: Config

    def answer(self, app: ClientApp, message: Message, state: bytes, t: int) -> Answer:
        """Return what a ClientApp makes of a message of round t. Raises UserError.

        A state is Flower's protobuf, and empty at first.
        """
        node_id, records = FIRST_NODE + self.index, records_of(state)
        context = Context(1, node_id, dict(self.node_config), records, dict(self.run_config))
        kind = message.metadata.message_type
        what = f"the app cannot {kind} at peer {self.index} in round {t}"
        missing = NotImplementedByAppError(f"the app's ClientApp has no {kind}", "add one")
        with app_errors(what):
            try:
                reply = app(message, context)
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


class Call(NamedTuple):
    """The arguments of `Node.answer`, and those of `seeded`."""

    node: Node
    message: Message
    state: bytes
    t: int
    seed: int | None
    generators: Generators

    def answered_by(self, app: ClientApp) -> Answer:
        """Return what a ClientApp makes of it. Raises UserError."""
        with seeded(self.seed, self.generators):
            return self.node.answer(app, self.message, self.state, self.t)


def holds_arrays(state: bytes) -> bool:
    """Tell whether a stored `context.state` has arrays, such as personal layers."""
    return bool(records_of(state).array_records)
