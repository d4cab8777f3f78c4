"""The federation's models from sums, as an export and a report use them."""

from __future__ import annotations

import math

import numpy as np

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.export.inputs.table_tools import SummedModel
from peer.learning.blend.blend import Blend
from peer.learning.learner import LocalState
from peer.learning.training.tasks import output_count, task_of
from peer.plan.tables.data import LogScale, Scale
from peer.tables.common.common import Common
from peer.tables.common.site.summed import estimator_of, linear_of
from peer.tables.models.estimators import Linear
from peer.tables.models.logarithm import Exponential

_MOST_DEVIATIONS = 6.0
"""[choice] How far the logarithm of a common model's prediction may be above the labels' mean."""


def summed_model(stored: LocalState, card: ModelCard) -> SummedModel:
    """Return the common trees of a `stored` fit, or without them its linear model."""
    common = _common(stored, card)
    name = "common-linear" if common.trees is None else "common-trees"
    estimator = estimator_of(common.trees or common.linear, _outputs(card))
    least, remarks = None, []
    scale = card.label_scale
    if scale and card.encoding and (logs := card.encoding.log_target):
        estimator = Exponential(estimator, _common_link(logs, scale))
        least = -scale.centre / scale.scale  # no long-tailed label is negative
        remarks.append(
            "it predicts a typical value of the long-tailed label, which is below the mean"
        )
    if common.of_groups is not None:
        remarks.append("the sites form groups, and it can be far worse than a group's models")
    blend = Blend({name: 1.0}, {name: estimator}, least=least)
    return SummedModel(blend, len(common.members), remarks)


def common_linear(stored: LocalState, card: ModelCard) -> Linear:
    """Return the linear model of a `stored` fit. Its weights are [inputs, classes], or [inputs, 1]
    for a number, or for its logarithm if the encoding has a `log_target`."""
    return linear_of(_common(stored, card), _outputs(card))


def _common_link(logs: LogScale, target: Scale) -> Array:
    """Return the link [4] of an `Exponential` from the encoding alone. A site's own link is
    corrected by its errors and bounded by its labels, which must not be handed on."""
    centre = logs.centre - math.log(target.scale)
    highest = min(centre + _MOST_DEVIATIONS * logs.scale, 60.0)  # float32 ends at e to the 88
    return np.array([logs.scale, centre, highest, -(logs.shift + target.centre) / target.scale])


def _common(stored: LocalState, card: ModelCard) -> Common:
    return Common.of(stored, card.schema.shape[0], _outputs(card))


def _outputs(card: ModelCard) -> int:
    return output_count(task_of(card.sources.task), card.schema.classes)
