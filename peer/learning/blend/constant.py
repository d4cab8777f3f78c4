"""The constant answer: the best that a site can say without a look at the inputs."""

from __future__ import annotations

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend.blend import LEAST_PROBABLE
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION


def constant_answer(scorer: Scorer, data: PeerData) -> Array | None:
    """Return the outputs [k] with the least error on a site's training samples: the logits of the
    classes' weighted shares, or the mean label. None for any other task."""
    if scorer.task is REGRESSION:
        return np.asarray(data.train_y.mean(keepdims=True))
    if scorer.task is not CLASSIFICATION:
        return None
    counts = np.bincount(data.train_y, minlength=data.classes).astype(np.float64)
    if (weights := class_weights(scorer.plan, data)) is not None:
        counts = counts * weights
    return np.asarray(np.log((counts / counts.sum()).clip(LEAST_PROBABLE)))
