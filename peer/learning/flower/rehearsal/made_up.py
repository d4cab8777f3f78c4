"""The replies that a ServerApp gets in a rehearsal. No client has trained them."""

from __future__ import annotations

import copy
import re
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, NamedTuple

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, MetricRecord, RecordDict

from peer.learning.flower import private_names
from peer.learning.flower.replies import WEIGHT
from peer.learning.learner import Vector
from peer.metrics.app_names import is_an_error

STEP_SIZE = 0.01
"""[choice] How far a made-up training moves each weight."""
_BROKEN_FACTOR = -100.0
_FACTORS_BY_ROUND = (1.0, -0.6, 0.8)
_MOST_VALUES = 2**24
"""[choice] Where the nodes' updates would have more values together, nodes share three of them."""
_COUNT = re.compile(r"examples|samples|size|count|^n$", re.IGNORECASE)
_EFFORT = re.compile(r"step|tau|epoch|batch|iter", re.IGNORECASE)
_IDENTITY = re.compile(r"(^|[-_ ])(c?id|partition|client|node)$", re.IGNORECASE)
_SHARE = re.compile(r"acc|f1|auc|dice|iou|precision|recall|score", re.IGNORECASE)


class Manner(Enum):
    """How the made-up clients behave."""

    LEARNING = auto()
    """All move the model a little, and their metrics improve in every round."""
    CONTRARY = auto()
    """They move it otherwise, and one of them far. Their metrics are perfect from round 1 on."""
    ECHO = auto()
    """They return the model that they get."""
    ZERO = auto()
    """They return zeros."""


class Pattern(NamedTuple):
    """The contents of real replies of one `partition`, and of the central evaluation if
    that has run. They show what an app reports."""

    partition: str
    train: RecordDict
    evaluate: RecordDict | None
    central: Mapping[str, Any]


class AnyMetrics(dict[str, float]):
    """The result of a central evaluation that has not run. It has whatever is asked for."""

    def __init__(self, replies: MadeUpReplies, t: int) -> None:
        self._replies = replies
        self._t = t
        real = {} if replies.pattern is None else replies.pattern.central
        known = {"loss": 0.5, "accuracy": 0.5, **real}
        super().__init__({name: replies.metric(name, own, 0, t) for name, own in known.items()})

    def __missing__(self, name: str) -> float:
        return float(self._replies.metric(name, 0.5, 0, self._t))


class MadeUpReplies:
    """Replies in one `manner`, shaped like the `pattern` if there is one."""

    def __init__(self, manner: Manner, pattern: Pattern | None) -> None:
        self.manner = manner
        self.pattern = pattern
        self._updates: dict[int, Vector] = {}

    @staticmethod
    def weight(index: int) -> int:
        """Return a node's number of examples. They differ, so that a plain mean shows."""
        return 20 + 15 * (index % 7)

    @staticmethod
    def variant(index: int, size: int) -> int:
        """Return a number that is the same for the nodes which return the same model."""
        return index % max(3, _MOST_VALUES // size)

    def model(self, given: Vector, index: int, t: int) -> Vector:
        """Return what a node makes of the model `given` [e] in round t."""
        # A model of zeros would not tell an echo from zeros.
        is_blank = t == 1 and not given.any()
        if self.manner is Manner.ECHO and not is_blank:
            return given
        if self.manner is Manner.ZERO and not is_blank:
            return np.zeros_like(given)
        variant = self.variant(index, given.size)
        factor = _FACTORS_BY_ROUND[(t - 1) % len(_FACTORS_BY_ROUND)]
        if self.manner is Manner.CONTRARY:
            factor *= _BROKEN_FACTOR if variant == 1 else 0.5
        if variant not in self._updates:
            # The common sign keeps every mean away from 0, where Adam would magnify rounding.
            signs = np.random.default_rng(0).integers(2, size=given.size, dtype=np.int8) * 2 - 1
            spread = np.random.default_rng([1, variant]).random(given.size, np.float32)
            self._updates[variant] = STEP_SIZE * signs * (0.25 + 1.5 * spread)
        return (given + factor * self._updates[variant]).astype(np.float32)

    def metric(self, name: str, value: Any, index: int, t: int) -> Any:
        """Return what a node reports in round t in place of a real reply's `value`."""
        is_identity = self.pattern is not None and str(value) == self.pattern.partition
        if is_identity and _IDENTITY.search(name):
            return type(value)(index)
        if type(value) not in (int, float):
            return value
        if _COUNT.search(name) and not is_an_error(name):
            return type(value)(self.weight(index))
        if isinstance(value, float):
            return self._figure(name, value, index, t)
        # A strategy may weigh by any number, as FedNova does by the steps. 0 and 1 may be flags.
        is_amount = (value > 1 or _EFFORT.search(name)) and "round" not in name.lower()
        return value * (1 + index % 3) if is_amount else value

    def _figure(self, name: str, value: float, index: int, t: int) -> float:
        by_node = 1 - 0.02 * (index % 5)
        is_perfect = self.manner is Manner.CONTRARY
        if is_an_error(name):
            return (1e-3 if is_perfect else 0.5 + 20 / (t + 9)) / by_node
        if _SHARE.search(name):
            share = 1.0 if is_perfect and t else (0.6 - 5 / (t + 9)) * by_node
            return share * (100 if value > 1 else 1)
        other = value * by_node * (2 if is_perfect else 1)
        return min(other, 1.0) if value <= 1 else other  # it may be a rate, which has no more

    def content(
        self, arrays: ArrayRecord | None, index: int, t: int, *, key: str, weight_key: str
    ) -> RecordDict:
        """Return a reply to a training, which has `arrays`, or to an evaluation.

        `key` is that of the arrays in the message, and `weight_key` names the number of examples.
        """
        real = self.pattern and (self.pattern.evaluate if arrays is None else self.pattern.train)
        usual = real or _usual_reply(key, weight_key, is_training=arrays is not None)
        content = RecordDict()
        for name, record in usual.items():
            if isinstance(record, ArrayRecord):
                content[name] = copy.deepcopy(record) if arrays is None else arrays
                continue
            values = {k: self.metric(k, own, index, t) for k, own in record.items()}
            if weight_key in values:
                values[weight_key] = self.weight(index)
            content[name] = type(record)(values)
        return content


def _usual_reply(key: str, weight_key: str, *, is_training: bool) -> Mapping[str, Any]:
    """Return the records of a reply with the metrics of Flower's examples."""
    names = ["loss", "accuracy", *(["train_loss"] if is_training else ["eval_loss", "eval_acc"])]
    metrics: dict[str, Any] = dict.fromkeys(names, 0.5)
    if not key.startswith((private_names.FIT_PREFIX, private_names.EVALUATE_PREFIX)):
        records = {"metrics": MetricRecord(metrics | {weight_key: 1, WEIGHT: 1})}
        return {key: ArrayRecord(), **records} if is_training else records
    records = {
        "num_examples": MetricRecord({"num_examples": 1}),
        "metrics": ConfigRecord(metrics),
        "status": ConfigRecord({"code": 0, "message": ""}),
    }
    if is_training:
        prefix, records["parameters"] = private_names.FIT_REPLY, ArrayRecord()
    else:
        prefix, records["loss"] = private_names.EVALUATE_REPLY, MetricRecord({"loss": 0.5})
    return {f"{prefix}.{name}": record for name, record in records.items()}
