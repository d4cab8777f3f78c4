"""Names the tensor of a model that is too large for the plan's limit, or for its precision."""

from __future__ import annotations

import math

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.base.norms import STATISTICS, model_norm
from peer.learning.learner import Manifest, Vector
from peer.network.wire.vectors import LARGEST_FLOAT16, is_sound
from peer.plan import Plan
from peer.wording import option

STANDARDISE = "standardise the inputs (add " + option("standardise", True) + " to the data)"


def is_usable(model: Vector, plan: Plan, manifest: Manifest | None = None) -> bool:
    """Tell whether others would take a `model` [e] that this peer has trained, and warn of a tensor
    that is too large. Without a `manifest`, all values count as weights."""
    limit = plan.network.norm_limit
    if manifest is None:
        return is_sound(model, limit)
    if is_sound(model, limit, manifest.trainable):
        warn_of_saturation(model, plan, manifest)
        return True
    # Weights that explode have another cause, for which the message on divergence has the hint.
    has_sound_weights = is_sound(model[: manifest.trainable], limit)
    if has_sound_weights and math.isfinite(model_norm(model)):
        warn_once(
            f"the model's tensor {_largest(model, manifest)} is too large: what is not "
            f"trained may have a norm of {limit * STATISTICS:.3g}; "
            + STANDARDISE
            + ", or raise network.norm_limit"
        )
    return False


def warn_of_saturation(model: Vector, plan: Plan, manifest: Manifest) -> None:
    """Warn if the plan's precision cannot hold the running statistics of a `model` [e]."""
    if plan.network.precision != "float16" or plan.by_sums or plan.training.statistics == "local":
        return
    if (np.abs(model[manifest.trainable :]) > LARGEST_FLOAT16).any():
        warn_once(
            f"the model's tensor {_largest(model, manifest)} is clipped at 65,504 when it is "
            'sent as float16; set network.precision = "bfloat16", or ' + STANDARDISE
        )


def tensor_at(place: int, manifest: Manifest) -> str:
    """Return the name of the tensor that has a place of the vector, for a message."""
    ends = np.cumsum([entry.size for entry in manifest.entries])
    return repr(printable(manifest.entries[np.searchsorted(ends, place, "right")].name))


def _largest(model: Vector, manifest: Manifest) -> str:
    """Return the name of the tensor with the largest value that is not trained."""
    place = int(np.abs(model[manifest.trainable :]).argmax())
    return tensor_at(manifest.trainable + place, manifest)
