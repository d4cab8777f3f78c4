"""Muon for a network's hidden matrices, and AdamW for its other weights.

K. Jordan et al., "Muon: an optimizer for hidden layers in neural networks", 2024. torch's own class
takes no convolution, computes in bfloat16, which is slow on most CPUs, and needs torch 2.9.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any, Final

import torch
from torch import Tensor, nn

from peer.base.rng import GLOBAL_RNG
from peer.base.user_code import user_code_errors
from peer.learning.modules.calling import Caller, Given
from peer.learning.modules.flat import FlatWeights
from peer.learning.modules.untouched import traceless
from peer.learning.training.optimisation import AdamW
from peer.plan import Plan

_NEWTON_SCHULZ: Final = (3.4445, -4.775, 2.0315)
_ITERATIONS: Final = 5
"""The authors' coefficients, and their number of iterations."""
_RATE_OF_OTHERS: Final = 1 / 3
"""[choice] The rate of AdamW, as a share of Muon's."""
_MOST_COST: Final = 2
_FREE_PRODUCTS: Final = 25_000_000
"""[choice] Muon is cheap if it multiplies at most twice as much as a step's passes do, and so many
times more, which take no longer than Python needs for a step."""


def hidden_matrices(module: nn.Module, head: Collection[str]) -> list[str]:
    """Return the names of the trained matrices and kernels, but for embeddings and the `head`."""
    embeddings = (nn.Embedding, nn.EmbeddingBag)
    tables = {id(layer.weight) for layer in module.modules() if isinstance(layer, embeddings)}
    return [
        name
        for name, tensor in module.named_parameters()
        if tensor.requires_grad and tensor.ndim > 1 and min(_sides(tensor)) > 1
        if name not in head and id(tensor) not in tables
    ]


def is_cheap(
    module: nn.Module, matrices: Collection[str], blank: Given, caller: Caller, batch: int
) -> bool:
    """Tell whether Muon has `matrices` to train, and would not take most of the time of a step on
    a `batch` of so many samples. `blank`: inputs [2, *shape]. Raises UserError."""
    products = 0
    for name, tensor in module.named_parameters():
        if name in matrices:
            short, long = sorted(_sides(tensor))
            products += _ITERATIONS * short**2 * (2 * long + short)
    if products <= _FREE_PRODUCTS:
        return products > 0
    # The backward pass costs two forward passes.
    of_step = 3 * batch * _products_of_sample(module, blank, caller)
    return products <= _MOST_COST * of_step + _FREE_PRODUCTS


def _products_of_sample(module: nn.Module, blank: Given, caller: Caller) -> int:
    """Return the multiplications that linear and convolutional layers do for one sample."""
    counts = []

    def count(layer: nn.Module, _inputs: Any, outputs: Tensor) -> None:
        counts.append(outputs.numel() * math.prod(layer.get_parameter("weight").shape[1:]))

    kinds = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d)
    layers = [layer for layer in module.modules() if type(layer) in kinds]
    hooks = [layer.register_forward_hook(count) for layer in layers]
    try:
        with GLOBAL_RNG, traceless(module), torch.no_grad(), user_code_errors("the model failed"):
            caller(module.eval(), blank.clone())
    finally:
        for hook in hooks:
            hook.remove()
    return sum(counts) // 2


def _sides(tensor: Tensor) -> tuple[int, int]:
    return len(tensor), math.prod(tensor.shape[1:])


def orthogonalised(matrix: Tensor) -> Tensor:
    """Return about U V' of a matrix U S V' [r, c], by Newton-Schulz iterations."""
    a, b, c = _NEWTON_SCHULZ
    is_tall = matrix.shape[0] > matrix.shape[1]
    x: Tensor = (matrix.T if is_tall else matrix) / (torch.linalg.vector_norm(matrix) + 1e-7)
    for _ in range(_ITERATIONS):
        gram = x @ x.T
        x = torch.addmm(x, torch.addmm(gram, gram, gram, beta=b, alpha=c), x, beta=a)
    return x.T if is_tall else x


class Muon(AdamW):
    """A round of Muon with Nesterov's momentum. Each of the `matrices` moves by about `lr` in the
    spectral norm. All weights decay alike, by AdamW's rate.

    Make one within `FlatWeights.momentum`, where the gradients have their memory.
    """

    def __init__(self, flat: FlatWeights, plan: Plan, lr: float, matrices: Collection[str]) -> None:
        super().__init__(flat, plan, lr * _RATE_OF_OTHERS)
        self._matrix_lr = lr
        self._matrices: list[tuple[Tensor, Tensor, Tensor]] = []
        start = 0
        for entry in flat.manifest.entries:
            place = slice(start, start := start + entry.size)
            if entry.trainable and entry.name in matrices:
                weights = flat.trained[place].view(entry.shape[0], -1)
                gradient = flat.velocity[place].view_as(weights)
                self._matrices.append((weights, gradient, torch.zeros_like(weights)))

    def step(self, anchor: Tensor | None) -> None:
        """Take a step, with the proximal term towards `anchor` [trainable] if there is one."""
        training, lr = self._plan.training, self._matrix_lr
        if anchor is not None:
            self._flat.velocity.add_(self._flat.trained - anchor, alpha=self._plan.proximal)
        for weights, gradient, mean in self._matrices:
            mean.lerp_(gradient, 1 - training.momentum)
            direction = orthogonalised(gradient.lerp_(mean, training.momentum))
            rows, columns = weights.shape
            gradient.zero_()  # so that AdamW only lets the matrix decay
            weights.sub_(direction, alpha=lr * math.sqrt(max(1, rows / columns)))
        super().step(None)
