"""The first linear layer in its dual form: a round of SGD without a step on the layer's weights.

The layer's inputs X [m, in] are a client's samples, which never change. The gradient of step r is
D_r^T X_r, where X_r is the batch and D_r the gradient by the layer's outputs. With momentum mu,

    W_s = W_0 - lr sum_{r < s} (1 + mu + ... + mu^(s - r - 1)) D_r^T X_r.

So the outputs of step s follow from X W_0^T and from the Gram matrix X X^T. A round then needs two
large products with the weights, for any number of epochs. The result is that of plain SGD, up to
rounding. A bias is the weight of one more input, which is always 1.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import torch
from torch import Tensor

from simulations.engine.products import add_outer, linear

_WIDE = 256
"""Inputs from which on the products take longer than the calls that the dual form adds."""
_STEPWISE = 1.3
"""Measured: the products of small batches, with a pass over the weights after each, take so many
times as long as large ones."""
GRAM_BYTES = 1 << 29
"""Bytes of Gram matrices that a worker keeps. It computes further ones again in every round."""


def is_cheaper(shape: tuple[int, ...], samples: int, seen: int) -> bool:
    """Tell whether the dual form pays for weights of `shape` [out, in].

    A client has `samples`, and the batches of its round have `seen` samples in sum.
    """
    outputs, inputs = shape
    dual = 2 * samples * inputs + seen**2 / 2
    fits = inputs >= _WIDE and samples**2 <= 2 * inputs * outputs
    return fits and dual < _STEPWISE * 2 * seen * inputs


class DualLinear:
    """One round of the first layer of c clients whose batches have equal sizes."""

    def __init__(
        self,
        parameters: tuple[Tensor, Tensor],
        inputs: Callable[[int], Tensor],
        grams: Sequence[Tensor],
        batches: Sequence[Tensor],
        *,
        lr: float,
        momentum: float,
    ) -> None:
        """`parameters`: weights [c, out, in] and biases [c, out]. `inputs`: makes X [1, m, in] of
        one client, which is too large to keep. `grams`: each client's X X^T + 1 [m, m]. `batches`:
        the rows of X of every step, each [c, b]."""
        self._weight, self._bias = parameters
        self._inputs, self._batches = inputs, batches
        c, m = len(grams), len(grams[0])
        self._first_rows = torch.arange(c)[:, None] * m
        self._grams = grams
        self._outputs = torch.empty(c * m, self._bias.shape[1])
        for i, outputs in enumerate(torch.split(self._outputs, m)):
            outputs.copy_(linear(inputs(i), self._weight[i : i + 1], self._bias[i : i + 1])[0])
        self._order = torch.cat([*batches], dim=1)
        self._gradients = torch.empty(c, self._order.shape[1], self._bias.shape[1])
        self._seen = 0
        steps = torch.repeat_interleave(torch.tensor([batch.shape[1] for batch in batches]))
        ages = (torch.arange(len(batches) + 1)[:, None] - steps).clamp(min=0).double()
        # [step, place in the order]: the factor of that sample's gradient in W_step.
        self._factors = (-lr * (1 - momentum**ages) / (1 - momentum)).float()

    def forward(self, step: int) -> Tensor:
        """Return the layer's outputs [c, b, out] for the batch of a step (0-based)."""
        batch, seen = self._batches[step], self._seen
        rows = (batch + self._first_rows).flatten()
        outputs = self._outputs.index_select(0, rows).view(*batch.shape, -1)
        if not seen:
            return outputs
        earlier = self._order[:, None, :seen].expand(*batch.shape, seen)
        grams = torch.empty(*batch.shape, len(self._grams[0]))
        for gram, own, out in zip(self._grams, batch, grams, strict=True):
            torch.index_select(gram, 0, own, out=out)
        grams = grams.gather(2, earlier).mul_(self._factors[step, :seen])
        return outputs.add_(linear(grams, self._gradients[:, :seen].mT))

    def backward(self, gradient: Tensor) -> None:
        """Take the loss's gradient [c, b, out] by the outputs of the last `forward`."""
        start, self._seen = self._seen, self._seen + gradient.shape[1]
        self._gradients[:, start : self._seen] = gradient

    def finish(self) -> None:
        """Apply all steps to the weights and biases."""
        sums = self._outputs[: len(self._grams[0])]
        for i, (gradients, order) in enumerate(zip(self._gradients, self._order, strict=True)):
            sums.zero_().index_add_(0, order, gradients.mul_(self._factors[-1, :, None]))
            add_outer(self._weight[i : i + 1], sums[None], self._inputs(i), beta=1)
            self._bias[i].add_(sums.sum(dim=0))
