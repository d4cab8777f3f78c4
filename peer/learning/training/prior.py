"""The personal prior: a peer's own class shares, added to the logits of every model.

Shared weights then learn p(x | y), which label skew does not change. It is the logit adjustment of
A. K. Menon et al., "Long-tail learning via logit adjustment", ICLR 2021, kept on in prediction.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from peer.learning.learner import FINAL, Vector

PRIOR = f"{FINAL}prior"
"""Its name among a model's tensors."""


def log_prior(labels: npt.NDArray[np.int64], classes: int, weights: Vector | None = None) -> Vector:
    """Return log(classes * pi) [classes] of training labels [m]; zeros for equal shares.

    pi are the shares as the loss counts them, by the class `weights` [classes]. [choice] Every
    class gets one more sample (Laplace), so that an absent one can still be predicted.
    """
    counts = np.bincount(labels, minlength=classes) * (1.0 if weights is None else weights) + 1
    shift: Vector = np.log(counts / counts.mean()).astype(np.float32)
    return shift


def loss_saved(prior: Vector) -> float:
    """Return the cross-entropy in nats that a `log_prior` [classes] saves over equal shares."""
    return float(np.mean(np.exp(prior) * prior))
