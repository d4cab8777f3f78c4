"""The Grid of a ServerApp's dry run: it notes the messages, and has them answered."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from typing import Any

import numpy as np
from flwr.app import ArrayRecord, Error, Message

from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS, Layout
from peer.learning.flower.clients import GET_PARAMETERS, Clients, index_of, kind_of
from peer.learning.flower.grid import LocalGrid
from peer.learning.flower.instructions import EVALUATE, FIRST_NODE, TRAIN, Instruction
from peer.learning.flower.rehearsal import stand_ins
from peer.learning.flower.rehearsal.comparison import Models
from peer.learning.flower.rehearsal.transcript import Round, Setting, Transcript
from peer.learning.flower.replies import arrays_in, metrics_in, weights_in
from peer.learning.learner import Vector

MOST_NODES = 1000
"""[choice] A ServerApp that waits for more nodes than there are peers is shown up to so many."""
_FEW_REPLIES = 5
"""So many stand-ins reply in later rounds. The others fail, which costs the server nothing."""
_MOST_COUNTS = 5
"""[choice] So often may a ServerApp count the nodes before it is taken to wait for more."""
_NOT_THE_APP = ("flwr", "peer")


class EnoughSeen(BaseException):
    """Ends the ServerApp. It is no Exception, so that the app does not catch it."""


class NotingGrid(LocalGrid):
    """Answers the messages of the rounds up to the horizon, and fills a transcript.

    `on_round` is told each round that begins. Once the grid `is_closed`, a message raises
    EnoughSeen. `refusal` is the reason, if the ServerApp has sent what peers cannot use. Whoever
    runs a loop of Flower's sets `is_in_flowers_loop`.
    """

    def __init__(self, setting: Setting, clients: Clients, on_round: Callable[[], None]) -> None:
        super().__init__((), self._replies_to)
        self.transcript = Transcript(setting.nodes)
        self.is_closed = self.is_in_flowers_loop = False
        self.is_round_over = True
        self.expects_own_code = setting.expects_own_code
        self.refusal: UserError | None = None
        self.messages = 0
        self._setting = setting
        self._clients = clients
        self._on_round = on_round
        self._counts = 0
        self._layout: Layout | None = None
        self._group = ""
        self._models = Models()
        self._last_models: Models | None = None  # of the round before, until that is compared
        self._read: dict[tuple[int, ...], tuple[list[bytes], Vector]] = {}
        self._made: dict[tuple[int, int], tuple[ArrayRecord, Vector]] = {}

    def get_node_ids(self) -> list[int]:
        """Return the ids of the nodes. Before the rounds, they grow for whoever keeps asking."""
        transcript = self.transcript
        caller = sys._getframe(1).f_globals.get("__name__", "")
        transcript.counts_nodes |= caller.partition(".")[0] not in _NOT_THE_APP
        self._counts += 1
        if self._counts > _MOST_COUNTS and not transcript.rounds:
            transcript.nodes = max(transcript.nodes, min(4 * transcript.nodes, MOST_NODES))
        return [*range(FIRST_NODE, FIRST_NODE + transcript.nodes)]

    def get_nodes(self) -> list[Any]:
        """Return what Flower knows of the nodes. Its strategies never ask for that."""
        self.transcript.counts_nodes = True
        return super().get_nodes()

    @property
    def has_real_replies(self) -> bool:
        """Whether the ClientApp answers. The first question settles it for the whole run."""
        transcript = self.transcript
        if transcript.has_real_replies is None:
            needs_them = transcript.has_own_code or self.expects_own_code
            transcript.has_real_replies = self._setting.is_simulated and needs_them
        return transcript.has_real_replies

    def show(self, record: ArrayRecord) -> None:
        """Note arrays that the ServerApp has made of the replies."""
        if self._is_comparing and record:
            self._compare_last_round()
            self._models.shown.append(self._model_in(record))

    def forget_replies(self) -> None:
        """Do not compare this round, whose aggregation has failed."""
        self._compare_last_round()
        self._models.returned.clear()

    def close(self) -> None:
        """Compare what is left to compare."""
        self.is_closed = True
        self._compare_last_round()
        if self._layout is not None and self._models.given:
            self._models.optimiser = self.transcript.rounds[-1].optimiser
            self.transcript.comparison.check(self._layout, self._models, {})

    @property
    def _is_comparing(self) -> bool:
        transcript = self.transcript
        is_early = len(transcript.rounds) <= stand_ins.FINITE_ROUNDS
        if not (transcript.rounds and (transcript.has_own_code or self.expects_own_code)):
            return False
        return bool(transcript.has_real_replies) or is_early

    def _replies_to(self, messages: list[Message]) -> list[Message]:
        self.messages += len(messages)
        self.is_round_over |= len(messages) > 1
        self.transcript.has_own_steps |= not self.is_in_flowers_loop
        try:
            return [self._reply_to(message) for message in messages]
        except UserError as error:
            # Flower's older Server would swallow the error, as that of one client.
            self.refusal, self.is_closed = error, True
            raise EnoughSeen from None

    def _reply_to(self, message: Message) -> Message:
        if self.is_closed:
            raise EnoughSeen
        kind, transcript = kind_of(message), self.transcript
        if kind == TRAIN:
            return self._trained(message)
        if kind == EVALUATE:
            return self._evaluated(message)
        if kind == GET_PARAMETERS:
            reply = self._clients.answer(message, len(transcript.rounds))
            if reply.has_error():
                raise self._clients.errors[-1]
            return reply
        if kind != "get_properties" and not transcript.rounds:
            raise UserError(
                f"the app's ServerApp needs the answers to a {kind}, as with analytics",
                NEEDS_WEIGHTS,
            )
        transcript.other_messages.add(kind)
        return self._clients.answer(message, len(transcript.rounds))

    def _evaluated(self, message: Message) -> Message:
        t = len(self.transcript.rounds)
        if t and message.content.array_records:
            self.is_round_over = True
            self._compare_last_round()
            key = self._note(EVALUATE, message).arrays_key
            if self._is_comparing:
                self._models.evaluated[index_of(message)] = self._model_in(message.content[key])
        elif t:  # its clients evaluate what they have kept
            self.is_round_over = True
            self.transcript.other_messages.add("evaluate without weights")
        return self._clients.answer(message, t) if self.has_real_replies else _no_reply(message)

    def _trained(self, message: Message) -> Message:
        index, transcript = index_of(message), self.transcript
        is_new_group = message.metadata.group_id != self._group
        if self.is_round_over or is_new_group or index in self._round.instructions[TRAIN]:
            self._begin_round(message)
        instruction = self._note(TRAIN, message)
        sent = message.content[instruction.arrays_key]
        if self.has_real_replies:
            self._models.given[index] = self._model_in(sent)
            reply = self._clients.answer(message, len(transcript.rounds))
            if not reply.has_error():
                self._note_real(index, reply)
            elif len(self._clients.errors) >= transcript.nodes and len(transcript.rounds) == 1:
                transcript.failure = transcript.failure or self._clients.errors[0].message
            return reply

        weight: float = stand_ins.weight_of(index)
        if self._is_comparing:
            self._models.given[index] = given = self._model_in(sent)
            arrays, model = self._stand_in(given, instruction, index)
            self._models.returned[index] = model, weight
        elif len(self._round.instructions[TRAIN]) > _FEW_REPLIES:
            return _no_reply(message)
        elif transcript.has_own_code:
            if self._last_models is not None:
                self._models.given[index] = self._model_in(sent)
            arrays, weight = self._stand_in(None, instruction, 0)[0], math.nan
        else:
            arrays = sent
        content = stand_ins.content_of(
            arrays, weight, instruction.arrays_key, transcript.weight_key
        )
        return Message(content, reply_to=message)

    def _note_real(self, index: int, reply: Message) -> None:
        """Note the model and the weight that a peer would read in a reply."""
        assert self._layout is not None
        transcript = self.transcript
        returned = self._layout.matched(weights_in(reply.content))
        with np.errstate(over="ignore"):
            model = self._layout.manifest.flatten(transcript.initial | returned)
        _, weight = metrics_in(reply.content, transcript.weight_key)
        self._models.returned[index] = model, weight if weight and weight > 0 else 1

    def _begin_round(self, message: Message) -> None:
        transcript = self.transcript
        if self._layout is None:
            first = Instruction.of(TRAIN, message.content, 1)
            transcript.initial = transcript.initial or arrays_in(message.content[first.arrays_key])
            self._layout = Layout.of(transcript.initial)
        self._compare_last_round()
        if len(transcript.rounds) >= self._setting.horizon:
            self.show(next(iter(message.content.array_records.values()), ArrayRecord()))
            self.is_closed = True
            raise EnoughSeen
        if self._models.returned:
            self._models.optimiser = self._round.optimiser
            self._last_models = self._models
        self._models = Models()
        self._read.clear()
        self._made.clear()
        transcript.rounds.append(Round())
        self.is_round_over = False
        self._group = message.metadata.group_id
        self._on_round()

    def _compare_last_round(self) -> None:
        """Compare the round before this one, now that all nodes have got this one's models."""
        if self._last_models is not None and self._layout is not None:
            self.transcript.comparison.check(self._layout, self._last_models, self._models.given)
        self._last_models = None

    @property
    def _round(self) -> Round:
        return self.transcript.rounds[-1]

    def _note(self, kind: str, message: Message) -> Instruction:
        t = len(self.transcript.rounds)
        new = Instruction.of(message.metadata.message_type, message.content, t)
        sent = message.content[new.arrays_key]
        if len(sent) > len(self.transcript.initial):
            appended = arrays_in(dict([*sent.items()][len(self.transcript.initial) :]))
            first_appended = self.transcript.appended.setdefault(kind, appended)
            if not all(map(np.array_equal, appended.values(), first_appended.values())):
                self.transcript.comparison.changes_weights = True
        by_peer = self._round.instructions[kind]
        first = next(iter(by_peer.values()), new)
        return by_peer.setdefault(index_of(message), first if first == new else new)

    def _model_in(self, record: ArrayRecord) -> Vector:
        """Return the model [e] in a record. The same bytes, sent to many nodes, are read once."""
        assert self._layout is not None
        data = [array.data for array in record.values()]
        key = tuple(map(id, data))
        if key not in self._read:
            # Flower's mean of whole numbers has fractions.
            of_model = dict([*record.items()][: len(self._layout.slots)])
            placed = self._layout.matched(arrays_in(of_model), any_type=True)
            with np.errstate(over="ignore"):
                model = self._layout.manifest.flatten(self.transcript.initial | placed)
            self._read[key] = data, model
        return self._read[key][1]

    def _stand_in(
        self, given: Vector | None, instruction: Instruction, index: int
    ) -> tuple[ArrayRecord, Vector]:
        """Return the arrays of a stand-in and their model [e], which is NaN if none is `given`."""
        assert self._layout is not None
        layout, manifest = self._layout, self._layout.manifest
        variant = stand_ins.variant_of(index, manifest.size)
        key = id(given), variant
        if key not in self._made:
            model = np.full(manifest.size, np.nan, np.float32)
            if given is not None:
                model = stand_ins.moved(given, variant, len(self.transcript.rounds))
            local = {name: self.transcript.initial[name] for name in manifest.local}
            arrays = layout.arrays(model, local)
            self._made[key] = instruction.record(arrays), manifest.flatten(arrays)
        return self._made[key]


def _no_reply(message: Message) -> Message:
    return Message(Error(0, "nobody answers in this dry run"), reply_to=message)
