"""A round of `MlpGradient` and `AdamW` in numpy, for the small batches of a table.

There, calling torch takes longer than the arithmetic. The two large products stay with torch, whose
threads a peer has set.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import accumulate

import numpy as np
import torch
from torch import Tensor, nn

from peer.data.dataset.dataset import Array
from peer.learning.training.optimisation import Loss
from peer.learning.training.schedule import ADAM_BETA2, Indices, adam_eps
from peer.learning.training.tasks import HUBER, REGRESSION
from peer.plan import Plan

_MOST_ROWS = 32
_MOST_INPUTS = 256
_MOST_OUTPUTS = 20
"""[choice] Beyond these torch is as fast, and numpy would start threads of its own."""


class SmallMlp:
    """One round of a `model` [e] of a built-in mlp for which `MlpGradient.applies`."""

    def __init__(
        self, module: nn.Module, model: Array, plan: Plan, loss: Loss, prior: Tensor | None
    ) -> None:
        self._training = plan.training
        self._eps = adam_eps(plan)
        self._loss = loss
        self._prior = np.float32(0) if prior is None else prior.numpy()
        shapes = [parameter.shape for parameter in module.parameters()]
        weights = torch.tensor(model, dtype=torch.float32)
        gradient = torch.empty_like(weights)
        self._weights = weights.numpy()
        self._gradient = gradient.numpy()
        first, *self._others = _views(self._weights, shapes)
        of_first, *self._other_gradients = _views(self._gradient, shapes)
        self._first = torch.from_numpy(first).T
        self._first_gradient = torch.from_numpy(of_first)

    @staticmethod
    def applies(plan: Plan, x: Tensor, outputs: int) -> bool:
        """Tell whether it trains on inputs x [m, ...] under a plan."""
        is_table = x.is_cpu and x.ndim == 2 and x.dtype == torch.float32
        is_small = plan.training.batch <= _MOST_ROWS and outputs <= _MOST_OUTPUTS
        is_new_adamw = plan.training.optimiser == "adamw" and not plan.keeps_optimiser
        return is_new_adamw and is_table and is_small and x.shape[1] <= _MOST_INPUTS

    def trained(self, x: Array, y: Array, batches: Iterable[Indices], lr: float) -> Array:
        """Return the model after a step for each batch of inputs x [m, inputs] and labels y [m]."""
        beta1 = self._training.momentum
        gradient = self._gradient
        # Both moments are kept without their factors 1 - beta, which go into scalars.
        mean = np.zeros_like(gradient)
        square = np.zeros_like(gradient)
        buffers = None
        with np.errstate(all="ignore"):  # the round finds out if a model has diverged
            for step, batch in enumerate(batches, 1):
                if buffers is None or len(buffers.inputs) != len(batch):
                    buffers = _Buffers(len(batch), *self._first.shape)
                buffers.inputs[:] = x.take(batch, axis=0)
                self._set_gradient(buffers, y.take(batch))
                mean *= beta1
                mean += gradient
                square *= ADAM_BETA2
                square += np.square(gradient, out=gradient)
                of_mean = (1 - beta1) / (1 - beta1**step)
                of_root = math.sqrt((1 - ADAM_BETA2) / (1 - ADAM_BETA2**step))
                change = np.sqrt(square, out=gradient)
                change += self._eps / of_root
                np.divide(mean, change, out=change)
                change *= lr * of_mean / of_root
                self._weights *= 1 - lr * self._training.weight_decay
                self._weights -= change
        return self._weights.copy()

    def _set_gradient(self, buffers: _Buffers, labels: Array) -> None:
        """Write the gradient of the mean loss of the batch in the `buffers`."""
        first_bias, last, last_bias = self._others
        of_first_bias, of_last, of_last_bias = self._other_gradients
        hidden = buffers.hidden
        torch.mm(buffers.torch_inputs, self._first, out=buffers.torch_hidden)
        hidden += first_bias
        is_active = (hidden > 0).astype(np.float32)
        hidden *= is_active
        error = self._errors(hidden.dot(last.T) + (last_bias + self._prior), labels)
        error /= len(labels)
        error.T.dot(hidden, out=of_last)
        buffers.ones.dot(error, out=of_last_bias)
        # From here on, the hidden layer's memory holds its errors.
        np.multiply(error.dot(last), is_active, out=hidden)
        buffers.ones.dot(hidden, out=of_first_bias)
        torch.mm(buffers.transposed_hidden, buffers.torch_inputs, out=self._first_gradient)

    def _errors(self, outputs: Array, labels: Array) -> Array:
        """Return the derivative [m, k] of each row's loss by its outputs [m, k]."""
        if self._loss.task is REGRESSION:
            return np.asarray((outputs - labels[:, None]).clip(-HUBER, HUBER))
        error: Array = np.exp(outputs - outputs.max(axis=1, keepdims=True))
        error /= error.sum(axis=1, keepdims=True)
        error[np.arange(len(labels)), labels] -= 1
        if self._loss.weights is not None:
            error *= self._loss.weights.numpy()[labels, None]
        return error


def _views(vector: Array, shapes: list[torch.Size]) -> list[Array]:
    ends = accumulate(shape.numel() for shape in shapes)
    return [
        vector[end - shape.numel() : end].reshape(shape)
        for shape, end in zip(shapes, ends, strict=True)
    ]


class _Buffers:
    """The memory of a batch, for both libraries. torch allocates it, because the rounding of its
    products can depend on the alignment."""

    def __init__(self, rows: int, inputs: int, hidden: int) -> None:
        self.torch_inputs = torch.empty(rows, inputs, dtype=torch.float32)
        self.torch_hidden = torch.empty(rows, hidden, dtype=torch.float32)
        self.transposed_hidden = self.torch_hidden.T
        self.inputs = self.torch_inputs.numpy()
        self.hidden = self.torch_hidden.numpy()
        self.ones = np.ones(rows, np.float32)
