"""What sites reach without a federation, and with all rows in one place.

All models see the inputs and the class weights that the peers have.
"""

from __future__ import annotations

import warnings
from dataclasses import replace
from typing import Any

import numpy as np
from sklearn import ensemble, linear_model
from sklearn.exceptions import ConvergenceWarning

from peer.learning.build import prepare
from peer.learning.datasets.dataset import Array, Dataset
from peer.learning.partition import PeerData, deal
from peer.learning.training.scoring import class_weights
from peer.learning.training.tasks import task_for, unscaled
from peer.plan import Plan
from peer.rng import Purpose, generator, integer_seed
from peer.rounds.final_step import final_model

NETWORK, LINEAR, TREES = "network", "linear", "trees"
FOLDS = 3
_FEW_SITES = 40
"""[choice] With more sites one fold is held out, not each in turn: their errors average out."""
_TREE_ROWS = 20_000
"""Rows of one tree, and of the choice, at most."""
_MOST_BINS = 255


def alone(plan: Plan, dataset: Dataset, index: int, x: Array) -> tuple[dict[str, Array], str]:
    """Return the scores that a site's linear model and trees give inputs x [m, width], and which of
    these two and the network is best on held-out training rows (Brier score, or squared error)."""
    data = deal(dataset, plan, index, own=False)
    scores = {kind: _scores(kind, plan, data, index, x) for kind in (LINEAR, TREES)}
    count = len(data.train_y)
    if count < 2 * FOLDS:
        return scores, LINEAR
    # Neighbours in time are alike, so a split by time holds out blocks of rows.
    order = generator(plan.seed, Purpose.HELD_OUT, index=index).permutation(count)[:_TREE_ROWS]
    folds = np.array_split(np.sort(order) if plan.table.split_by_time else order, FOLDS)
    errors = dict.fromkeys((LINEAR, TREES, NETWORK), 0.0)
    weights = class_weights(plan, data)
    for held in folds if plan.n <= _FEW_SITES else folds[-1:]:
        rest, y = np.setdiff1d(order, held), data.train_y[held]
        part = replace(data, train_x=data.train_x[rest], train_y=data.train_y[rest])
        truth = np.eye(data.classes)[y] if data.target is None else unscaled(y, data.target)
        for kind in errors:
            found = _scores(kind, plan, part, index, data.train_x[held])
            squares = np.square(found - truth).reshape(len(y), -1).sum(axis=1)
            errors[kind] += float((squares if weights is None else squares * weights[y]).sum())
    return scores, min(errors, key=errors.__getitem__)


def pooled(plan: Plan, dataset: Dataset) -> Array:
    """Return the scores of all test rows by gradient boosting on all training rows.

    It knows the site of a row, as every peer's own model does.
    """
    assert dataset.train_group is not None and dataset.test_group is not None
    x = np.column_stack([dataset.train_group, dataset.train_x])
    data = PeerData(
        x, dataset.train_y, x[:0], dataset.test_y[:0], dataset.classes, x.shape[1:],
        dataset.class_names, dataset.target,
    )  # fmt: skip
    classifies = data.target is None
    kind = (
        ensemble.HistGradientBoostingClassifier
        if classifies
        else ensemble.HistGradientBoostingRegressor
    )
    # Early stopping holds out a tenth of every class; without the penalty rare classes diverge.
    rarest = np.unique(data.train_y, return_counts=True)[1].min() if classifies else len(x)
    model = kind(
        categorical_features=[0] if plan.n <= _MOST_BINS else None,
        l2_regularization=1.0,
        early_stopping=bool(rarest >= 10 and len(x) >= 500),
        random_state=integer_seed(plan.seed, Purpose.ESTIMATOR),
    )
    return _fitted(model, plan, data, np.column_stack([dataset.test_group, dataset.test_x]))


def _scores(kind: str, plan: Plan, data: PeerData, index: int, x: Array) -> Array:
    if kind == NETWORK:
        return _network(plan, data, index, x)
    classifies, count = data.target is None, len(data.train_y)
    if kind == TREES:
        forest = ensemble.ExtraTreesClassifier if classifies else ensemble.ExtraTreesRegressor
        sampled = {"bootstrap": True, "max_samples": _TREE_ROWS} if count > _TREE_ROWS else {}
        seed = integer_seed(plan.seed, Purpose.ESTIMATOR, index=index)
        model = forest(random_state=seed, **sampled)
    elif classifies:
        model = linear_model.LogisticRegression(max_iter=300)
    else:
        model = linear_model.RidgeCV(np.logspace(-2, 4, 13))
        data = replace(data, train_x=data.train_x.astype(np.float64))
    return _fitted(model, plan, data, x)


def _fitted(model: Any, plan: Plan, data: PeerData, x: Array) -> Array:
    """Fit an estimator; return probabilities [m, classes], or values [m] in the label's unit."""
    y, weights = data.train_y, class_weights(plan, data)
    if not len(x) or np.ptp(y) == 0:
        same = np.full(len(x), y[0])
        return np.eye(data.classes)[same] if data.target is None else unscaled(same, data.target)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ConvergenceWarning)
        warnings.filterwarnings("ignore", "The number of unique classes")
        model.fit(data.train_x, y, sample_weight=None if weights is None else weights[y])
    if data.target is not None:
        return unscaled(model.predict(x), data.target)
    probabilities = np.zeros((len(x), data.classes))
    probabilities[:, model.classes_] = model.predict_proba(x)
    return probabilities


def _network(plan: Plan, data: PeerData, index: int, x: Array) -> Array:
    """Return the scores of the plan's model after all rounds on `data` alone."""
    own = Dataset(
        data.train_x, data.train_y, x[:0], data.train_y[:0], data.classes, data.shape,
        data.class_names,
    )  # fmt: skip
    learner: Any = prepare(plan, index, dataset=own)[0]
    model = learner.initial()
    for t in range(1, plan.rounds + 1):
        model = learner.fit(model, t)
    model = final_model(plan, plan.rounds, learner, model)
    return task_for(plan).scores(learner.outputs(model, x), data.target)
