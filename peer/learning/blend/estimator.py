"""What a blend and its exports need of a part that is no network."""

from __future__ import annotations

from typing import Any, Protocol

import numpy as np

from peer.base.parts import part
from peer.data.dataset.dataset import Array
from peer.learning.learner import LocalState


class Estimator(Protocol):
    """A fitted model of flat inputs: a `NamedTuple` of arrays, each stored under its field's name.

    In an export the arrays are torch tensors, of int64 or float32.
    """

    def _asdict(self) -> dict[str, Any]: ...

    def _replace(self) -> Estimator: ...

    def scores(self, x: Any, xp: Any) -> Any:
        """Return probabilities [m, classes], or standardised numbers [m, 1], of inputs [m, inputs].
        `xp` is numpy or torch: use only what both have, and branch on no value and not on m."""
        ...

    def check(self, inputs: int, k: int) -> None:
        """Raise ValueError unless arrays from a file are a model of so many inputs and outputs."""
        ...


class StoredEstimators(Protocol):
    """Reads the estimators of a stored blend. Each method raises ValueError for false tensors."""

    def estimator_in(self, name: str, tensors: LocalState) -> Estimator:
        """Return the estimator of a candidate, of its own tensors."""
        ...

    def common_linear_in(self, tensors: LocalState, inputs: int, k: int) -> Estimator | None:
        """Return the common linear model of so many inputs and outputs among a model's tensors."""
        ...


def stored_estimators() -> StoredEstimators:
    """Return the reader, which only a blend with an estimator needs."""
    reader: StoredEstimators = part("stored estimators")
    return reader


def with_arrays(estimator: Estimator, arrays: dict[str, Any]) -> Estimator:
    """Return an estimator of the same kind that has other `arrays`, named as by its `_asdict`."""
    return estimator._replace(**arrays)


def scores_of(estimator: Estimator, x: Array) -> Array:
    """Return an estimator's scores [m, k] of inputs [m, inputs], in float64."""
    parts = np.array_split(x, 1 + len(x) // 1000)  # the leaves' values are [m, trees, k]
    return np.concatenate([estimator.scores(part.astype(np.float64), np) for part in parts])
