"""The nodes of a simulation, which answer a real ServerApp as Flower's SuperNodes would."""

from __future__ import annotations

import copy
from collections.abc import Sequence

from flwr.app import Context, Error, Message, RecordDict

from peer.base.flower_app import FlowerApp, config_of
from peer.base.names import printable
from peer.base.rng import GLOBAL_RNG, Purpose, integer_seed
from peer.errors import UserError
from peer.learning.flower.importing import Component
from peer.learning.flower.instructions import EVALUATE, FIRST_NODE, TRAIN
from peer.learning.flower.private_names import NOT_IMPLEMENTED, NOT_REGISTERED, RAISED_EXCEPTION
from peer.learning.flower.replies import refusal_in
from peer.learning.flower.running import app_errors, generator_states, seeded
from peer.plan import Plan

GET_PARAMETERS = "get_parameters"


def kind_of(message: Message) -> str:
    """Return a message's type without the name of its action: train for train.finetune."""
    return str(message.metadata.message_type).partition(".")[0]


def index_of(message: Message) -> int:
    """Return the peer that a message is for."""
    return int(message.metadata.dst_node_id) - FIRST_NODE


class Clients:
    """The app's ClientApp at each of the plan's n peers. `errors` are those of failed calls."""

    def __init__(self, client: Component, app: FlowerApp, plan: Plan) -> None:
        self._app = client.app
        self._own_generators = client.generators
        self._seed = plan.seed
        self._contexts = [_context(app, index, plan.n) for index in range(plan.n)]
        self.errors: list[UserError] = []

    @property
    def node_ids(self) -> Sequence[int]:
        """The ids by which the ServerApp knows the peers."""
        return range(FIRST_NODE, FIRST_NODE + len(self._contexts))

    def answer(self, message: Message, t: int) -> Message:
        """Return the reply to a message of round t; an error reply if the ClientApp fails."""
        if message.metadata.dst_node_id not in self.node_ids:
            raise ValueError(f"there is no node {message.metadata.dst_node_id}")
        kind, index = kind_of(message), index_of(message)
        what = f"the app cannot {kind} at peer {index} in round {t}"
        try:
            with GLOBAL_RNG, app_errors(what):
                reply = self._seeded_call(message, t)
        except UserError as error:
            self._note(error, kind)
            return Message(Error(RAISED_EXCEPTION, error.message), reply_to=message)
        refusal = reply.error.reason if reply.has_error() else refusal_in(reply.content)
        if refusal is not None and kind in (TRAIN, EVALUATE):
            told = f"{what}: {printable(str(refusal), 200)}"
            self._note(UserError(told, "that is the app's own answer"), kind)
        return reply

    def _note(self, error: UserError, kind: str) -> None:
        """A ClientApp may well have no evaluation."""
        absences = (NOT_REGISTERED, NOT_IMPLEMENTED)
        if not (kind == EVALUATE and any(words in error.message for words in absences)):
            self.errors.append(error)

    def _seeded_call(self, message: Message, t: int) -> Message:
        if t == 0 and kind_of(message) == GET_PARAMETERS:
            # The other methods begin with what peer 0 draws from the ServerApp's generators.
            return self._call(message, 0)
        index = index_of(message)
        seed = integer_seed(self._seed, Purpose.BATCHES, index=index, t=t)
        with seeded(seed, self._own_generators):
            reply = self._call(message, index)
            if self._own_generators:  # Flower imports once, so these go on from call to call
                states = generator_states()
                self._own_generators = {name: states[name] for name in self._own_generators}
        return reply

    def _call(self, message: Message, index: int) -> Message:
        """Copies stand for the network, and let a failed call leave the context as it was."""
        context = copy.deepcopy(self._contexts[index])
        reply = self._app(copy.deepcopy(message), context)
        if not isinstance(reply, Message):
            raise TypeError(f"it returns {type(reply).__name__}, and no Message")
        self._contexts[index] = context
        return copy.deepcopy(reply)


def _context(app: FlowerApp, index: int, n: int) -> Context:
    given = config_of([own.replace("{index}", str(index)) for own in app.node_config])
    node_config = {"partition-id": index, "num-partitions": n} | given
    return Context(1, FIRST_NODE + index, node_config, RecordDict(), app.whole_run_config())
