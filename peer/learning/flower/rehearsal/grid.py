"""The Grid of a rehearsal: it notes a ServerApp's messages, and makes up the replies."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any

from flwr.app import ArrayRecord, Error, Message, RecordDict

from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS, Layout
from peer.learning.flower.instructions import EVALUATE, FIRST_NODE, TRAIN, Instruction
from peer.learning.flower.private_names import node_info, number_message
from peer.learning.flower.rehearsal.made_up import MadeUpReplies
from peer.learning.flower.rehearsal.transcript import KEPT_STEPS, Models, Round, Transcript
from peer.learning.flower.replies import arrays_in, weights_in
from peer.learning.learner import Vector

MOST_NODES = 1000
"""[choice] A ServerApp that waits for more nodes than there are peers is shown up to so many."""
CHECKED_VALUES = 2**27
"""[choice] Once the replies have had so many values, later rounds show only their configs."""
_FEW_REPLIES = 3
"""So many nodes reply in those later rounds. The others fail, which costs the server nothing."""
_MOST_COUNTS = 5
"""[choice] So often may a ServerApp count the nodes before it is taken to wait for more."""


class EnoughSeen(BaseException):
    """Ends the ServerApp. It is no Exception, so that the app does not catch it."""


class StandInGrid:
    """Answers the messages of up to `horizon` rounds, from any thread, and fills a transcript.

    `ask` returns a real ClientApp's answer to a message that trains nothing. `on_round` is told
    each round that begins. Once the grid `is_closed`, a message raises EnoughSeen. `refusal` is the
    reason, if the ServerApp has sent what peers cannot use.
    """

    run = SimpleNamespace(run_id=1)

    def __init__(
        self,
        transcript: Transcript,
        replies: MadeUpReplies,
        *,
        horizon: int,
        ask: Callable[[Message], RecordDict],
        on_round: Callable[[int], None],
    ) -> None:
        self.transcript = transcript
        self.replies = replies
        self.is_closed = False
        self.is_round_over = True
        self.refusal: UserError | None = None
        self.pushed = 0
        self._horizon = horizon
        self._ask = ask
        self._on_round = on_round
        self._lock = threading.RLock()
        self._counts = 0
        self._waiting: dict[str, Message] = {}
        self._answers: dict[str, RecordDict] = {}
        self._layout: Layout | None = None
        self._group = ""
        self._values = 0
        self._is_checking = True
        self._models = Models()
        self._unchecked: Models | None = None
        self._read: dict[tuple[int, ...], tuple[list[bytes], Vector]] = {}
        self._made: dict[tuple[int, int], tuple[ArrayRecord, Vector]] = {}

    # What Flower's Grid has.

    def get_node_ids(self) -> list[int]:
        """Return the ids of the nodes. Before the rounds, they grow for whoever keeps asking."""
        transcript = self.transcript
        self._counts += 1
        if self._counts > _MOST_COUNTS and not transcript.rounds:
            transcript.nodes = max(transcript.nodes, min(4 * transcript.nodes, MOST_NODES))
        return [*range(FIRST_NODE, FIRST_NODE + transcript.nodes)]

    def get_nodes(self) -> list[Any]:
        """Return what Flower knows of the nodes."""
        return [node_info(node) for node in self.get_node_ids()]

    def create_message(
        self, content: RecordDict, message_type: str, dst_node_id: int, *_: Any, **__: Any
    ) -> Message:
        """Return a new message."""
        return Message(content, dst_node_id, message_type)

    def send_and_receive(self, messages: Iterable[Message], **_: Any) -> list[Message]:
        """Return the replies to messages."""
        return self.pull_messages(self.push_messages(messages))

    def push_messages(self, messages: Iterable[Message]) -> list[str]:
        """Make the replies to messages, and return the ids by which they can be pulled."""
        listed = [*messages]
        numbers = []
        with self._lock:
            self.is_round_over |= len(listed) > 1
            for message in listed:
                self.pushed += 1
                numbers.append(str(self.pushed))
                number_message(message, numbers[-1])
                if (reply := self._reply_to(message)) is not None:
                    self._waiting[numbers[-1]] = reply
        return numbers

    def pull_messages(self, message_ids: Iterable[str]) -> list[Message]:
        """Return the replies that have not been pulled yet."""
        with self._lock:
            return [self._waiting.pop(own) for own in [*message_ids] if own in self._waiting]

    # What the rehearsal tells it.

    def show(self, record: ArrayRecord) -> None:
        """Note the arrays that the ServerApp gives to its central evaluation."""
        with self._lock:
            if self.transcript.rounds and self._is_checking:
                self._check_last_round()
                self._models.shown.append(self._model_in(record))

    def close(self) -> None:
        """Check what is left to check."""
        with self._lock:
            self.is_closed = True
            self._check_last_round()
            if self._layout is not None and self._is_checking:
                self.transcript.check(self._layout, self._models, {})

    # Replying.

    def _reply_to(self, message: Message) -> Message | None:
        if self.is_closed:
            raise EnoughSeen
        kind = message.metadata.message_type.partition(".")[0]
        try:
            if kind == TRAIN:
                content = self._trained(message)
            elif kind == EVALUATE and not self.transcript.rounds:
                return None  # nobody knows the model yet
            elif kind == EVALUATE:
                content = self._evaluated(message)
            else:
                content = self._answered(message, kind)
        except UserError as error:
            # Flower's older Server would swallow the error, as that of one client.
            self.refusal, self.is_closed = error, True
            raise EnoughSeen from None
        return Message(content or Error(0, "no reply is made up"), reply_to=message)

    def _answered(self, message: Message, kind: str) -> RecordDict | None:
        if kind == "get_parameters":
            return self._ask(message)
        if kind != "get_properties" and not self.transcript.rounds:
            raise UserError(
                f"the app's ServerApp needs the answers to a {kind}, as with analytics",
                NEEDS_WEIGHTS,
            )
        self.transcript.other_messages.add(kind)
        try:
            if kind not in self._answers:
                self._answers[kind] = self._ask(message)
        except UserError:
            return None
        return self._answers[kind]

    def _evaluated(self, message: Message) -> RecordDict | None:
        self.is_round_over = True
        self._check_last_round()
        if not message.content.array_records:  # its clients evaluate what they have kept
            self.transcript.other_messages.add("evaluate without weights")
            key = ""
        else:
            key = self._note(EVALUATE, message).arrays_key
            if self._is_checking:
                self._models.evaluated[_index_of(message)] = self._model_in(message.content[key])
        return self._content(None, message, key)

    def _trained(self, message: Message) -> RecordDict | None:
        index = _index_of(message)
        is_new_group = message.metadata.group_id != self._group
        if self.is_round_over or is_new_group or index in self._round.instructions[TRAIN]:
            self._begin_round(message)
        instruction = self._note(TRAIN, message)
        if not self._is_checking:
            if len(self._round.instructions[TRAIN]) > _FEW_REPLIES:
                return None
            record = [*self._made.values()][index % len(self._made)][0]
        else:
            given = self._model_in(message.content[instruction.arrays_key])
            record, model = self._trained_of(given, instruction, index)
            self._models.given[index] = given
            self._models.returned[index] = model, self.replies.weight(index)
            self._values += model.size
        # Flower's strategies take the arrays out of a record.
        return self._content(ArrayRecord(dict(record)), message, instruction.arrays_key)

    def _begin_round(self, message: Message) -> None:
        transcript = self.transcript
        if self._layout is None:
            first = Instruction.of(TRAIN, message.content, 1)
            transcript.initial = transcript.initial or arrays_in(message.content[first.arrays_key])
            self._layout = Layout.of(transcript.initial)
        self._check_last_round()
        if len(transcript.rounds) >= self._horizon:
            self.show(next(iter(message.content.array_records.values()), ArrayRecord()))
            self.is_closed = True
            raise EnoughSeen
        is_too_costly = self._values > CHECKED_VALUES and len(transcript.rounds) >= KEPT_STEPS
        if self._is_checking and is_too_costly:
            self.show(next(iter(message.content.array_records.values()), ArrayRecord()))
            transcript.check(self._layout, self._models, {})
            self._is_checking = False
        if self._is_checking:
            self._unchecked = self._models if transcript.rounds else None
            self._models = Models()
            self._read.clear()
            self._made.clear()
        transcript.rounds.append(Round())
        self.is_round_over = False
        self._group = message.metadata.group_id
        self._on_round(len(transcript.rounds))

    def _check_last_round(self) -> None:
        """Check the round before this one, now that all nodes have got this one's models."""
        if self._unchecked is not None and self._layout is not None and self._models.given:
            self.transcript.check(self._layout, self._unchecked, self._models.given)
        self._unchecked = None

    @property
    def _round(self) -> Round:
        return self.transcript.rounds[-1]

    def _note(self, kind: str, message: Message) -> Instruction:
        t = len(self.transcript.rounds)
        new = Instruction.of(message.metadata.message_type, message.content, t)
        by_peer = self._round.instructions[kind]
        first = next(iter(by_peer.values()), new)
        return by_peer.setdefault(_index_of(message), first if first == new else new)

    def _model_in(self, record: ArrayRecord) -> Vector:
        """Return the model [e] in a record. The same bytes, sent to many nodes, are read once."""
        assert self._layout is not None
        data = [array.data for array in record.values()]
        key = tuple(map(id, data))
        if key not in self._read:
            # Flower's mean of whole numbers has fractions.
            placed = self._layout.matched(arrays_in(record), any_type=True)
            self._read[key] = data, self._layout.manifest.flatten(self.transcript.initial | placed)
        return self._read[key][1]

    def _trained_of(
        self, given: Vector, instruction: Instruction, index: int
    ) -> tuple[ArrayRecord, Vector]:
        """Return the arrays of a node's reply, and the model [e] that peers would read in them."""
        assert self._layout is not None
        layout, initial = self._layout, self.transcript.initial
        key = id(given), self.replies.variant(index, given.size)
        if key not in self._made:
            model = self.replies.model(given, index, len(self.transcript.rounds))
            local = {name: initial[name] for name in layout.manifest.local}
            arrays = layout.arrays(model, local)
            named = arrays
            if self.replies.pattern is not None:
                real = weights_in(self.replies.pattern.train)
                arrays = {name: arrays[name] for name in layout.matched(real)}
                named = dict(zip(real, arrays.values(), strict=True))
            self._made[key] = instruction.record(named), layout.manifest.flatten(initial | arrays)
        return self._made[key]

    def _content(self, arrays: ArrayRecord | None, message: Message, key: str) -> RecordDict:
        transcript = self.transcript
        t = len(transcript.rounds)
        return self.replies.content(
            arrays, _index_of(message), t, key=key, weight_key=transcript.weight_key
        )


def _index_of(message: Message) -> int:
    return int(message.metadata.dst_node_id) - FIRST_NODE
