"""A learned model as a fitted estimator of scikit-learn."""

from __future__ import annotations

import math
from typing import Any, Protocol, Self

import numpy as np
from sklearn.base import BaseEstimator, ClassifierMixin, RegressorMixin
from sklearn.frozen import FrozenEstimator

from peer.base.names import shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.export.answers.printing import class_labels
from peer.tables.export.columns import named_rows, table_columns, warn_of_order


class Learned(Protocol):
    """What an estimator needs of a `LearnedModel`."""

    card: ModelCard

    def predict(self, inputs: Any) -> Array:
        """Return the class number [m] of each input, or its value."""

    def scores(self, inputs: Any) -> Array:
        """Return the probabilities [m, classes]."""


def frozen_estimator(model: Learned) -> Any:
    """Return what `LearnedModel.estimator` does. Raises UserError for a task of another kind."""
    kinds = {"classification": Classifier, "regression": Regressor}
    if model.card.is_tallied:
        raise UserError("this model answers with arrays, as no estimator does", "call its predict")
    if (task := model.card.task) not in kinds:
        raise UserError(
            f"a model of the task {task!r} is neither a classifier nor a regressor",
            "use its methods predict and scores",
        )
    return FrozenEstimator(kinds[task](model))


class _Fitted(BaseEstimator):  # type: ignore[misc]
    """What classifiers and regressors share: a `model` that has learned already."""

    def __init__(self, model: Learned) -> None:
        self.model = model

    def fit(self, X: Any, y: Any = None) -> Self:  # noqa: ARG002
        """Change nothing: the federation has trained the model."""
        return self

    def __sklearn_is_fitted__(self) -> bool:
        return True

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        inputs = tags.input_tags
        inputs.allow_nan = inputs.string = inputs.categorical = bool(self.model.card.columns)
        return tags

    @property
    def feature_names_in_(self) -> Array:
        """The columns [n] as the site's table names and orders them; only of a table."""
        if not self.model.card.columns:
            raise AttributeError("a model that is not of a table has no feature_names_in_")
        return np.array(table_columns(self.model.card), dtype=object)

    @property
    def n_features_in_(self) -> int:
        """The number of columns, or of values in one input."""
        return len(table_columns(self.model.card)) or math.prod(self.model.card.schema.shape)

    def _raw(self, rows: Any) -> Any:
        """Return an array of a table as raw columns. `LearnedModel` would take its numbers as
        cells that are converted and numbered already."""
        if not self.model.card.columns or named_rows(rows) is not None:
            return rows
        if hasattr(rows, "toarray"):  # a step of a pipeline may hand on a sparse matrix
            rows = rows.toarray()
        # Without the type object, numpy would make text of the numbers in a list of mixed rows.
        rows = np.asanyarray(rows, dtype=object if isinstance(rows, list | tuple) else None)
        if isinstance(rows, np.matrix):
            rows = rows.A
        names = table_columns(self.model.card)
        if rows.shape[1:] != (len(names),):
            raise UserError(
                f"the inputs have the shape {rows.shape}, not (rows, {len(names)})",
                f"give a data frame, or an array with the columns {shown(names)}",
            )
        warn_of_order(names, stacklevel=3)
        return dict(zip(names, rows.T, strict=True))


class Classifier(ClassifierMixin, _Fitted):  # type: ignore[misc]
    """A learned model of classes."""

    @property
    def classes_(self) -> Array:
        """The labels [classes]. scikit-learn's metrics assume that they are sorted."""
        return np.sort(class_labels(self.model.card))

    def predict(self, X: Any) -> Array:
        """Return the label [m] of each row: the most probable one, unless the model has a
        threshold. Raises UserError."""
        return class_labels(self.model.card)[self.model.predict(self._raw(X))]

    def score(self, X: Any, y: Any, sample_weight: Any = None) -> float:
        """Return the accuracy. Raises UserError if no label of `y` [m] is one of `classes_`."""
        if not set(np.ravel(y).tolist()) & set(self.classes_.tolist()):
            raise UserError(
                f"no label is one of the model's classes, {shown([*map(str, self.classes_)])}",
                "spell the labels as the federation does, or take the rows of held_out",
            )
        return float(super().score(X, y, sample_weight))

    def predict_proba(self, X: Any) -> Array:
        """Return probabilities [m, classes], in the order of `classes_`. Raises UserError."""
        return self.model.scores(self._raw(X))[:, np.argsort(class_labels(self.model.card))]


class Regressor(RegressorMixin, _Fitted):  # type: ignore[misc]
    """A learned model of a number."""

    def predict(self, X: Any) -> Array:
        """Return the value [m] of each row, in the federation's unit. Raises UserError."""
        return self.model.predict(self._raw(X))
