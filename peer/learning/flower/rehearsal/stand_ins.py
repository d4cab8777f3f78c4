"""The replies that keep a ServerApp going where no real ones are needed, or none can be had.

They confirm nothing, and hold no metric. What a strategy notes of them is undone. For the app's
loops, their weights are large odd numbers, and after the first rounds all numbers are NaN. Both
show in a config that is computed of them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, MetricRecord, RecordDict

from peer.learning.flower import private_names
from peer.learning.flower.instructions import TRAIN, ByPeer
from peer.learning.flower.replies import WEIGHT
from peer.learning.learner import Vector

FINITE_ROUNDS = 2
"""These suffice to tell the nearest of our rules, and replies that are taken for updates."""
_STEP = 0.01
"""[choice] How far a stand-in moves a model, as a share of its weights' size."""
_MOST_VALUES = 2**24
"""[choice] Where the nodes' models would have more values together, nodes share three of them."""
_NAN = re.compile(r"\bnan\b", re.IGNORECASE)
_OF_WEIGHTS = re.compile(r"(?<![0-9.])[1-9][0-9]{3,}[1-9]")


def variant_of(index: int, size: int) -> int:
    """Return a number that is the same for the nodes which return the same model."""
    return index % max(3, _MOST_VALUES // size)


def moved(given: Vector, variant: int, t: int) -> Vector:
    """Return a model [e] near the one that is `given` [e] in round t."""
    size = float(np.abs(given).mean()) or 1.0
    # The common sign keeps every mean away from 0, where Adam would magnify rounding.
    signs = np.random.default_rng([0, t]).integers(2, size=given.size, dtype=np.int8) * 2 - 1
    spread = 0.25 + 1.5 * np.random.default_rng([1, variant]).random(given.size, np.float32)
    return np.asarray(given + _STEP * size * signs * spread, np.float32)


def weight_of(index: int) -> int:
    """Return a node's number of examples. They differ, so that a plain mean shows."""
    return 10_007 + 7_001 * (index % 7)


def content_of(arrays: ArrayRecord, weight: float, key: str, weight_key: str) -> RecordDict:
    """Return a reply to a training whose message had its arrays under `key`."""
    arrays = ArrayRecord(dict(arrays))  # Flower's strategies take the arrays out of a record
    if not key.startswith(private_names.FIT_PREFIX):
        metrics = MetricRecord({weight_key: weight, WEIGHT: weight})
        return RecordDict({key: arrays, "metrics": metrics})
    records = {
        "parameters": arrays,
        "num_examples": MetricRecord({"num_examples": weight}),
        "metrics": ConfigRecord(),
        "status": ConfigRecord({"code": 0, "message": ""}),
    }
    return RecordDict(
        {f"{private_names.FIT_REPLY}.{name}": record for name, record in records.items()}
    )


def clear_configs(rounds: Sequence[dict[str, ByPeer]]) -> list[str]:
    """Take out of the instructions of all rounds what stand-ins may have put in, and return these
    keys. Each keeps the value that it had before any reply, or is left out."""
    unknown = []
    for kind in rounds[0]:
        by_round = [_values_of_all(by_kind[kind]) for by_kind in rounds if by_kind[kind]]
        for place in dict.fromkeys(place for values in by_round for place in values):
            if _comes_of_stand_ins([values.get(place) for values in by_round]):
                unknown.append((kind, *place))

    for kind, record, key in unknown:
        before_replies = rounds[0][TRAIN] if kind == TRAIN else {}
        true_values = {i: sent.values.get((record, key)) for i, sent in before_replies.items()}
        for by_kind in rounds:
            for index, instruction in by_kind[kind].items():
                if true_values.get(index) is not None:
                    instruction.records[record][key] = true_values[index]
                elif record in instruction.records:
                    instruction.records[record].pop(key, None)
    return [*dict.fromkeys(key for _, _, key in unknown)]


def _comes_of_stand_ins(values: Sequence[Any]) -> bool:
    """Judge a key by its value in each round, which is None where it is missing."""
    first, *later = values
    changed = [value for value in later if value != first]
    # Bytes may hide a NaN.
    if any(isinstance(value, bytes) or _NAN.search(str(value)) for value in changed):
        return True
    if not later or later[0] == first:
        return False
    has_settled = all(value == later[-1] for value in later[FINITE_ROUNDS - 1 :])
    return first is None or (has_settled and _OF_WEIGHTS.search(str(later[0])) is not None)


def _values_of_all(by_peer: ByPeer) -> dict[tuple[str, str], Any]:
    """Return each key's value at some node, and one with NaN if any has that."""
    values: dict[tuple[str, str], Any] = {}
    for index in sorted(by_peer):
        for place, value in by_peer[index].values.items():
            if place not in values or _NAN.search(str(value)):
                values[place] = value
    return values
