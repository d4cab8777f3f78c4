"""Flower's server optimisers and robust rules, as panmesh applies them within a bag.

FedAdagrad, FedYogi and FedAdam are of S. J. Reddi et al., "Adaptive federated optimization", 2021.
FedAvgM is of T.-M. H. Hsu, H. Qi and M. Brown, "Measuring the effects of non-identical data
distribution for federated visual classification", 2019.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from peer.aggregation.defence import pool
from peer.aggregation.robust import tolerated
from peer.learning.learner import Vector
from peer.plan import DefencePlan


class Rule(NamedTuple):
    """How replies are combined: a `defence.rule` with its `defence.byzantine`. Only a mean may be
    `weighted`, by the numbers of examples."""

    name: str = "mean"
    byzantine: int = 1
    weighted: bool = False

    @property
    def defence(self) -> DefencePlan:
        """The rule as a plan has it."""
        return DefencePlan.model_validate({"rule": self.name, "byzantine": self.byzantine})

    def of(self, models: Sequence[Vector], weights: Sequence[float]) -> Vector:
        """Return the one model [e] that peers would make of some by this rule."""
        return pool(self.defence, None, models, weights if self.weighted else None)


WEIGHTED_MEAN = Rule(weighted=True)
PLAIN_RULES = (WEIGHTED_MEAN, Rule(), Rule("median"))
"""What any aggregation is compared with, in the order of preference."""
_WEIGHTED_MEANS = ("FedAvg", "FaultTolerantFedAvg", "FedAvgM", "FedAdagrad", "FedYogi", "FedAdam")


class Moments(NamedTuple):
    """The state of the optimiser with this `number`: its first and second moment, each [e]."""

    number: int
    m: Vector
    v: Vector


class Optimiser(NamedTuple):
    """A server optimiser in one round. `kind` is the name of Flower's class, `number` tells the
    app's strategies apart, and `t` is the round as this strategy counts it."""

    kind: str
    number: int
    t: int
    eta: float
    beta_1: float
    beta_2: float = 0.0
    tau: float = 0.0

    def step(self, start: Vector, mean: Vector, last: Moments | None) -> tuple[Vector, Moments]:
        """Return the next model [e] and moments, where replies to `start` [e] have this `mean`."""
        delta = mean - start
        if last is None or last.number != self.number:
            last = Moments(self.number, np.zeros_like(delta), np.zeros_like(delta))
        if self.kind == "FedAvgM":
            m = self.beta_1 * last.m + delta
            return (start + self.eta * m).astype(np.float32), last._replace(m=m)
        m = (self.beta_1 * last.m + (1 - self.beta_1) * delta).astype(np.float32)
        squares = delta**2
        eta = self.eta
        v: Any
        if self.kind == "FedAdagrad":
            v = last.v + squares
        elif self.kind == "FedYogi":
            v = last.v - (1 - self.beta_2) * squares * np.sign(last.v - squares)
        else:
            v = self.beta_2 * last.v + (1 - self.beta_2) * squares
            eta *= math.sqrt(1 - self.beta_2 ** (self.t + 1)) / (1 - self.beta_1 ** (self.t + 1))
        return start + eta * m / (np.sqrt(v) + self.tau), Moments(self.number, m, v)


def optimiser_of(kind: str, strategy: Any, number: int, t: int) -> Optimiser | None:
    """Return the optimiser of a `strategy` whose aggregation by Flower's class `kind` is called."""
    if kind == "FedAvgM" and strategy.server_opt:
        numbers = [strategy.server_learning_rate, strategy.server_momentum]
    elif kind in ("FedAdagrad", "FedYogi", "FedAdam"):
        numbers = [strategy.eta, strategy.beta_1, strategy.beta_2, strategy.tau]
    else:
        return None
    return Optimiser(kind, number, t, *map(float, numbers))


class Known(NamedTuple):
    """Our nearest `rule` to one of Flower's aggregations, and whether it `is_equal` to that."""

    rule: Rule
    is_equal: bool


def known_rule_of(kind: str, strategy: Any, replies: int) -> Known:
    """Return what Flower's class `kind` does with so many `replies`, before any optimiser."""
    if kind == "FedMedian":
        return Known(Rule("median"), is_equal=True)
    if kind == "FedTrimmedAvg":
        return Known(Rule("trimmed-mean", int(strategy.beta * replies)), is_equal=True)
    if kind not in ("Krum", "MultiKrum", "Bulyan"):
        return Known(WEIGHTED_MEAN, is_equal=kind in _WEIGHTED_MEANS)
    # Flower's older strategies speak of clients, and its newer ones of nodes.
    told = vars(strategy)
    byzantine = told.get("num_malicious_nodes", told.get("num_malicious_clients", 0))
    if kind == "Bulyan":
        return Known(Rule("trimmed-mean", 2 * byzantine), is_equal=False)
    kept = told.get("num_nodes_to_select", told.get("num_clients_to_keep", 1))
    if kept <= 1:
        return Known(Rule("krum", byzantine), is_equal=tolerated(replies, byzantine) == byzantine)
    # Ours leaves out as many as may be Byzantine, and counts the others equally.
    return Known(Rule("multi-krum", max(byzantine, replies - kept)), is_equal=False)
