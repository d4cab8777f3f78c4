"""Linear models and trees as plain arrays, and how scikit-learn fits a site's own.

So they are stored without pickle, and one definition predicts with numpy and in a torch export.
This module is the part `StoredEstimators`.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from inspect import signature
from typing import Any, NamedTuple

import numpy as np

from peer.base.rng import Purpose, integer_seed
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend.blend import COMMON, within
from peer.learning.blend.candidates import MEAN
from peer.learning.blend.estimator import Estimator, scores_of
from peer.learning.learner import LocalState
from peer.learning.training.scoring import row_weights
from peer.plan import Plan
from peer.tables.models.extra_trees import grow_trees
from peer.tables.models.forward_ridge import FEWEST_ROWS, Ridge, forward_ridge
from peer.tables.models.logarithm import LINK, Exponential, LogLabels
from peer.tables.models.selection import chosen_bends, chosen_inputs

MOST_ROWS = 20_000
"""Rows of one tree at most."""
_MOST_CELLS = 200_000
"""The same of rows times classes: scikit-learn keeps all class shares at every node."""
_WHOLE_ROWS = 1800
_MOST_BYTES = 6_000_000
"""Trees of up to so many rows grow until their leaves are pure, which takes less than 9 MB. Those
of more rows get leaves of several rows, so many that they stay within the bytes."""
_ABSENT = -1e4
"""Logit of a class that the site has never seen."""


class Linear(NamedTuple):
    """Logistic or ridge regression: `weight` [inputs, k] and `bias` [k]."""

    weight: Any
    bias: Any

    def scores(self, x: Any, xp: Any) -> Any:
        """Return the scores [m, k] of inputs [m, inputs]; `xp` is numpy or torch."""
        return _scores(x @ self.weight + self.bias, xp)

    def check(self, inputs: int, k: int) -> None:
        """Raise ValueError unless it is a model of so many inputs and outputs."""
        if (self.weight.shape, self.bias.shape) != ((inputs, k), (k,)):
            raise ValueError("a linear model of another shape")


class Bent(NamedTuple):
    """A ridge regression with bends. To the model of `weight` and `bias` it adds the terms
    |x[feature] - knot|, both [bends], times their `slope` [bends, 1]."""

    weight: Any
    bias: Any
    feature: Any
    knot: Any
    slope: Any

    def scores(self, x: Any, xp: Any) -> Any:
        """Return the numbers [m, 1] of inputs [m, inputs]; `xp` is numpy or torch."""
        return x @ self.weight + self.bias + xp.abs(x[:, self.feature] - self.knot) @ self.slope

    def check(self, inputs: int, k: int) -> None:
        """Raise ValueError unless it is a model of so many inputs and of one number."""
        Linear(self.weight, self.bias).check(inputs, k)
        feature = self.feature
        bends = self.feature.size
        shapes = feature.shape, self.knot.shape, self.slope.shape, k
        if not bends or shapes != ((bends,), (bends,), (bends, 1), 1):
            raise ValueError("bends of another shape")
        if feature.dtype.kind != "i" or feature.min() < 0 or feature.max() >= inputs:
            raise ValueError("bends whose features lead nowhere")


class Forest(NamedTuple):
    """Trees whose nodes are numbered together, from the `roots` [trees] on.

    An input goes to `left` [nodes] if its `feature` is at most the `threshold`, else to `right`. A
    leaf is its own child, and has row `leaf` of `values` [distinct, k]. `levels` is
    range(depth): an export can loop over a shape, but not over a value.
    """

    roots: Any
    feature: Any
    threshold: Any
    left: Any
    right: Any
    leaf: Any
    values: Any
    levels: Any

    def scores(self, x: Any, xp: Any) -> Any:
        """Return the scores [m, k] of inputs [m, inputs]; `xp` is numpy or torch."""
        rows = xp.arange(x.shape[0])[:, None]
        node = self.roots + 0 * rows
        for _ in range(self.levels.shape[0]):
            goes_left = x[rows, self.feature[node]] <= self.threshold[node]
            node = xp.where(goes_left, self.left[node], self.right[node])
        return self.values[self.leaf[node]].mean(1)

    def check(self, inputs: int, k: int) -> None:
        """Raise ValueError unless it is a model of so many inputs and outputs."""
        nodes = self.threshold.size
        of_nodes = (self.feature, self.threshold, self.left, self.right, self.leaf)
        if {part.shape for part in of_nodes} != {(nodes,)} or self.values.shape[1:] != (k,):
            raise ValueError("trees of another shape")
        ends = {"roots": nodes, "left": nodes, "right": nodes, "levels": min(nodes, MOST_ROWS)}
        for name, end in (ends | {"feature": inputs, "leaf": len(self.values)}).items():
            part = getattr(self, name)
            plain = part.dtype.kind == "i" and part.ndim == 1 and 0 < part.size <= nodes
            if not plain or part.min() < 0 or part.max() >= end:
                raise ValueError(f"trees whose {name} lead nowhere")


class Boosted(NamedTuple):
    """The linear model of `weight` and `bias`, plus one leaf of each tree.

    A tree is a heap of n nodes from 1 on, in `feature` and `threshold` [trees, n]. Its n leaves are
    rows of `values` [trees n, k]. `levels` is range(depth), as in a `Forest`.
    """

    weight: Any
    bias: Any
    feature: Any
    threshold: Any
    values: Any
    levels: Any

    def scores(self, x: Any, xp: Any) -> Any:
        """Return the scores [m, k] of inputs [m, inputs]; `xp` is numpy or torch."""
        trees, n = self.feature.shape
        rows = xp.arange(x.shape[0])[:, None]
        heaps = xp.arange(trees) * n
        feature = self.feature.reshape(-1)
        threshold = self.threshold.reshape(-1)
        node = 1 + 0 * (heaps + rows)
        for _ in range(self.levels.shape[0]):
            at = heaps + node
            node = 2 * node + xp.where(x[rows, feature[at]] > threshold[at], 1, 0)
        return _scores(x @ self.weight + self.bias + self.values[heaps + node - n].sum(1), xp)

    def check(self, inputs: int, k: int) -> None:
        """Raise ValueError unless it is a model of so many inputs and outputs."""
        Linear(self.weight, self.bias).check(inputs, k)
        feature = self.feature
        n = 2 ** min(self.levels.size, 32)
        shapes = feature.shape[1:], self.threshold.shape, self.values.shape, self.levels.ndim
        if shapes != ((n,), feature.shape, (feature.size, k), 1) or not feature.size:
            raise ValueError("trees of another shape")
        if feature.dtype.kind != "i" or feature.min() < 0 or feature.max() >= inputs:
            raise ValueError("trees whose features lead nowhere")


def _scores(z: Any, xp: Any) -> Any:
    """Return numbers [m, 1] as they are, and the probabilities of logits [m, k]."""
    if z.shape[1] == 1:
        return z
    odds = xp.exp(z - xp.amax(z, 1)[:, None])
    return odds / odds.sum(1)[:, None]


@contextmanager
def _quietly() -> Iterator[None]:
    """Fit without scikit-learn's warnings about small sites, and without its slow checks."""
    from sklearn import config_context
    from sklearn.exceptions import ConvergenceWarning

    with warnings.catch_warnings(), config_context(skip_parameter_validation=True):
        warnings.simplefilter("ignore", ConvergenceWarning)
        warnings.filterwarnings("ignore", "The number of unique classes")
        yield


def fit_mean(plan: Plan, _index: int, data: PeerData) -> Linear:
    """Return the model that answers every row with the labels' mean, or the classes' shares."""
    y = data.train_y
    if y.dtype.kind == "f":
        bias = np.full(1, y.mean(dtype=np.float64))
    else:
        counts = np.bincount(y, row_weights(plan, data), data.classes)
        bias = np.where(counts > 0, np.log(counts.clip(1e-30)), _ABSENT)
    return Linear(np.zeros((data.shape[0], len(bias))), bias)


@_quietly()
def fit_linear(plan: Plan, _index: int, data: PeerData) -> Estimator:
    """Return the linear model of the training rows. Under an adaptive plan it may leave out idle
    inputs and have bends, and it learns the label's logarithm where the encoding has that."""
    if data.train_y.dtype.kind != "f":
        return _logistic(plan, data)
    if (logs := LogLabels.of(data)) is None:
        return _ridge(plan, data.train_x, data.train_y, in_time=data.in_time)
    z = logs.logged(data.train_y)
    model = _ridge(plan, data.train_x, z, in_time=data.in_time)
    return Exponential(model, logs.link(z, z - scores_of(model, data.train_x)[:, 0]))


def _inputs_in_use(plan: Plan, x: Array, y: Array) -> Array:
    chosen = chosen_inputs(x, y) if plan.adaptive else None
    return np.arange(x.shape[1]) if chosen is None else chosen


def _ridge(plan: Plan, x: Array, y: Array, *, in_time: bool) -> Linear | Bent:
    """Return the ridge regression whose penalty is chosen by leaving one row out; under an
    adaptive plan, that of rows `in_time` by predicting forward."""
    from sklearn.linear_model import RidgeCV

    weight = np.zeros((x.shape[1], 1))
    if not np.ptp(y):
        return Linear(weight, np.full(1, y[0], dtype=np.float64))
    used = _inputs_in_use(plan, x, y[:, None])
    bends = chosen_bends(x, y, used) if plan.adaptive else None
    if bends is None:
        terms = x.take(used, axis=1)
    else:
        used = np.union1d(used, bends.feature)
        terms = np.hstack([x[:, used], bends.terms(x)])
    penalties = np.logspace(-2, 4, 13)
    if in_time and plan.adaptive and len(y) >= FEWEST_ROWS:
        ridge = forward_ridge(terms.astype(np.float64), y, penalties)
    else:
        fitted = RidgeCV(penalties).fit(terms.astype(np.float64), y)
        ridge = Ridge(fitted.coef_, fitted.intercept_)
    weight[used, 0] = ridge.slopes[: len(used)]
    bias = np.full(1, ridge.intercept, dtype=np.float64)
    if bends is None:
        return Linear(weight, bias)
    return Bent(weight, bias, *bends, ridge.slopes[len(used) :, None].copy())


def _logistic(plan: Plan, data: PeerData) -> Linear:
    from sklearn.linear_model import LogisticRegression

    x = data.train_x
    y = data.train_y
    weight = np.zeros((x.shape[1], data.classes))
    bias = np.full(data.classes, _ABSENT)
    bias[y] = 0.0
    if np.ptp(y):
        seen = np.unique(y)
        fitted = seen[1:] if len(seen) == 2 else seen  # of two classes, the first has the logit 0
        used = _inputs_in_use(plan, x, (y[:, None] == fitted).astype(np.float64))
        model = LogisticRegression(max_iter=300)
        model.fit(x.take(used, axis=1), y, sample_weight=row_weights(plan, data))
        weight[np.ix_(used, fitted)] = model.coef_.T
        bias[fitted] = model.intercept_
    return Linear(weight, bias)


@_quietly()
def fit_forest(plan: Plan, index: int, data: PeerData, count: int = 100) -> Forest:
    """Return `count` extra trees of the training rows of peer `index`."""
    classifies = data.train_y.dtype.kind != "f"
    most = min(MOST_ROWS, _MOST_CELLS // len(np.unique(data.train_y)) if classifies else MOST_ROWS)
    rows = len(data.train_y)
    k = data.classes if classifies else 1
    options: dict[str, Any] = {"bootstrap": True, "max_samples": most} if rows > most else {}
    if rows > _WHOLE_ROWS:  # a leaf brings two nodes of 20 bytes, and k values
        options["min_samples_leaf"] = -(-min(rows, most) * 100 * (40 + 8 * k) // _MOST_BYTES)
    if plan.final.sums and classifies:  # [choice] better than scikit-learn's default
        options["max_features"] = 0.5
    seed = integer_seed(plan.seed, Purpose.ESTIMATOR, index=index)
    weights = row_weights(plan, data)
    labels = data.train_y
    # Of two classes, Gini's impurity is the variance of one's indicator. scikit-learn's regressor
    # spares the checks of the labels, which take longer than growing a small tree.
    by_indicator = plan.final.sums and classifies and len(np.unique(labels)) == 2
    if by_indicator:
        labels = (labels == labels.max()).astype(np.float64)
    trees = grow_trees(count, data.train_x, labels, weights, seed=seed, **options)
    sizes = [tree.node_count for tree in trees]
    roots = np.cumsum([0, *sizes[:-1]])

    def joined(name: str) -> Array:
        return np.concatenate([getattr(tree, name) for tree in trees])

    is_leaf = joined("children_left") < 0
    first = np.repeat(roots, sizes)
    left, right = (
        np.where(is_leaf, np.arange(len(first)), first + joined(name))
        for name in ("children_left", "children_right")
    )
    # Most leaves are pure, so few rows of values are distinct.
    at_leaves = np.concatenate([tree.value[tree.children_left < 0, 0] for tree in trees])
    keys = at_leaves.view(f"V{at_leaves.strides[0]}").ravel()
    leaf = np.zeros(len(first), dtype=np.int64)
    _, distinct, leaf[is_leaf] = np.unique(keys, return_index=True, return_inverse=True)
    values = at_leaves[distinct]
    if classifies:
        shares = np.hstack([1 - values, values]).clip(0) if by_indicator else values
        values = np.zeros((len(values), data.classes))
        values[:, np.unique(data.train_y)] = shares / shares.sum(axis=1, keepdims=True)
    # Inputs are float32: a threshold that is rounded down parts them as before.
    exact = joined("threshold")
    near = exact.astype(np.float32)
    threshold = np.where(near > exact, np.nextafter(near, np.float32(-np.inf)), near)
    levels = np.arange(max(1, *(tree.max_depth for tree in trees)))
    found = Forest(roots, joined("feature").clip(0), threshold, left, right, leaf, values, levels)
    return Forest(*(part.astype(np.int32) if part.dtype.kind == "i" else part for part in found))


def try_forest(plan: Plan, index: int, data: PeerData) -> Forest:
    """Return trees that are only weighed. [choice] Beside the many candidates from sums, a quarter
    of them tells nearly as much."""
    return fit_forest(plan, index, data, 25 if plan.final.sums else 100)


class Recipe(NamedTuple):
    """How a site makes an `EstimatorCandidate`. `fit(plan, index, data)` fits it to the training
    rows of peer `index`, and returns a `model`, whose class says how it is scored, stored and
    exported. `trial` fits a quicker one, which is only weighed."""

    model: type[Estimator]
    fit: Callable[[Plan, int, PeerData], Estimator]
    trial: Callable[[Plan, int, PeerData], Estimator] | None = None


RECIPES = {
    "linear": Recipe(Linear, fit_linear),
    "trees": Recipe(Forest, fit_forest, trial=try_forest),
    MEAN: Recipe(Linear, fit_mean),
}
"""By the names in `peer.learning.blend.candidates`."""

_FROM_SUMS: dict[str, type[Estimator]] = {
    "common-linear": Linear,
    "personal-linear": Linear,
    "common-trees": Boosted,
    "personal-trees": Boosted,
    "group-linear": Linear,
    "group-trees": Boosted,
    "personal-group-trees": Boosted,
}


def estimator_in(name: str, tensors: LocalState) -> Estimator:
    """Return the estimator of a candidate, of its stored tensors. Raises ValueError."""
    model = _FROM_SUMS.get(name) or RECIPES[name].model
    arrays = dict(tensors)
    link = arrays.pop(LINK, None)
    kind = Bent if model is Linear and "knot" in arrays else model
    if arrays.keys() != signature(kind).parameters.keys():
        raise ValueError(f"the tensors of the part {name} are not those of one")
    estimator: Estimator = kind(**arrays)
    return estimator if link is None else Exponential(estimator, link)


def common_linear_in(tensors: LocalState, inputs: int, k: int) -> Linear | None:
    """Return the common linear model that the blend among a model's tensors keeps, if any. Raises
    ValueError unless it is of so many inputs and outputs."""
    if not (arrays := within(COMMON, tensors)):
        return None
    if arrays.keys() != set(Linear._fields):
        raise ValueError("the tensors of the common linear model are not those of one")
    linear = Linear(**arrays)
    linear.check(inputs, k)
    return linear
