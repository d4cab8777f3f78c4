"""The loss of c clients at once, and its gradient by their outputs.

It is `peer.learning.training.optimisation.Loss` of the built-in tasks: cross-entropy where labels
are classes, Huber's loss where they are numbers.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from peer.data.dataset.partition import PeerData
from peer.learning.training.prior import log_prior
from peer.learning.training.schedule import damping_of
from peer.learning.training.scoring import class_weights
from peer.learning.training.tasks import HUBER, REGRESSION
from peer.plan import Plan

TASKS = ("classification", "regression")
"""Those with an `Objective`. A user's loss may couple the samples of a batch, so padding and other
clients' samples must not reach it."""


@dataclass(frozen=True)
class Objective:
    """What differs between c clients: `priors` and class `weights`, each [c, classes], and the
    `damping` [c, 1] of their learning rates; each None where nobody has one."""

    priors: Tensor | None = None
    weights: Tensor | None = None
    damping: Tensor | None = None

    @classmethod
    def of_peers(cls, plan: Plan, peers: Iterable[PeerData], device: torch.device) -> Self:
        """Return that of some peers, of whose data a classification needs the labels only."""
        priors, weights, factors = [], [], []
        for data in peers:
            weights.append(class_weights(plan, data))
            if plan.prior:
                priors.append(log_prior(data.train_y, data.classes, weights[-1]))
            factors.append([damping_of(plan, data)])

        def matrix(rows: Sequence[object]) -> Tensor:
            return torch.from_numpy(np.array(rows, dtype=np.float32)).to(device)

        return cls(
            matrix(priors) if priors else None,
            matrix(weights) if plan.task.class_weights is not None else None,
            matrix(factors) if min(factors, default=[1.0]) < [1.0] else None,
        )

    def __getitem__(self, clients: slice | npt.NDArray[np.int64]) -> Objective:
        parts = self.priors, self.weights, self.damping
        return Objective(*(None if part is None else part[clients] for part in parts))

    def shifted(self, outputs: Tensor) -> Tensor:
        """Return outputs [c, b, k] with the clients' priors."""
        return outputs if self.priors is None else outputs + self.priors[:, None]

    def weights_of(self, labels: Tensor) -> Tensor | None:
        """Return the weight [c, b] of each sample with `labels` [c, b]."""
        return None if self.weights is None else self.weights.gather(1, labels)

    def gradient(self, outputs: Tensor, labels: Tensor, shares: Tensor | float) -> Tensor:
        """Return the gradient by the model's `outputs` [c, b, k] of a weighted sum of losses.

        `labels` [c, b]; `shares` broadcasts to [c, b, 1]: 1 / size for a client's mean loss.
        """
        if labels.is_floating_point():
            return (outputs - labels[..., None]).clamp_(-HUBER, HUBER).mul_(shares)
        gradient = torch.softmax(self.shifted(outputs), dim=-1)
        gradient.scatter_add_(-1, labels[..., None], torch.full_like(gradient[..., :1], -1))
        if (weights := self.weights_of(labels)) is not None:
            gradient.mul_(weights[..., None])
        return gradient.mul_(shares)


def losses(outputs: Tensor, labels: Tensor) -> Tensor:
    """Return the unweighted loss [c, b] of every sample, of `shifted` outputs [c, b, k]."""
    if labels.is_floating_point():
        return REGRESSION.loss(outputs.flatten(0, 1), labels.flatten()).view(labels.shape)
    chosen = outputs.gather(-1, labels.unsqueeze(-1)).squeeze(-1)
    return outputs.logsumexp(dim=-1).sub_(chosen)
