"""Reads the estimators of a stored blend. This module is the part `StoredEstimators`."""

from __future__ import annotations

from inspect import signature

from peer.learning.blend.blend import COMMON, within
from peer.learning.blend.estimator import Estimator
from peer.learning.learner import LocalState
from peer.tables.models.estimators import RECIPES, Bent, Boosted, Linear
from peer.tables.models.logarithm import LINK, Exponential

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
