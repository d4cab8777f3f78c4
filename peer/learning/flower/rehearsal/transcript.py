"""What a ServerApp has sent in a rehearsal, and whether our rules would have made the same."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from peer.learning.flower.arrays import Layout
from peer.learning.flower.instructions import EVALUATE, TRAIN, ByPeer
from peer.learning.flower.rehearsal.made_up import STEP_SIZE
from peer.learning.flower.replies import WEIGHT
from peer.learning.flower.server_rules import PLAIN_RULES, Moments, Optimiser, Rule
from peer.learning.learner import LocalState, Vector

KEPT_STEPS = 3
"""The first rounds whose models are kept."""


class Central(NamedTuple):
    """A central evaluation. `evaluate` takes a round and arrays, and returns metrics or None. `t`
    is the round as the app counts it here, and `last` the last one in that count."""

    evaluate: Callable[[int, LocalState], Mapping[str, Any] | None]
    t: int
    last: int


@dataclass
class Round:
    """One round of the ServerApp: its instructions by kind, and what its strategy has done."""

    instructions: dict[str, ByPeer] = field(default_factory=lambda: {TRAIN: {}, EVALUATE: {}})
    optimiser: Optimiser | None = None
    central: Central | None = None


@dataclass
class Models:
    """The models [e] of one round, by peer: those `given` to train, those `returned` with their
    weights, and those given to be `evaluated`. `shown` ones have gone to the central evaluation."""

    given: dict[int, Vector] = field(default_factory=dict)
    returned: dict[int, tuple[Vector, float]] = field(default_factory=dict)
    evaluated: dict[int, Vector] = field(default_factory=dict)
    shown: list[Vector] = field(default_factory=list)


@dataclass
class Transcript:
    """The record of one rehearsal with so many `nodes`.

    Attributes:
        initial: the arrays with which the ServerApp begins.
        declared: the rounds that it has announced, if it has done so only once.
        has_ended: whether it has returned by itself.
        failure: why it, or a part of it, has not worked with the made-up replies.
        hides_aggregate: whether an aggregation of models is among the parts that have failed.
        robust: our nearest rule to a robust one of Flower's that it has called.
        rules: those that have made what it has made of the replies, in all `checked` rounds.
        changes_weights: whether a node has got other weights than that result.
        other_messages: the kinds of its messages that are neither training nor evaluation.
        steps: the model [e] before and after each of the first rounds, and the first later ones
            that have changed it.
    """

    nodes: int
    initial: LocalState = field(default_factory=dict)
    rounds: list[Round] = field(default_factory=list)
    strategy: str | None = None
    has_own_aggregation: bool = True
    weight_key: str = WEIGHT
    evaluate_config: Mapping[str, Any] = field(default_factory=dict)
    declared: int | None = None
    has_ended: bool = False
    failure: str | None = None
    hides_aggregate: bool = False
    robust: Rule | None = None
    rules: list[Rule] = field(default_factory=lambda: [*PLAIN_RULES])
    checked: int = 0
    changes_weights: bool = False
    other_messages: set[str] = field(default_factory=set)
    steps: list[tuple[Vector, Vector]] = field(default_factory=list)
    _moments: dict[Rule, Moments] = field(default_factory=dict)

    def note_robust(self, rule: Rule) -> None:
        """Let a robust rule be the first that rounds are compared with."""
        if self.robust is None:
            self.robust = rule
            self.rules = [] if self.checked else [rule]

    def check(self, layout: Layout, models: Models, following: Mapping[int, Vector]) -> None:
        """Compare a round with our rules. `following` are the models [e] given in the next one."""
        sent = _distinct([*following.values(), *models.evaluated.values()])
        seen = [*sent, *models.shown]
        if not (seen and models.returned):
            return
        start = models.given[min(models.given)]
        is_early = self.checked < KEPT_STEPS
        if is_early or (len(self.steps) < 2 * KEPT_STEPS and not np.allclose(start, seen[0])):
            self.steps.append((start, seen[0]))
        self.checked += 1
        self.changes_weights |= not all(
            _is_close(layout, own, start, start) for own in _distinct([*models.given.values()])
        )
        optimiser = self.rounds[-2 if following else -1].optimiser
        replies, weights = zip(*(models.returned[i] for i in sorted(models.returned)), strict=True)
        fitting = {}
        for rule in self.rules:
            ours = rule.of(replies, weights)
            if optimiser is not None:
                ours, self._moments[rule] = optimiser.step(start, ours, self._moments.get(rule))
            if any(_is_close(layout, own, ours, start) for own in seen):
                fitting[rule] = ours
        self.rules = [*fitting]
        if fitting:
            ours = fitting[self.rules[0]]
            self.changes_weights |= not all(_is_close(layout, own, ours, start) for own in sent)


def _distinct(models: list[Vector]) -> list[Vector]:
    return [*{id(model): model for model in models}.values()]


def _is_close(layout: Layout, theirs: Vector, ours: Vector, start: Vector) -> bool:
    """Tell whether two models [e] differ only by rounding, beside the step from `start` [e]."""
    floats = (slot.dtype for slot in layout.slots if slot.dtype.startswith("float"))
    rounding = max(np.finfo(kind).eps for kind in ("float32", *floats))
    # [choice] A thousandth of the step is well below what other weights in a mean would change.
    step = max(STEP_SIZE, float(np.abs(ours - start).mean()))
    return theirs is ours or bool(np.allclose(theirs, ours, rtol=16 * rounding, atol=1e-3 * step))
