"""Nodes that answer a running ServerApp, as Flower's SuperNodes would."""

from __future__ import annotations

import copy
from collections.abc import Sequence

from flwr.app import Error, Message, RecordDict

from peer.base.rng import Purpose, integer_seed
from peer.compute.global_generators import generator_states, seeded
from peer.errors import UserError
from peer.learning.flower.client import Node, NotImplementedByAppError
from peer.learning.flower.importing import Component
from peer.learning.flower.instructions import FIRST_NODE, TRAIN
from peer.learning.flower.private_names import RAISED_EXCEPTION

GET_PARAMETERS = "get_parameters"


def kind_of(message: Message) -> str:
    """Return a message's type without the name of its action: train for train.finetune."""
    return str(message.metadata.message_type).partition(".")[0]


def index_of(message: Message) -> int:
    """Return the peer that a message is for."""
    return int(message.metadata.dst_node_id) - FIRST_NODE


class Clients:
    """A ClientApp at some `nodes`, under a plan's `seed`. `errors` are those of failed calls.

    If a ServerApp is shown more nodes than these, they take turns to answer.
    """

    def __init__(self, client: Component, nodes: Sequence[Node], seed: int) -> None:
        self._app = client.app
        self._own_generators = client.generators
        self._seed = seed
        self._nodes = nodes
        self._states = [b""] * len(nodes)
        self.errors: list[UserError] = []

    @property
    def node_ids(self) -> Sequence[int]:
        """The ids by which the ServerApp knows the peers."""
        return range(FIRST_NODE, FIRST_NODE + len(self._nodes))

    def answer(self, message: Message, t: int) -> Message:
        """Return the reply to a message of round t; an error reply if the ClientApp fails."""
        kind, index = kind_of(message), index_of(message) % len(self._nodes)
        try:
            if t == 0 and kind == GET_PARAMETERS:
                # Every run begins with what the first node draws from the ServerApp's generators.
                content = self._content(0, message, t)
            else:
                content = self._seeded_content(index, message, t)
        except UserError as error:
            if kind in (TRAIN, GET_PARAMETERS) or not isinstance(error, NotImplementedByAppError):
                self.errors.append(error)
            return Message(Error(RAISED_EXCEPTION, error.message), reply_to=message)
        return Message(content, reply_to=message)

    def _seeded_content(self, index: int, message: Message, t: int) -> RecordDict:
        seed = integer_seed(self._seed, Purpose.BATCHES, index=index, t=t)
        with seeded(seed, self._own_generators):
            content = self._content(index, message, t)
            if self._own_generators:  # Flower imports once, so these go on from call to call
                states = generator_states()
                self._own_generators = {name: states[name] for name in self._own_generators}
        return content

    def _content(self, index: int, message: Message, t: int) -> RecordDict:
        """Copies stand for the network."""
        node, sent = self._nodes[index], copy.deepcopy(message)
        content, self._states[index] = node.answer(self._app, sent, self._states[index], t)
        return copy.deepcopy(content)
