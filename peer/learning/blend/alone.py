"""The best model that a site can make of its table alone: the network, or one of its estimators.

Verdicts and `simulate sites` compare with the same one. No test row enters the choice.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import numpy as np

from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend.candidates import LINEAR, NETWORK, own_estimators
from peer.learning.blend.estimators import MOST_ROWS, scores_of
from peer.learning.learner import Learner, Vector
from peer.learning.training.scoring import class_weights
from peer.learning.training.tasks import CLASSIFICATION
from peer.plan import FinalPlan, Plan
from peer.plan.methods import ALONE

FOLDS = 3
_FEW_SITES = 40
"""[choice] With more sites one fold is held out, not each in turn: their errors average out."""

MakeLearner = Callable[[Plan, PeerData], Learner]
"""Returns an unused learner of a peer's model, for another plan and other samples."""


def plan_alone(plan: Plan) -> Plan:
    """Return the plan by which a peer trains the same network alone, on all its samples."""
    return plan.model_copy(update={"method": ALONE, "final": FinalPlan(blend=False)})


def last_round(plan: Plan) -> int:
    """Return the number of a peer's last training, with those of training.fine_tune."""
    return plan.rounds + plan.training.fine_tune


def trained(learner: Learner, plan: Plan, model: Vector, rounds: range) -> Vector:
    """Return `model` [e] after the local training of `rounds`, without those that diverge."""
    for t in rounds:
        fitted = learner.fit(model, t)
        with np.errstate(all="ignore"):
            square = np.einsum("i,i->", fitted, fitted, dtype=np.float64)
        model = fitted if square <= plan.network.norm_limit**2 else model
    return model


def part_of(data: PeerData, rows: Array) -> PeerData:
    """Return the data with only these training `rows`, and no test rows."""
    return replace(
        data, train_x=data.train_x[rows], train_y=data.train_y[rows],
        test_x=data.test_x[:0], test_y=data.test_y[:0],
    )  # fmt: skip


def network_scores(outputs: Array, *, classifies: bool) -> Array:
    """Return a network's outputs [m, k] as an estimator's scores; finite, whatever they are."""
    finite = np.nan_to_num(outputs.astype(np.float64), posinf=0.0, neginf=0.0)
    return CLASSIFICATION.scores(finite) if classifies else finite


def residuals(plan: Plan, data: PeerData, scores: Array, labels: Array) -> Array:
    """Return the errors [m, k] of scores [m, k], whose squares sum to the Brier score or the
    squared error. Classes have the weights that they have in the training on `data`."""
    if labels.dtype.kind == "f":
        return np.asarray(scores - labels[:, None])
    errors: Array = scores.copy()
    errors[np.arange(len(labels)), labels] -= 1
    weights = class_weights(plan, data)
    return errors if weights is None else errors * np.sqrt(weights[labels])[:, None]


def _scores_alone(
    kind: str, plan: Plan, index: int, data: PeerData, x: Array, *, make: MakeLearner
) -> Array:
    """Return the scores [m, k] that a model of this kind gives inputs x [m, inputs], after peer
    `index` has trained it on `data` alone."""
    if kind != NETWORK:
        return scores_of(own_estimators(plan)[kind].fit(plan, index, data), x)
    learner: Any = make(plan_alone(plan), data)
    model = trained(learner, plan, learner.initial(), range(1, last_round(plan) + 1))
    return network_scores(learner.outputs(model, x), classifies=data.train_y.dtype.kind != "f")


def best_kind(plan: Plan, index: int, data: PeerData, make: MakeLearner) -> str:
    """Return the kind of model with the least squared `residuals` on held-out training rows."""
    count = len(data.train_y)
    if count < 2 * FOLDS:
        return LINEAR
    # Neighbours in time are alike, so a split by time holds out blocks of rows.
    order = generator(plan.seed, Purpose.HELD_OUT, index=index).permutation(count)[:MOST_ROWS]
    folds = np.array_split(np.sort(order) if plan.table.split_by_time else order, FOLDS)
    errors = dict.fromkeys((*own_estimators(plan), NETWORK), 0.0)
    for held in folds if plan.n <= _FEW_SITES else folds[-1:]:
        part = part_of(data, np.setdiff1d(order, held))
        for kind in errors:
            found = _scores_alone(kind, plan, index, part, data.train_x[held], make=make)
            errors[kind] += float(np.square(residuals(plan, data, found, data.train_y[held])).sum())
    return min(errors, key=errors.__getitem__)
