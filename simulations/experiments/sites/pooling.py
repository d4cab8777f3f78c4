"""What one model reaches with the rows of all sites in one place.

The models have the federation's encoding and the plan's class weights. On a table they know the
site of a row, as every peer's own model does.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import numpy as np
from threadpoolctl import threadpool_limits

from peer.base.rng import Purpose, generator, integer_seed
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.partition import PeerData
from peer.learning.blend.estimator import scores_of
from peer.learning.training.scoring import row_weights
from peer.learning.training.tasks import unscaled
from peer.plan import Plan

BOOSTING = "pooled-boosting"
LINEAR = "pooled-linear"
_MOST_BINS = 255
_FACTORS = 1.0, 0.5, 0.25, 0.125
"""[choice] Shrinking the inputs of a logistic regression raises its penalty by the square."""
_FOLDS = 3
"""[choice] Folds of the training rows at most, on which the models are compared."""
_ENOUGH_HELD = 600
"""[choice] Held-out rows of a table after which no further fold is fitted."""
_MOST_TRIED = 20_000
"""[choice] Rows of a table that a fold fits at most."""
_HASTE = 4
"""[choice] In a fold, boosting takes steps that are so many times longer, and as many fewer."""
_MOST_INDICATORS = 20_000_000
"""[choice] Rows times the sites that have an intercept of their own, which are the largest."""

Predictor = Callable[[PeerData, Array], Array]
"""Fits the training rows, and returns the scores [m, k] of inputs [m, inputs]."""


class Pooled(NamedTuple):
    """The `scores` of all test rows by the name of each model, and the name of the `best`.

    Scores are probabilities [m, classes], or values [m] in the label's unit.
    """

    scores: dict[str, Array]
    best: str


class _Fold(NamedTuple):
    fitted: Array
    held: Array


def pooled(plan: Plan, dataset: Dataset) -> Pooled:
    """Fit a linear model and gradient boosting on all training rows. The best one has the least
    squared error, or Brier score, on held-out training rows.

    The features of a pretrained model get only the linear model: they were made for one.
    """
    is_table = dataset.base is None
    folds = _folds_of_table(plan, dataset) if is_table else _folds_of_features(plan, dataset)
    x, test_x = _with_intercepts(dataset) if is_table else (dataset.train_x, dataset.test_x)
    by_factor: dict[float, float] = {}
    # Ridge regression chooses its own penalty.
    for factor in _FACTORS if dataset.target is None else _FACTORS[:1]:
        by_factor[factor] = _held_error(plan, dataset, x, folds, partial(_linear, plan, factor))
        if by_factor[factor] > min(by_factor.values()):
            break
    factor = min(by_factor, key=by_factor.__getitem__)
    scores = {LINEAR: _linear(plan, factor, _training(dataset, x), test_x)}
    best = LINEAR
    if is_table:
        x = np.column_stack([np.asarray(dataset.train_group), dataset.train_x])
        test_x = np.column_stack([np.asarray(dataset.test_group), dataset.test_x])
        scores = {BOOSTING: _boosting(plan, 1, _training(dataset, x), test_x)} | scores
        if (
            _held_error(plan, dataset, x, folds, partial(_boosting, plan, _HASTE))
            < by_factor[factor]
        ):
            best = BOOSTING
    if dataset.target is not None:
        scores = {name: unscaled(found[:, 0], dataset.target) for name, found in scores.items()}
    return Pooled(scores, best)


def _with_intercepts(dataset: Dataset) -> tuple[Array, Array]:
    """Return the training and the test inputs, with an indicator of each site behind them."""
    train_sites = np.asarray(dataset.train_group)
    test_sites = np.asarray(dataset.test_group)
    by_size = np.argsort(-np.bincount(train_sites), kind="stable")
    marked = by_size[: _MOST_INDICATORS // len(train_sites)]
    return (
        np.hstack([dataset.train_x, train_sites[:, None] == marked]),
        np.hstack([dataset.test_x, test_sites[:, None] == marked]),
    )


def _folds_of_features(plan: Plan, dataset: Dataset) -> list[_Fold]:
    order = generator(plan.seed, Purpose.HELD_OUT).permutation(len(dataset.train_y))
    return [_Fold(np.setdiff1d(order, held), held) for held in np.array_split(order, _FOLDS)]


def _folds_of_table(plan: Plan, dataset: Dataset) -> list[_Fold]:
    """Hold out training rows as the test rows were: whole subjects, or a site's latest rows.
    Otherwise boosting would win by remembering a row's neighbours."""
    rng = generator(plan.seed, Purpose.HELD_OUT)
    units = np.arange(len(dataset.train_y))
    if dataset.train_unit is not None:
        units = np.unique(dataset.train_unit, return_inverse=True)[1]
    fold_of_row = rng.permutation(units.max() + 1)[units] % _FOLDS
    for site in filter(dataset.is_in_time, range(plan.n)):
        rows = np.flatnonzero(dataset.train_group == site)
        fold_of_row[rows] = -1
        fold_of_row[rows[len(rows) - len(rows) // _FOLDS :]] = 0
    folds: list[_Fold] = []
    for number in range(_FOLDS):
        held = np.flatnonzero(fold_of_row == number)
        fitted = rng.permutation(np.flatnonzero(fold_of_row != number))[:_MOST_TRIED]
        if len(held) and len(fitted) and sum(len(fold.held) for fold in folds) < _ENOUGH_HELD:
            folds.append(_Fold(np.sort(fitted), held))
    return folds


def _training(dataset: Dataset, x: Array, rows: Array | slice = slice(None)) -> PeerData:
    """Return some training rows, of the inputs x [all, inputs], as if one peer had them."""
    return PeerData(
        train_x=x[rows],
        train_y=dataset.train_y[rows],
        test_x=x[:0],
        test_y=dataset.train_y[:0],
        classes=dataset.classes,
        shape=x.shape[1:],
        class_names=dataset.class_names,
        target=dataset.target,
        encoding=dataset.encoding,
    )


def _held_error(
    plan: Plan, dataset: Dataset, x: Array, folds: Sequence[_Fold], predict: Predictor
) -> float:
    """Return the sum of the squared errors, or Brier scores, of the folds' held-out rows."""
    weights = row_weights(plan, _training(dataset, x))
    total = 0.0
    for fitted, held in folds:
        scores = predict(_training(dataset, x, fitted), x[held])
        errors = np.square(scores - _as_scores(dataset.train_y[held], dataset.classes)).sum(axis=1)
        total += float(errors.sum() if weights is None else errors @ weights[held])
    return total


def _as_scores(y: Array, classes: int) -> Array:
    """Return the scores [m, k] of a model that knows the labels y [m]."""
    return y[:, None] if y.dtype.kind == "f" else np.eye(classes)[y]


def _linear(plan: Plan, factor: float, data: PeerData, x: Array) -> Array:
    from peer.tables.models.estimators import fit_linear

    model = fit_linear(plan, 0, replace(data, train_x=data.train_x * factor))
    return scores_of(model, x * factor)


def _boosting(plan: Plan, haste: int, data: PeerData, x: Array) -> Array:
    """The first input is the number of the site."""
    from sklearn.ensemble import HistGradientBoostingClassifier, HistGradientBoostingRegressor

    y = data.train_y
    if not len(x) or np.ptp(y) == 0:
        return _as_scores(np.full(len(x), y[0]), data.classes)
    classifies = data.target is None
    kind = HistGradientBoostingClassifier if classifies else HistGradientBoostingRegressor
    # Early stopping holds out a tenth of every class; without the penalty rare classes diverge.
    rarest = np.unique(y, return_counts=True)[1].min() if classifies else len(y)
    model = kind(
        learning_rate=0.1 * haste,
        max_iter=100 // haste,
        n_iter_no_change=10 // haste,
        categorical_features=[0] if plan.n <= _MOST_BINS else None,
        l2_regularization=1.0,
        early_stopping=bool(rarest >= 10 and len(y) >= 500),
        random_state=integer_seed(plan.seed, Purpose.ESTIMATOR),
    )
    # A caller's limit does not cover scikit-learn's threads, if that has only been loaded here.
    with warnings.catch_warnings(), threadpool_limits(1, "openmp"):
        warnings.filterwarnings("ignore", "The number of unique classes")
        model.fit(data.train_x, y, sample_weight=row_weights(plan, data))
        if not classifies:
            return np.asarray(model.predict(x)[:, None])
        probabilities = np.zeros((len(x), data.classes))
        probabilities[:, model.classes_] = model.predict_proba(x)
    return probabilities
