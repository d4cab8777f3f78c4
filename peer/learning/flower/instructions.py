"""What an app's ServerApp sends in each round, apart from the weights."""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from flwr.app import Array, ArrayRecord, ConfigRecord, Message, RecordDict

from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.private_names import EVALUATE_PREFIX, FIT_PREFIX
from peer.learning.flower.replies import is_bare
from peer.learning.learner import LocalState

TRAIN, EVALUATE = "train", "evaluate"
FIRST_NODE = 2
"""The id of peer 0. Flower's server has the id 1."""
_ROUND = re.compile(r"((server|current|curr?)[-_ ]?)?(round|rnd)([-_ ]?(num|number|idx|id))?", re.I)


def record_of(parameters: Any) -> ArrayRecord:
    """Return the `Parameters` of Flower's older API as a record."""
    tensors = enumerate(parameters.tensors)
    return ArrayRecord({str(at): Array("", (), parameters.tensor_type, own) for at, own in tensors})


class Instruction(NamedTuple):
    """A message of round `t` without its weights, which go under `arrays_key`.

    `bare_stype` is the `stype` of arrays that are their bare bytes, and None for numpy's form.
    """

    message_type: str
    arrays_key: str
    records: Mapping[str, Any]
    t: int
    bare_stype: str | None = None

    @classmethod
    def of(cls, message_type: str, content: RecordDict, t: int) -> Instruction:
        """Return the instruction in a message's content. Raises UserError."""
        keys = [*content.array_records]
        if len(keys) != 1:
            what = f"{len(keys)} records of arrays, of which only its strategy knows the meaning"
            raise UserError(
                f"the app's ServerApp sends {what if keys else 'no weights, as with analytics'}",
                NEEDS_WEIGHTS,
            )
        records = {key: copy.deepcopy(own) for key, own in content.items() if key != keys[0]}
        bare = (own.stype for own in content.array_records[keys[0]].values() if is_bare(own))
        return cls(message_type, keys[0], records, t, next(bare, None))

    @property
    def values(self) -> dict[tuple[str, str], Any]:
        """Each value by the name of its record, and its key."""
        records = self.records.items()
        return {(name, key): value for name, record in records for key, value in record.items()}

    def record(self, arrays: LocalState) -> ArrayRecord:
        """Return arrays in the form in which the ServerApp sends them."""
        if (stype := self.bare_stype) is None:
            return ArrayRecord({name: Array(own) for name, own in arrays.items()})
        return ArrayRecord(
            {n: Array(str(own.dtype), own.shape, stype, own.tobytes()) for n, own in arrays.items()}
        )

    def message(self, arrays: LocalState, index: int, t: int) -> Message:
        """Return it for a peer. If it stands in for another round, its count of rounds follows."""
        content = RecordDict({self.arrays_key: self.record(arrays), **copy.deepcopy(self.records)})
        for config in content.config_records.values():
            for key, value in [*config.items()]:
                if _ROUND.fullmatch(key) and type(value) is int:
                    config[key] = value + t - self.t
        return Message(content, FIRST_NODE + index, self.message_type, group_id=str(t))

    def change_texts(self, changed: Callable[[str], str]) -> None:
        """Replace each text in its records by what `changed` makes of it."""
        for record in self.records.values():
            for key, value in [*record.items()]:
                if isinstance(value, str):
                    record[key] = changed(value)
                elif isinstance(value, list) and value and isinstance(value[0], str):
                    record[key] = [*map(changed, value)]

    def as_evaluation(self, config: Mapping[str, Any]) -> Instruction:
        """Return the instruction to evaluate that is like this one to train, with some `config`."""
        records = {
            key.replace(FIT_PREFIX, EVALUATE_PREFIX): ConfigRecord({**own, **config})
            for key, own in self.records.items()
        }
        key = self.arrays_key.replace(FIT_PREFIX, EVALUATE_PREFIX)
        return self._replace(message_type=EVALUATE, arrays_key=key, records=records)


ByPeer = dict[int, Instruction]
"""The instructions of one kind in one round, by the peer's index. Equal ones are one object."""


class Instructions:
    """The instructions of all rounds, by `TRAIN` and `EVALUATE`. `fallback` is the config for an
    evaluation before the first one that the ServerApp asks for."""

    def __init__(self, rounds: Sequence[Mapping[str, ByPeer]], fallback: Mapping[str, Any]) -> None:
        self.rounds = rounds
        self.fallback = fallback

    def changing_keys(self) -> list[str]:
        """Return the keys whose values for a training change, but for the round's number."""
        first, *later = (self.of(TRAIN, 0, t).values for t in range(1, len(self.rounds) + 1))
        changed = (place for now in later for place in now if now[place] != first.get(place))
        return [*dict.fromkeys(key for _, key in changed if not _ROUND.fullmatch(key))]

    def of(self, kind: str, index: int, t: int) -> Instruction:
        """Return what peer `index` is to train or evaluate by in round t.

        The last round's instructions hold for all later rounds. A peer that the strategy has not
        sampled gets the instruction of one that it has.
        """
        for at in reversed(range(min(t, len(self.rounds)))):
            if by_peer := self.rounds[at][kind]:
                return by_peer.get(index) or by_peer[min(by_peer)]
        return self.of(TRAIN, index, t).as_evaluation(self.fallback)
