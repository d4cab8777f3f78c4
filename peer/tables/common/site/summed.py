"""A site's part in the models from sums: the rows it gives, and the candidates it gets."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from hashlib import sha256
from typing import NamedTuple, cast

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData, thinned
from peer.learning.blend.alone.own_models import residuals
from peer.learning.blend.estimator import Estimator, scores_of
from peer.learning.training.budget import SharedBudget
from peer.learning.training.folds import fold_of_each
from peer.learning.training.schedule import Indices
from peer.learning.training.scoring import row_weights
from peer.masking.requests import Meeting, Program
from peer.metrics.groups import Place
from peer.plan import Plan
from peer.tables.common.common import Common, common_models
from peer.tables.common.paid import Paid
from peer.tables.common.personal import linear_forms, tree_forms, with_intercept
from peer.tables.common.private import private_models
from peer.tables.common.rows import FOLDS, Rows, Site
from peer.tables.common.site.limits import most_rows
from peer.tables.common.site.place import place_among
from peer.tables.common.trees import DEPTH, LEAVES, Trees
from peer.tables.models.estimators import Boosted, Linear
from peer.tables.models.logarithm import Exponential, LogLabels

_HEAVIEST = 100.0
"""Class weights are cut off here, so that no sum wraps around."""
_SMEARED_ROWS = 5000
"""[choice] Rows whose errors correct a model of the label's logarithm."""


def site_of(plan: Plan, index: int, data: PeerData) -> Site:
    """Return the training rows that peer `index` gives to the sums."""
    y = _labels_of(data)
    classes = _classes_of(data)
    most = most_rows(data.shape[0], classes)
    kept = thinned(np.arange(len(y)), min(1, most / len(y)))
    weight = np.ones(len(y)) if (given := row_weights(plan, data)) is None else given
    x = np.ascontiguousarray(data.train_x[kept], np.float32)
    y = y[kept]
    fold = fold_of_each(plan, index, data, FOLDS)[kept]
    weight = weight[kept].clip(max=_HEAVIEST)
    # A hash of the rows is unknown to others, and yet the same live and in the laboratory.
    secret = int.from_bytes(sha256(x.tobytes() + y.tobytes()).digest()[:8], signed=True)
    return Site(index, x, y, fold, weight, classes, data.pretrained, secret, data.encoding)


def private_site_of(index: int, data: PeerData) -> Site:
    """Return all training rows of peer `index`, each weighed by one over its subject's rows.

    No row may decide whether another one counts, or how much. So none is left out, and classes have
    no weights.
    """
    x = np.ascontiguousarray(data.train_x, np.float32)
    y = _labels_of(data)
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
    meeting = meeting or Meeting()
    return common_models(
        sites,
        plan.seed,
        members,
        serial,
        adaptive=plan.adaptive,
        grouped=meeting if plan.finds_groups else None,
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
    feature = feature.reshape(-1, LEAVES)
    threshold = threshold.reshape(-1, LEAVES)
    return Boosted(w[:-1], w[-1], feature, threshold, values, np.arange(DEPTH))


def linear_of(common: Common, classes: int) -> Linear:
    """Return the common linear model, without any site's own intercept."""
    return cast(Linear, estimator_of(common.linear, classes))


class _Form(NamedTuple):
    """Linear weights or trees for each fold, and the `link` of those of the label's logarithm."""

    folds: Array | Trees
    link: Array | None


class SummedModels:
    """The candidates that peer `index` makes of the `common` models with its `data`."""

    def __init__(self, plan: Plan, index: int, data: PeerData, common: Common) -> None:
        self.common = common
        self._plan = plan
        self._index = index
        self._data = data
        self._classes = _classes_of(data)
        self._fold = fold_of_each(plan, index, data, FOLDS)
        self._errors: dict[bytes, dict[str, Array]] = {}  # by the rows that they are of

    def model(self, name: str) -> Estimator:
        """Return a candidate: the mean of the outputs of all folds' models."""
        return self._estimator(self._forms[name], slice(None))

    def errors(self, rows: Indices) -> dict[str, Array]:
        """Return each candidate's `residuals` [m, k] on some training rows [m]. A row is scored by
        the model of the fold that has not seen it."""
        if (key := rows.tobytes()) not in self._errors:
            labels = self._data.train_y[rows]
            self._errors[key] = {
                name: residuals(self._plan, self._data, self._unseen(form, rows), labels)
                for name, form in self._forms.items()
            }
        return self._errors[key]

    @cached_property
    def place(self) -> Place | None:
        """This site's group, and how well each one's models suit it; None without a search."""
        if self.common.grouping is None:
            return None
        return place_among(self._site_rows(), self.common)

    def _site_rows(self) -> Rows:
        rows = Rows([site_of(self._plan, self._index, self._data)], [self._index], 0, 0)
        rows.site_rows = self.common.site_rows
        return rows

    def _estimator(self, form: _Form, folds: slice) -> Estimator:
        model = estimator_of(form.folds, self._classes, folds)
        return model if form.link is None else Exponential(model, form.link)

    def _unseen(self, form: _Form, rows: Indices) -> Array:
        """Return the scores [m, k] of some training rows, each by the model of its own fold."""
        fold = self._fold[rows]
        scores = np.zeros((len(rows), self._classes))
        for k in np.unique(fold):
            x = self._data.train_x[rows[fold == k]]
            scores[fold == k] = scores_of(self._estimator(form, slice(k, k + 1)), x)
        return scores

    def _linked(self, folds: Array | Trees) -> _Form:
        """Return a model with its link, if it has learned the label's logarithm."""
        form = _Form(folds, None)
        if (logs := LogLabels.of(self._data)) is None:
            return form
        z = logs.logged(self._data.train_y)
        rows = thinned(np.arange(len(z)), min(1, _SMEARED_ROWS / len(z)))
        return _Form(folds, logs.link(z, z[rows] - self._unseen(form, rows)[:, 0]))

    @cached_property
    def _forms(self) -> Mapping[str, _Form]:
        rows = self._site_rows()
        common = self.common
        forms: dict[str, Array | Trees] = {}
        forms["common-linear"], forms["personal-linear"] = linear_forms(rows, common.linear)
        if common.trees is not None:
            forms["common-trees"], forms["personal-trees"] = tree_forms(rows, common.trees)
        if self.place is not None and self.place.group is not None:
            linear, trees = common.models_of(self.place.group)
            forms["group-linear"] = with_intercept(rows, linear, rows.outputs(linear))
            if trees is not None:
                forms["group-trees"], forms["personal-group-trees"] = tree_forms(rows, trees)
        return {name: self._linked(form) for name, form in forms.items()}
