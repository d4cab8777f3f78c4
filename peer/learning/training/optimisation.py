"""What torch minimises, and how: a task's weighted loss, and optimisers on the flat tensor."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from peer.base.user_code import user_code_errors
from peer.learning.learner import STEP, LocalState
from peer.learning.training.schedule import ADAM_BETA2, adam_eps
from peer.learning.training.tallied_tasks import Tallied
from peer.learning.training.tasks import (
    CLASSIFICATION,
    HUBER,
    NEXT_TOKEN,
    REGRESSION,
    Task,
    loss_units,
)
from peer.plan import Plan
from peer.plan.fitted_keys import STEPS

SQUARES = f"{STEP}adamw.squares"
STEPS_TAKEN = f"{STEP}adamw.steps"
"""The names of a kept `AdamW` in a learner's local state."""
MOST_KEPT = 1 << 18
"""[choice] The trained weights of the largest network that keeps it. That costs one more copy of
each network in memory, and doubles what a round writes."""
_FAILED = "the task's loss failed"


def kept_optimiser(state: LocalState, trainable: int) -> LocalState:
    """Return the part of a local state that `AdamW.go_on` takes; nothing if that does not fit so
    many `trainable` weights."""
    if SQUARES not in state or STEPS_TAKEN not in state or state[SQUARES].shape != (trainable,):
        return {}
    return {name: state[name] for name in (SQUARES, STEPS_TAKEN)}


@dataclass(frozen=True)
class Loss:
    """The loss of a task, with `weights` [classes] if there are any."""

    task: Task = CLASSIFICATION
    weights: Tensor | None = None

    def __call__(
        self, outputs: Tensor, labels: Tensor, reduction: Literal["mean", "sum"] = "mean"
    ) -> Tensor:
        """Return the mean or the sum of the losses of outputs [m, k]."""
        if isinstance(self.task, Tallied) and reduction == "mean":  # of all values, as in torch
            return outputs[:, 0].sum() / outputs[:, 1].sum().clamp(min=1)
        each = self._each(outputs, labels)
        if reduction == "mean" and self.task is NEXT_TOKEN:
            return each.sum() / loss_units(self.task, labels)
        return each.mean() if reduction == "mean" else each.sum()

    def summed(self, outputs: Tensor, labels: Tensor) -> float:
        """Return the sum of the losses of outputs [m, k], to score them. Raises UserError."""
        with torch.inference_mode(), user_code_errors(_FAILED):
            return float(self(outputs, labels, "sum"))

    def of_samples(self, outputs: Tensor, labels: Tensor) -> npt.NDArray[np.float64]:
        """Return the loss of each sample [m], to score outputs [m, k]. Raises UserError."""
        with torch.inference_mode(), user_code_errors(_FAILED):
            return self._each(outputs, labels).cpu().double().numpy()

    def _each(self, outputs: Tensor, labels: Tensor) -> Tensor:
        each = self.task.loss(outputs, labels)
        if self.weights is None:
            return each
        return each * (self.weights[labels] if labels.ndim == 1 else labels @ self.weights)


class LastLosses:
    """The losses of the last batches of a round. They stay tensors, or a GPU would have to finish
    each step before it gets the next."""

    def __init__(self) -> None:
        self._losses: deque[Tensor] = deque(maxlen=STEPS[-1])

    def add(self, loss: Tensor | None) -> None:
        """Take the mean loss of a batch, if that is known."""
        if loss is not None:
            self._losses.append(loss.reshape(()))

    @property
    def mean(self) -> float | None:
        """Their mean; None without any."""
        return float(torch.stack([*self._losses]).float().mean()) if self._losses else None


class MlpGradient:
    """The gradient of the built-in mlp and a built-in task, written out.

    On a table, autograd's bookkeeping costs several times the products themselves. Make one within
    `FlatWeights.momentum`, where the gradients have their memory.
    """

    def __init__(self, module: nn.Module, loss: Loss, prior: Tensor | None = None) -> None:
        """`prior` [classes] is added to the logits."""
        self._loss, self._prior = loss, prior
        first, first_bias, last, last_bias = (p.detach() for p in module.parameters())
        self._parameters = first.T, first_bias, last, last_bias
        self._gradients = [p.grad for p in module.parameters() if p.grad is not None]
        self._last_batches: deque[tuple[Tensor, Tensor]] = deque(maxlen=STEPS[-1])

    @property
    def mean_loss(self) -> float | None:
        """The loss of the last batches, which costs far less at once than in each step."""
        if not self._last_batches:
            return None
        outputs, labels = map(torch.cat, zip(*self._last_batches, strict=True))
        return float(self._loss(outputs, labels[:, 0]))

    @staticmethod
    def applies(module: nn.Module, loss: Loss, plan: Plan) -> bool:
        """Tell whether it may replace autograd."""
        return (
            plan.model == "mlp"
            and not plan.privacy.enabled
            and loss.task in (REGRESSION, CLASSIFICATION)
            and [type(part) for part in module.modules()]
            == [nn.Sequential, nn.Flatten, nn.Linear, nn.ReLU, nn.Linear]
            and [p.requires_grad for p in module.parameters()] == [True] * 4
        )

    def __call__(self, x: Tensor, y: Tensor) -> None:
        """Add the gradient of the mean loss of inputs x [m, *shape] and labels y [m]."""
        first, first_bias, last, last_bias = self._parameters
        x, y, share = x.flatten(1), y.unsqueeze(1), 1 / y.shape[0]
        hidden = torch.addmm(first_bias, x, first).relu_()
        outputs = nn.functional.linear(hidden, last, last_bias)
        if self._prior is not None:
            outputs.add_(self._prior)
        self._last_batches.append((outputs, y))
        if self._loss.task is REGRESSION:
            error = outputs.sub(y).clamp_(-HUBER, HUBER)
        else:
            error = outputs.softmax(dim=1).scatter_(1, y, -1.0, reduce="add")
            if self._loss.weights is not None:
                error.mul_(self._loss.weights[y])
        self._gradients[2].addmm_(error.T, hidden, alpha=share)
        self._gradients[3].add_(error.sum(dim=0), alpha=share)
        error = error.mm(last).mul_(hidden.sign_())
        self._gradients[0].addmm_(error.T, x, alpha=share)
        self._gradients[1].add_(error.sum(dim=0), alpha=share)


class Weights(Protocol):
    """The `trained` values [trainable] of a model, or [c, trainable] of c models, and the memory
    of their gradients."""

    trained: Tensor
    velocity: Tensor


class Sgd:
    """One round of torch.optim.SGD: v <- mu v + (g + lambda w); w <- w - lr v.

    The parameters' gradients *are* views of v: the backward pass adds g to mu v by itself.
    """

    def __init__(self, flat: Weights, plan: Plan, lr: float) -> None:
        self._flat, self._plan, self._lr = flat, plan, lr

    def keep(self, count: int) -> None:
        """Go on with the first `count` of c models, which `flat` has from now on."""

    def go_on(self, state: LocalState) -> None:
        """Take nothing from an earlier round."""

    def kept(self) -> LocalState:
        """Return nothing for the next round."""
        return {}

    def prepare(self) -> None:
        """Make `flat.velocity` ready for the next gradient to be added."""
        self._flat.velocity.mul_(self._plan.training.momentum)

    def step(self, anchor: Tensor | None, damping: Tensor | None = None) -> None:
        """Take a step, with the proximal term towards `anchor` [trainable] if there is one.

        `damping` [c, 1] are the factors of the learning rates of c models.
        """
        w, v = self._flat.trained, self._flat.velocity
        if self._plan.training.weight_decay:
            v.add_(w, alpha=self._plan.training.weight_decay)
        if anchor is not None:
            v.add_(w - anchor, alpha=self._plan.proximal)
        if damping is None:
            w.add_(v, alpha=-self._lr)
        else:
            w.addcmul_(v, damping, value=-self._lr)


class AdamW:
    """A round of torch.optim.AdamW, whose beta_1 is the plan's momentum.

    torch's own class costs more per step than a small model does, and imports its compiler.
    """

    def __init__(self, flat: Weights, plan: Plan, lr: float) -> None:
        self._flat, self._plan, self._lr = flat, plan, lr
        self._mean, self._square = torch.zeros_like(flat.trained), torch.zeros_like(flat.trained)
        self._eps = flat.trained.new_tensor(adam_eps(plan))
        self._steps = 0
        self._earlier_steps = 0
        self._tensors: Sequence[Tensor] = ()
        self._tensor_share = 0.0
        self._is_kept = plan.keeps_optimiser and flat.trained.numel() <= MOST_KEPT

    def share_squares(self, tensors: Sequence[Tensor], steps: float) -> None:
        """Damp a round of so many `steps`: move each weight's mean squared gradient towards its
        tensor's mean. The `tensors` are views of `flat.velocity`.

        Plain AdamW moves a weight with a tiny but steady gradient as fast as any other. Such are
        the weights of the classes that a site lacks, so in a long round it would undo what the
        other sites have learned. [choice] The share is 0 in the shortest round, which no weight
        drifts far in, and approaches a half.
        """
        share = (1 - STEPS[0] / max(STEPS[0], steps)) / 2
        self._tensors, self._tensor_share = tensors if share else (), share

    def go_on(self, state: LocalState) -> None:
        """Begin with the mean squared gradients of an earlier round's `state`, if it has them.

        A new AdamW takes full steps even where a site knows its few samples by heart. The mean
        gradient begins anew all the same: what was averaged in has no velocity.
        """
        if state and self._is_kept:
            self._square.copy_(torch.tensor(state[SQUARES]))
            self._earlier_steps = int(state[STEPS_TAKEN].item())

    def kept(self) -> LocalState:
        """Return what `go_on` takes, if the plan keeps it and all gradients were finite."""
        if not (self._is_kept and math.isfinite(self._square.max())):
            return {}
        steps = np.array([self._earlier_steps + self._steps])
        return {SQUARES: self._square.numpy(force=True), STEPS_TAKEN: steps}

    def keep(self, count: int) -> None:
        """Go on with the first `count` of c models, which `flat` has from now on."""
        self._mean, self._square = self._mean[:count], self._square[:count]

    def prepare(self) -> None:
        """Make `flat.velocity` ready for the next gradient to be added."""
        self._flat.velocity.zero_()

    def step(self, anchor: Tensor | None) -> None:
        """Take a step, with the proximal term towards `anchor` [trainable] if there is one."""
        w, g, training = self._flat.trained, self._flat.velocity, self._plan.training
        if anchor is not None:
            g.add_(w - anchor, alpha=self._plan.proximal)
        if training.weight_decay:
            w.add_(w, alpha=-self._lr * training.weight_decay)
        self._steps += 1
        self._mean.lerp_(g, 1 - training.momentum)
        self._square.lerp_(g.mul_(g), 1 - ADAM_BETA2)
        # Both bias corrections go into scalars, and g's memory holds the denominator.
        first = 1 - training.momentum**self._steps
        second = math.sqrt(1 - ADAM_BETA2 ** (self._earlier_steps + self._steps))
        # The root of 0, which inputs of absent categories give, takes seven times as long.
        torch.clamp_min(self._square, 1e-30, out=g)
        for squares in self._tensors:
            squares.lerp_(squares.mean(), self._tensor_share)
        g.sqrt_().add_(self._eps, alpha=second)
        w.addcdiv_(self._mean, g, value=-self._lr * second / first)


def optimiser_for(flat: Weights, plan: Plan, lr: float) -> Sgd | AdamW:
    """Return a round of the plan's optimiser, as far as it needs no layout of the tensors."""
    return (Sgd if plan.training.optimiser == "sgd" else AdamW)(flat, plan, lr)
