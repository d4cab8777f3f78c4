"""What an app's ServerApp would send in each round, apart from the weights.

Its strategy is asked for the configs round by round, and never gets a reply to aggregate.
"""

from __future__ import annotations

import copy
import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

from flwr.app import Array, ArrayRecord, ConfigRecord, Message, RecordDict

from peer.base.rng import GLOBAL_RNG, Purpose, integer_seed
from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.running import app_errors, seeded
from peer.learning.learner import LocalState

TRAIN, EVALUATE = "train", "evaluate"
FIRST_NODE = 2
"""The id of peer 0. Flower's server has the id 1."""
KEPT_ROUNDS = 10_000
"""[choice] Rounds whose instructions stay in memory, for the peers of a process that lag."""
_ROUND = re.compile(r"((server|current|curr?)[-_ ]?)?(round|rnd)([-_ ]?(num|number|idx|id))?", re.I)


class Instruction(NamedTuple):
    """A message of round `t` without its weights, which go under `arrays_key`."""

    message_type: str
    arrays_key: str
    records: Mapping[str, Any]
    t: int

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
        return cls(message_type, keys[0], records, t)

    def message(self, arrays: LocalState, index: int, t: int) -> Message:
        """Return it for a peer. If it stands in for another round, its count of rounds follows."""
        weights = ArrayRecord({name: Array(own) for name, own in arrays.items()})
        content = RecordDict({self.arrays_key: weights, **copy.deepcopy(self.records)})
        for config in content.config_records.values():
            for key, value in [*config.items()]:
                if _ROUND.fullmatch(key) and type(value) is int:
                    config[key] = value + t - self.t
        return Message(content, FIRST_NODE + index, self.message_type, group_id=str(t))


ByNode = dict[int, Instruction]
Configure = Callable[[str, int], Iterable[Message]]
"""Returns a strategy's messages to train or to evaluate in a round."""


class Instructions:
    """The instructions of all rounds. `fallback` is the config for an evaluation that the strategy
    does not ask for. All methods raise UserError."""

    def __init__(self, configure: Configure, seed: int, fallback: Mapping[str, Any]) -> None:
        self._configure = configure
        self._seed = seed
        self._fallback = fallback
        self._rounds: dict[int, dict[str, ByNode]] = {}
        self._last = 0

    def of(self, kind: str, index: int, t: int) -> Instruction:
        """Return what peer `index` is to `TRAIN` or `EVALUATE` by in round t.

        A peer that the strategy has not sampled gets the instruction of one that it has.
        """
        with GLOBAL_RNG:
            # A strategy may change its config step by step, so no round is skipped.
            while self._last < t:
                self._ask(self._last + 1)
            by_node = self._rounds[max(t, self._last - KEPT_ROUNDS + 1)][kind]
        return by_node.get(FIRST_NODE + index) or next(iter(by_node.values()))

    def _ask(self, t: int) -> None:
        now = dict(self._rounds.get(t - 1, {}))
        seed = integer_seed(self._seed, Purpose.PARTICIPANTS, t=t)
        with seeded(seed), quiet(), app_errors(f"the app's strategy cannot configure round {t}"):
            for kind in (TRAIN, EVALUATE):
                if by_node := _by_node(self._configure(kind, t), t):
                    now[kind] = by_node
        if TRAIN not in now:
            raise UserError("the app's strategy asks nobody to train", "raise its fraction_train")
        if EVALUATE not in now:
            now[EVALUATE] = {FIRST_NODE: self._evaluation_like(next(iter(now[TRAIN].values())))}
        self._rounds[t] = now
        self._rounds.pop(t - KEPT_ROUNDS, None)
        self._last = t

    def _evaluation_like(self, train: Instruction) -> Instruction:
        """Return the instruction to evaluate for an app whose strategy has given none so far."""
        records = {}
        for key, own in train.records.items():
            config = ConfigRecord({**own, **self._fallback})
            records[key.replace("fitins.", "evaluateins.")] = config
        key = train.arrays_key.replace("fitins.", "evaluateins.")
        return Instruction(EVALUATE, key, records, train.t)


def _by_node(messages: Iterable[Message], t: int) -> ByNode:
    """Return the instruction of the first node, and those that differ from it."""
    found: ByNode = {}
    for message in sorted(messages, key=lambda own: own.metadata.dst_node_id):
        own = Instruction.of(message.metadata.message_type, message.content, t)
        if own != next(iter(found.values()), None):
            found[message.metadata.dst_node_id] = own
    return found


@contextmanager
def quiet() -> Iterator[None]:
    """Keep Flower from logging of rounds and samples that do not take place."""
    logger = logging.getLogger("flwr")
    level = logger.level
    logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(level)
