"""What sites reach without a federation, and with all rows in one place.

All models have the class weights of the peers. The pooled one has the federation's encoding.
"""

from __future__ import annotations

import warnings
from typing import Any

import numpy as np
from sklearn import ensemble

from peer.base.rng import Purpose, generator, integer_seed
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.partition import PeerData
from peer.learning.blend.access import finishing_in
from peer.learning.blend.candidates import CANDIDATES, MEAN, NETWORK
from peer.learning.blend.estimators import Estimator, fit_linear, scores_of
from peer.learning.build import prepare
from peer.learning.training.scoring import class_weights
from peer.learning.training.tasks import unscaled
from peer.plan import Plan

BEST = "best-alone"
OWN_ESTIMATORS = [
    name for name, entry in CANDIDATES.items() if entry.is_own and name not in (NETWORK, MEAN)
]
_MOST_BINS = 255
_FACTORS = 1.0, 0.5, 0.25, 0.125


def alone(
    plan: Plan, dataset: Dataset, index: int, others: Array, model: str | None = None
) -> tuple[dict[str, Array], str]:
    """Return the scores of a site's own estimators by name, and under `BEST` those of its blend
    alone, with that blend's kind. They are of its test rows, and then of the inputs `others`."""
    learner = prepare(plan, index, dealt=True, dataset=dataset, model=model)[0]
    finishing = finishing_in(learner)
    assert finishing is not None
    own, found = finishing.alone, {}
    if NETWORK in own.shares:
        own.train(plan.last + plan.training.fine_tune)
    kinds = {kind: {kind: 1.0} for kind in OWN_ESTIMATORS if kind in own.estimators}
    for name, shares in (kinds | {BEST: own.shares}).items():
        blend = own.blend(shares)
        scores = np.concatenate([own.scores(blend, x) for x in (own.tests(), own.behind(others))])
        found[name] = scores if dataset.target is None else unscaled(scores[:, 0], dataset.target)
    return found, own.kind


def pooled(plan: Plan, dataset: Dataset) -> Array:
    """Return the scores of all test rows by gradient boosting on all training rows.

    It knows the site of a row, as every peer's own model does. The features of a pretrained model
    get the linear model instead: they were made for one.
    """
    if dataset.base is not None:
        scores = _tuned_linear(plan, dataset)
        return scores if dataset.target is None else unscaled(scores[:, 0], dataset.target)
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


def _fitted(model: Any, plan: Plan, data: PeerData, x: Array) -> Array:
    """Fit an estimator; return probabilities [m, classes], or values [m] in the label's unit."""
    y, weights = data.train_y, class_weights(plan, data)
    if not len(x) or np.ptp(y) == 0:
        same = np.full(len(x), y[0])
        return np.eye(data.classes)[same] if data.target is None else unscaled(same, data.target)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "The number of unique classes")
        model.fit(data.train_x, y, sample_weight=None if weights is None else weights[y])
    if data.target is not None:
        return unscaled(model.predict(x), data.target)
    probabilities = np.zeros((len(x), data.classes))
    probabilities[:, model.classes_] = model.predict_proba(x)
    return probabilities


def _tuned_linear(plan: Plan, dataset: Dataset) -> Array:
    """Return the scores of all test rows by a linear model of all training rows. Its penalty has
    the least squared error on three folds of them."""

    def fitted(rows: Array, factor: float) -> Estimator:
        x, y = dataset.train_x[rows] * factor, dataset.train_y[rows]
        data = PeerData(x, y, x[:0], y[:0], dataset.classes, dataset.shape, dataset.class_names)
        return fit_linear(plan, 0, data)

    def error(factor: float) -> float:
        total = 0.0
        for held in np.array_split(every, 3):
            model = fitted(np.setdiff1d(every, held), factor)
            scores = scores_of(model, dataset.train_x[held] * factor)
            total += np.square(scores - np.eye(dataset.classes)[dataset.train_y[held]]).sum()
        return total

    every = generator(plan.seed, Purpose.HELD_OUT).permutation(len(dataset.train_y))
    # Shrinking the inputs raises the penalty by the square. Ridge regression chooses its own.
    factor = min(_FACTORS, key=error) if dataset.target is None else 1.0
    return scores_of(fitted(np.sort(every), factor), dataset.test_x * factor)
