"""A site's part in the models from sums: the rows it gives, and the candidates it gets."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property, partial
from hashlib import sha256

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData, thinned
from peer.learning.blend.alone import residuals
from peer.learning.blend.candidates import FROM_SUMS
from peer.learning.blend.estimators import Boosted, Estimator, Linear, row_weights, scores_of
from peer.learning.blend.limits import most_rows
from peer.learning.blend.logarithm import Exponential, LogLabels
from peer.learning.sums.common import Common, common_models
from peer.learning.sums.paid import Paid
from peer.learning.sums.personal import linear_forms, tree_forms
from peer.learning.sums.private import private_models
from peer.learning.sums.rows import FOLDS, Meeting, Program, Rows, Site
from peer.learning.sums.trees import DEPTH, LEAVES, Trees
from peer.learning.training.budget import SharedBudget
from peer.learning.training.folds import fold_of_each
from peer.learning.training.schedule import Indices
from peer.plan import Plan

_HEAVIEST = 100.0
"""Class weights are cut off here, so that no sum wraps around."""
_SMEARED_ROWS = 5000
"""[choice] Rows whose errors correct a model of the label's logarithm."""


def site_of(plan: Plan, index: int, data: PeerData) -> Site:
    """Return the training rows that peer `index` gives to the sums."""
    y, classes = _labels_of(data), _classes_of(data)
    most = most_rows(data.shape[0], classes)
    kept = thinned(np.arange(len(y)), min(1, most / len(y)))
    weight = np.ones(len(y)) if (given := row_weights(plan, data)) is None else given
    x, y = np.ascontiguousarray(data.train_x[kept], np.float32), y[kept]
    fold, weight = fold_of_each(plan, index, data, FOLDS)[kept], weight[kept].clip(max=_HEAVIEST)
    # A hash of the rows is unknown to others, and yet the same live and in the laboratory.
    secret = int.from_bytes(sha256(x.tobytes() + y.tobytes()).digest()[:8], signed=True)
    return Site(index, x, y, fold, weight, classes, data.pretrained, secret, data.encoding)


def private_site_of(index: int, data: PeerData) -> Site:
    """Return all training rows of peer `index`, each weighed by one over its subject's rows.

    No row may decide whether another one counts, or how much. So none is left out, and classes have
    no weights.
    """
    x, y = np.ascontiguousarray(data.train_x, np.float32), _labels_of(data)
    unit = np.arange(len(y)) if data.train_unit is None else data.train_unit
    _, subject, rows = np.unique(unit, return_inverse=True, return_counts=True)
    fold = np.zeros(len(y), np.int64)
    return Site(index, x, y, fold, 1 / rows[subject], _classes_of(data), data.pretrained)


def common_program(
    plan: Plan,
    sites: list[Site],
    budgets: Mapping[int, SharedBudget],
    members: tuple[int, ...],
    serial: int,
    *,
    meeting: Meeting | None = None,
    paid: Paid | None = None,
) -> Program[Common | None]:
    """Fit the plan's common models: see `common_models`, or `private_models` under `epsilon`."""
    if plan.epsilon:
        return private_models(plan, sites, budgets, members, serial, meeting=meeting, paid=paid)
    counts_inputs = meeting is None or meeting.counts_inputs
    return common_models(
        sites, plan.seed, members, serial, counts_inputs=counts_inputs, adaptive=plan.adaptive
    )


def _labels_of(data: PeerData) -> Array:
    """Return the training labels [m] as the common models learn them."""
    logs = LogLabels.of(data)
    return data.train_y if logs is None else logs.logged(data.train_y)


def _classes_of(data: PeerData) -> int:
    return 1 if data.train_y.dtype.kind == "f" else data.classes


def estimator_of(form: Array | Trees, classes: int, folds: slice = slice(None)) -> Estimator:
    """Return the mean of some folds' linear weights or trees, as one model."""

    def widened(outputs: Array) -> Array:  # of two classes, the first has the logit 0
        return np.ascontiguousarray(np.pad(outputs, ((0, 0), (int(classes == 2), 0))))

    w = widened((form.start if isinstance(form, Trees) else form)[folds].mean(axis=0).T)
    if not isinstance(form, Trees):
        return Linear(w[:-1], w[-1])
    feature, threshold, values = (part[:, folds] for part in form[1:])
    values = widened(values.reshape(-1, values.shape[-1]) / values.shape[1])
    feature, threshold = feature.reshape(-1, LEAVES), threshold.reshape(-1, LEAVES)
    return Boosted(w[:-1], w[-1], feature, threshold, values, np.arange(DEPTH))


class SummedModels:
    """The candidates that peer `index` makes of the `common` models with its `data`."""

    def __init__(self, plan: Plan, index: int, data: PeerData, common: Common) -> None:
        self._plan, self._index, self._data, self.common = plan, index, data, common
        self._classes = _classes_of(data)
        self.names = FROM_SUMS[: 2 if common.trees is None else 4]

    def model(self, name: str, folds: slice = slice(None)) -> Estimator:
        """Return a candidate: the mean of the outputs of all folds' models, or of some."""
        model = estimator_of(self._forms[name], self._classes, folds)
        return Exponential(model, self._links[name]) if self._links else model

    def errors(self, rows: Indices) -> dict[str, Array]:
        """Return each candidate's `residuals` [m, k] on some training rows [m]. A row is scored by
        the model of the fold that has not seen it."""
        labels = self._data.train_y[rows]
        scores = {name: self._unseen(partial(self.model, name), rows) for name in self.names}
        return {n: residuals(self._plan, self._data, own, labels) for n, own in scores.items()}

    def _unseen(self, model_of: Callable[[slice], Estimator], rows: Indices) -> Array:
        """Return the scores [m, k] of some training rows, each by the model of its own fold."""
        fold = fold_of_each(self._plan, self._index, self._data, FOLDS)[rows]
        scores = np.zeros((len(rows), self._classes))
        for k in np.unique(fold):
            x = self._data.train_x[rows[fold == k]]
            scores[fold == k] = scores_of(model_of(slice(k, k + 1)), x)
        return scores

    @cached_property
    def _links(self) -> Mapping[str, Array]:
        """The link of each candidate, if they have learned the label's logarithm."""
        if (logs := LogLabels.of(self._data)) is None:
            return {}
        z = logs.logged(self._data.train_y)
        rows = thinned(np.arange(len(z)), min(1, _SMEARED_ROWS / len(z)))
        links = {}
        for name, form in self._forms.items():
            scores = self._unseen(partial(estimator_of, form, 1), rows)
            links[name] = logs.link(z, z[rows] - scores[:, 0])
        return links

    @cached_property
    def _forms(self) -> Mapping[str, Array | Trees]:
        rows = Rows([site_of(self._plan, self._index, self._data)], [self._index], 0, 0)
        linear, trees = self.common.linear, self.common.trees
        forms = (*linear_forms(rows, linear), *(() if trees is None else tree_forms(rows, trees)))
        return dict(zip(self.names, forms, strict=True))
