"""Finds the rounds in a ServerApp's messages, and notes each peer's scores and traffic in them."""

from __future__ import annotations

import copy
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np
from flwr.app import ArrayRecord, Message, RecordDict

from peer.learning.flower.clients import Clients, index_of, kind_of
from peer.learning.flower.instructions import EVALUATE, TRAIN
from peer.learning.flower.private_names import EVALUATE_PREFIX, FIT_PREFIX
from peer.learning.flower.replies import WEIGHT, metrics_in
from simulations.populations.server_app.hooks import Watch

Metrics = dict[str, float]


class LastRoundIsOver(BaseException):
    """Ends a ServerApp that has more rounds than the plan. It is no Exception, so that the app
    does not catch it."""


@dataclass
class Round:
    """What happened in a round, by peer. `received` and `sent` are bytes of arrays.

    `label` is how the ServerApp's messages call the round. `central` has the numbers of the central
    evaluation, and `ended` is in Unix seconds.
    """

    label: tuple[object, ...] = ()
    asked_to_train: set[int] = field(default_factory=set)
    asked_to_evaluate: dict[int, Message] = field(default_factory=dict)
    trained: set[int] = field(default_factory=set)
    scores: dict[int, Metrics] = field(default_factory=dict)
    central: Metrics = field(default_factory=dict)
    received: dict[int, int] = field(default_factory=dict)
    sent: dict[int, int] = field(default_factory=dict)
    ended: float = 0.0


class Rounds:
    """Passes messages to the `clients` for at most `most` rounds.

    `all` begins with round 0, which is what precedes the first training. `on_round` is told the
    number of finished rounds. `knows_final_model` is set at the end.
    """

    def __init__(
        self, clients: Clients, watch: Watch, most: int, on_round: Callable[[int], None]
    ) -> None:
        self._clients = clients
        self._watch = watch
        self._most = most
        self._on_round = on_round
        self._latest: dict[str, Message] = {}  # by kind
        self._model: ArrayRecord | None = None
        self._is_over = False
        self.all = [Round()]
        self.knows_final_model = False

    @property
    def t(self) -> int:
        """The present round."""
        return len(self.all) - 1

    def deliver(self, messages: Sequence[Message]) -> list[Message]:
        """Return the replies to messages that are sent together. Raises LastRoundIsOver."""
        trainings = [own for own in messages if _is_training(own)]
        if not self._is_over and trainings and self._begin_a_round(trainings):
            self._end_round()
            if self.t == self._most:
                self._is_over = True
                self._model = self._model or next(iter(trainings[0].content.array_records.values()))
            else:
                self.all[-1].asked_to_evaluate.clear()  # they hold a model
                self.all.append(Round(_label(trainings[0])))
        if self._is_over:
            raise LastRoundIsOver
        return [self._exchange(message) for message in messages]

    def _begin_a_round(self, trainings: Sequence[Message]) -> bool:
        """Flower does not say when a round begins. Strategies ask all nodes of a round at once,
        or one at a time under the round's number; a loop of the app's may do neither."""
        now, first = self.all[-1], trainings[0]
        is_asked_again = index_of(first) in now.asked_to_train
        return len(trainings) > 1 or _label(first) != now.label or is_asked_again

    def _end_round(self) -> None:
        now = self.all[-1]
        self._model, now.central = self._watch.news()
        now.ended = time.time()
        self._on_round(self.t)

    def _exchange(self, message: Message) -> Message:
        if message.metadata.dst_node_id not in self._clients.node_ids:
            raise ValueError(f"there is no node {message.metadata.dst_node_id}")
        now, index = self.all[-1], index_of(message)
        reply = self._clients.answer(message, self.t)
        now.received[index] = now.received.get(index, 0) + _payload(message)
        now.sent[index] = now.sent.get(index, 0) + _payload(reply)
        if _is_training(message):
            self._latest[TRAIN] = copy.deepcopy(message)
            now.asked_to_train.add(index)
            if not reply.has_error():
                now.trained.add(index)
        elif kind_of(message) == EVALUATE:
            now.asked_to_evaluate[index] = self._latest[EVALUATE] = copy.deepcopy(message)
            self._note_scores(index, reply)
        return reply

    def _note_scores(self, index: int, reply: Message) -> None:
        if not reply.has_error():
            metrics, examples = metrics_in(reply.content, WEIGHT)
            if metrics and examples != 0:
                self.all[-1].scores[index] = metrics

    def finish(self) -> None:
        """End the last round, and have the final model evaluated by the peers that the ServerApp
        has not asked. That is no traffic of the app's."""
        if not self._is_over:
            self._end_round()
        last = self.all[-1]
        if last.central and EVALUATE not in self._latest:  # the app means its central score
            return
        order = next(iter(last.asked_to_evaluate.values()), None) or self._final_evaluation()
        if order is None:
            return
        self.knows_final_model = True
        for node in self._clients.node_ids:
            message = Message(
                order.content, node, order.metadata.message_type, group_id=str(self.t)
            )
            if (index := index_of(message)) not in last.asked_to_evaluate:
                self._note_scores(index, self._clients.answer(message, self.t))

    def _final_evaluation(self) -> Message | None:
        """Return a message like the last to evaluate, or else to train, with the final model."""
        like = self._latest.get(EVALUATE) or self._latest.get(TRAIN)
        if self._model is None or like is None:
            return None
        records = {**like.content, **dict.fromkeys([*like.content.array_records][:1], self._model)}
        content = {key.replace(FIT_PREFIX, EVALUATE_PREFIX): own for key, own in records.items()}
        kind = like.metadata.message_type if kind_of(like) == EVALUATE else EVALUATE
        return Message(RecordDict(content), like.metadata.dst_node_id, kind)


def _is_training(message: Message) -> bool:
    """Secure aggregation also sends its keys in messages to train, but no model with them."""
    return kind_of(message) == TRAIN and bool(message.content.array_records)


def _label(message: Message) -> tuple[object, ...]:
    configs = message.content.config_records.values()
    return message.metadata.group_id, *(config.get("server-round") for config in configs)


def _payload(message: Message) -> int:
    """Return the bytes of a message's arrays. Headers are no payload, as with the other methods."""
    records = message.content.array_records.values() if message.has_content() else ()
    return sum(len(own.data) - _header(own.data) for record in records for own in record.values())


def _header(data: bytes) -> int:
    """A file of numpy begins with ten bytes, of which the last two count the rest of its header."""
    is_numpy = data.startswith(np.lib.format.MAGIC_PREFIX)
    return 10 + int.from_bytes(data[8:10], "little") if is_numpy else 0
