"""The baselines of tables: each site alone, and all rows pooled.

All *scores* are arrays [rows, outputs], of the classes' probabilities or of the standardised label.
A training row's scores come from the models of the other folds, so that they can weigh a blend.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import lightgbm
import numpy as np
import pandas as pd
from numpy.typing import NDArray
from scipy.optimize import nnls
from sklearn.ensemble import ExtraTreesClassifier, ExtraTreesRegressor
from sklearn.linear_model import LogisticRegression, RidgeCV

Array = NDArray[Any]
FOLDS = 5
TEST = -1  # in place of a fold
BOOSTING = {
    "learning_rate": 0.08,
    "num_leaves": 16,
    "min_data_in_leaf": 10,
    "min_data_per_group": 15,
    "lambda_l2": 3,
    "feature_fraction": 0.7,
    "max_bin": 63,
    "num_threads": 1,
    "verbose": -1,
}


@dataclass(frozen=True)
class Rows:
    """A table as numbers: inputs [rows, inputs], true scores, and each row's site and fold."""

    x: Array
    y: Array
    site: Array
    fold: Array

    @property
    def is_regression(self) -> bool:
        return bool(self.y.shape[1] == 1)

    def only(self, chosen: Array) -> "Rows":
        return Rows(self.x[chosen], self.y[chosen], self.site[chosen], self.fold[chosen])


def inputs_of(table: pd.DataFrame) -> Array:
    """Return standardised numbers, and flags for categories and gaps with five training rows."""
    is_training = table.part == "train"
    cells = pd.get_dummies(table.drop(columns=["y", "site", "part"]), dummy_na=True).astype(float)
    filled = cells.fillna(cells[is_training].median()).fillna(0)
    x = np.hstack([filled, cells.isna()])
    is_flag = np.isin(x, [0, 1]).all(axis=0)
    training = x[is_training]
    is_rare = is_flag & (training.sum(axis=0) < 5)
    is_kept = (training.std(axis=0) > 0) & ~is_rare
    scale = np.where(is_flag, 1, training.std(axis=0))
    standardised: Array = (x - training.mean(axis=0))[:, is_kept] / scale[is_kept]
    return standardised.clip(-5, 5)


def standardised_label(values: Any, table: pd.DataFrame) -> Array:
    """Return the scores [m, 1] of values [m] in the unit of the table's label."""
    known = table.y[table.part == "train"]
    scores: Array = (np.asarray(values, dtype=float).reshape(-1, 1) - known.mean()) / known.std()
    return scores


def rows_of(table: pd.DataFrame) -> Rows:
    """Encode a prepared table. Classes and sites are numbered in the order of their names."""
    if pd.api.types.is_numeric_dtype(table.y):
        y = standardised_label(table.y, table)
    else:
        y = pd.get_dummies(table.y).to_numpy(float)
    site = pd.factorize(table.site, sort=True)[0]
    is_test = (table.part == "test").to_numpy()
    draws = pd.Series(np.random.default_rng(0).random(len(table)))
    place = draws.groupby([site, is_test]).rank().to_numpy(int)
    return Rows(inputs_of(table), y, site, np.where(is_test, TEST, (place + site) % FOLDS))


def error_of(scores: Array, rows: Rows) -> float:
    """Return the sites' mean RMSE, or root of the Brier score, on their test rows."""
    is_test = rows.fold == TEST
    squares = pd.Series(((scores - rows.y)[is_test] ** 2).sum(axis=1))
    return float(np.sqrt(squares.groupby(rows.site[is_test]).mean()).mean())


def linear(rows: Rows) -> Any:
    if rows.is_regression:
        return RidgeCV(np.logspace(-1, 3, 9))
    return LogisticRegression(C=0.3, max_iter=60)


def trees(rows: Rows, count: int, leaf: int = 1) -> Any:
    kind = ExtraTreesRegressor if rows.is_regression else ExtraTreesClassifier
    return kind(count, min_samples_leaf=leaf, max_features=0.5, random_state=0)


def fitted_scores(model: Any, rows: Rows, fit_on: Array) -> Array:
    """Fit a model of scikit-learn on the rows of a mask, and return the scores of all rows."""
    if rows.is_regression:
        values: Array = model.fit(rows.x[fit_on], rows.y[fit_on, 0]).predict(rows.x)
        return values[:, None]
    classes = rows.y[fit_on].argmax(axis=1)
    seen = np.unique(classes)
    scores = np.zeros_like(rows.y)
    if len(seen) == 1:
        scores[:, seen] = 1
    else:
        scores[:, seen] = model.fit(rows.x[fit_on], classes).predict_proba(rows.x)
    return scores


def boosted_scores(rows: Rows, fit_on: Array) -> Array:
    """Like `fitted_scores`, with LightGBM, which the other training rows stop early."""
    x = np.column_stack([rows.x, rows.site])
    outputs = rows.y.shape[1]
    label = rows.y[:, 0] if rows.is_regression else rows.y.argmax(axis=1)
    task: dict[str, Any] = {"objective": "multiclass", "num_class": outputs}
    if outputs <= 2:
        task = {"objective": "l2" if rows.is_regression else "binary"}
    held = (rows.fold != TEST) & ~fit_on
    training = lightgbm.Dataset(x[fit_on], label[fit_on], categorical_feature=[rows.x.shape[1]])
    model = lightgbm.train(
        BOOSTING | task,
        training,
        num_boost_round=400,
        valid_sets=[training.create_valid(x[held], label[held])],
        callbacks=[lightgbm.early_stopping(20, verbose=False)],
    )
    scores = np.reshape(model.predict(x), (len(x), -1))
    return np.hstack([1 - scores, scores]) if outputs == 2 else scores


def across_folds(rows: Rows, fit: Callable[[Array], Array]) -> Array:
    """Return the scores of `fit(mask)`, where test rows get the mean of the folds' models."""
    is_test = rows.fold == TEST
    scores = np.zeros_like(rows.y)
    for fold in range(FOLDS):
        held = rows.fold == fold
        found = fit(~is_test & ~held)
        scores[held] = found[held]
        scores[is_test] += found[is_test] / FOLDS
    return scores


def blend(candidates: list[Array], rows: Rows) -> Array:
    """Return the weighted mean of the candidates that has the least error on the training rows."""
    is_training = rows.fold != TEST
    misses = np.column_stack([(scores - rows.y)[is_training].ravel() for scores in candidates])
    # The added equation keeps the weights from zero. Scaled to a sum of 1, they are the best ones.
    equations = np.vstack([misses, np.ones(len(candidates))])
    weights, _ = nnls(equations, np.append(np.zeros(len(misses)), 1))
    mean: Array = np.average(candidates, axis=0, weights=weights)
    return mean


def own_models(rows: Rows) -> Array:
    """Return the scores [3, rows, outputs] of a site's linear model, trees and their blend."""
    is_test = rows.fold == TEST

    def scores_of(in_folds: Any, at_last: Any) -> Array:
        scores = across_folds(rows, lambda mask: fitted_scores(in_folds, rows, mask))
        scores[is_test] = fitted_scores(at_last, rows, ~is_test)[is_test]
        return scores

    both = [scores_of(linear(rows), linear(rows)), scores_of(trees(rows, 15), trees(rows, 100))]
    return np.stack([*both, blend(both, rows)])


def error_alone(rows: Rows) -> float:
    """Return the error of the kind of `own_models` that is best on the table's test rows."""
    kinds = np.zeros((3, *rows.y.shape))
    for site in np.unique(rows.site):
        is_own = rows.site == site
        kinds[:, is_own] = own_models(rows.only(is_own))
    return min(error_of(scores, rows) for scores in kinds)


def pooled_blend(rows: Rows) -> Array:
    """Return the scores of a blend of LightGBM, a linear model and trees, which know the site."""
    x = np.hstack([rows.x, pd.get_dummies(rows.site)])
    with_site = Rows(x, rows.y, rows.site, rows.fold)
    candidates = [
        across_folds(rows, lambda mask: boosted_scores(rows, mask)),
        across_folds(rows, lambda mask: fitted_scores(linear(rows), with_site, mask)),
        across_folds(rows, lambda mask: fitted_scores(trees(rows, 25, leaf=2), with_site, mask)),
    ]
    return blend(candidates, rows)


def error_pooled(rows: Rows, group_of_row: Array) -> float:
    """Return the error of one pooled blend for each group."""
    scores = np.zeros_like(rows.y)
    for group in np.unique(group_of_row):
        is_member = group_of_row == group
        scores[is_member] = pooled_blend(rows.only(is_member))
    return error_of(scores, rows)
