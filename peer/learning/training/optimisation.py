"""What torch minimises, and how: a task's weighted loss, and optimisers on the flat tensor."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

import torch
from torch import Tensor, nn

from peer.learning.training.flat import FlatModule
from peer.learning.training.schedule import ADAM_BETA2, ADAM_EPS
from peer.learning.training.tasks import CLASSIFICATION, Task
from peer.plan import Plan


@dataclass(frozen=True)
class Loss:
    """The loss of a task, with `weights` [classes] if there are any."""

    task: Task = CLASSIFICATION
    weights: Tensor | None = None

    def __call__(
        self, outputs: Tensor, labels: Tensor, reduction: Literal["mean", "sum"] = "mean"
    ) -> Tensor:
        """Return the mean or the sum of the losses of outputs [m, k]."""
        if self.task is CLASSIFICATION and self.weights is None:
            # The fused reduction rounds differently, and stored runs repeat bit for bit.
            return nn.functional.cross_entropy(outputs, labels, reduction=reduction)
        each = self.task.loss(outputs, labels)
        if self.weights is not None:
            each = each * self.weights[labels]
        return each.mean() if reduction == "mean" else each.sum()


class Sgd:
    """One round of torch.optim.SGD: v <- mu v + (g + lambda w); w <- w - lr v.

    The parameters' gradients *are* views of v: the backward pass adds g to mu v by itself.
    """

    def __init__(self, flat: FlatModule, plan: Plan, lr: float) -> None:
        self._flat, self._plan, self._lr = flat, plan, lr

    def prepare(self) -> None:
        """Make `flat.velocity` ready for the next gradient to be added."""
        self._flat.velocity.mul_(self._plan.training.momentum)

    def step(self, anchor: Tensor | None) -> None:
        """Take a step, with the proximal term towards `anchor` [trainable] if there is one."""
        w, v = self._flat.trained, self._flat.velocity
        if self._plan.training.weight_decay:
            v.add_(w, alpha=self._plan.training.weight_decay)
        if anchor is not None:
            v.add_(w - anchor, alpha=self._plan.proximal)
        w.add_(v, alpha=-self._lr)


class AdamW:
    """One round of torch.optim.AdamW, whose beta_1 is the plan's momentum.

    torch's own class costs more per step than a small model does, and imports its compiler.
    """

    def __init__(self, flat: FlatModule, plan: Plan, lr: float) -> None:
        self._flat, self._plan, self._lr = flat, plan, lr
        self._mean, self._square = torch.zeros_like(flat.trained), torch.zeros_like(flat.trained)
        self._steps = 0

    def prepare(self) -> None:
        """Make `flat.velocity` ready for the next gradient to be added."""
        self._flat.velocity.zero_()

    def step(self, anchor: Tensor | None) -> None:
        """Take a step, with the proximal term towards `anchor` [trainable] if there is one."""
        w, g, training = self._flat.trained, self._flat.velocity, self._plan.training
        if anchor is not None:
            g.add_(w - anchor, alpha=self._plan.proximal)
        if training.weight_decay:
            w.mul_(1 - self._lr * training.weight_decay)
        self._steps += 1
        self._mean.lerp_(g, 1 - training.momentum)
        self._square.lerp_(g.mul_(g), 1 - ADAM_BETA2)
        # Both bias corrections go into scalars, and g's memory holds the denominator.
        first, second = 1 - training.momentum**self._steps, math.sqrt(1 - ADAM_BETA2**self._steps)
        torch.sqrt(self._square, out=g).add_(ADAM_EPS * second)
        w.addcdiv_(self._mean, g, value=-self._lr * second / first)


OPTIMISERS: dict[str, type[Sgd | AdamW]] = {"sgd": Sgd, "adamw": AdamW}
