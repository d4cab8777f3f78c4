"""Compares what a ServerApp makes of its replies with what peers would make of them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

import numpy as np

from peer.aggregation.signs import Signs
from peer.learning.flower.arrays import Layout
from peer.learning.flower.server_rules import PLAIN_RULES, Moments, Optimiser, Rule
from peer.learning.learner import Vector

_MOST_TRIMMED = 10
"""[choice] An own trimmed mean is recognised if it leaves out up to so many at each end."""


@dataclass
class Models:
    """The models [e] of one round, by peer: those `given` to train, those `returned` with their
    weights, and those given to be `evaluated`. `shown` ones have been seen on their way."""

    given: dict[int, Vector] = field(default_factory=dict)
    returned: dict[int, tuple[Vector, float]] = field(default_factory=dict)
    evaluated: dict[int, Vector] = field(default_factory=dict)
    shown: list[Vector] = field(default_factory=list)
    optimiser: Optimiser | None = None


class Comparison:
    """What the rounds so far have shown.

    Attributes:
        rules: those that have made what the ServerApp has made, in all `checked` rounds.
        changes_weights: whether a node has got other weights than that result.
        signs: what shows that the ServerApp takes no kind of mean at all.
    """

    def __init__(self) -> None:
        self.rules = [*PLAIN_RULES]
        self.checked = 0
        self.changes_weights = False
        self.signs = Signs()
        self._moments: dict[Rule, Moments] = {}

    def prefer(self, rule: Rule) -> None:
        """Let a rule be the first that rounds are compared with, unless that has begun."""
        if not self.checked and rule not in self.rules[:1]:
            self.rules.insert(0, rule)

    def check(self, layout: Layout, models: Models, following: Mapping[int, Vector]) -> None:
        """Compare a round with our rules. `following` are the models [e] given in the next one."""
        sent = _distinct([*following.values(), *models.evaluated.values()])
        seen = [*models.shown, *sent]
        if not (seen and models.returned):
            return
        start = models.given[min(models.given)]
        replies, weights = zip(*(models.returned[i] for i in sorted(models.returned)), strict=True)
        if not all(np.isfinite(model).all() for model in (start, *replies)):
            return  # peers leave out a model that has diverged
        self.checked += 1
        given = _distinct([*models.given.values()])
        self.changes_weights |= not all(_is_close(layout, model, start, start) for model in given)

        if self.checked == 1:
            cuts = range(1, min(len(replies) // 2, _MOST_TRIMMED + 1))
            self.rules += [Rule("trimmed-mean", cut) for cut in cuts]
        fitting = {}
        for rule in self.rules:
            ours = rule.of(replies, weights)
            if models.optimiser is not None:
                last = self._moments.get(rule)
                ours, self._moments[rule] = models.optimiser.step(start, ours, last)
            if any(_is_close(layout, model, ours, start) for model in seen):
                fitting[rule] = ours
        self.rules = [*fitting]
        if fitting:
            ours = fitting[self.rules[0]]
            self.changes_weights |= not all(_is_close(layout, model, ours, start) for model in sent)
        made = sent[0] if sent else models.shown[-1]
        if np.isfinite(made).all():
            trainable = layout.manifest.trainable
            before, after, *returned = (model[:trainable] for model in (start, made, *replies))
            is_plain = bool(fitting) and not self.changes_weights
            self.signs.observe(before, after, returned, weights, is_plain=is_plain)


def _distinct(models: list[Vector]) -> list[Vector]:
    return [*{id(model): model for model in models}.values()]


def _is_close(layout: Layout, theirs: Vector, ours: Vector, start: Vector) -> bool:
    """Tell whether two models [e] differ only by rounding, beside the step from `start` [e]."""
    floats = (slot.dtype for slot in layout.slots if slot.dtype.startswith("float"))
    rounding = 16 * max(np.finfo(kind).eps for kind in ("float32", *floats))
    # [choice] A thousandth of the step is well below what other weights in a mean would change.
    margin = 1e-3 * np.abs(ours - start).mean() + rounding * np.abs(ours).mean()
    return theirs is ours or bool(np.allclose(theirs, ours, rtol=rounding, atol=float(margin)))
