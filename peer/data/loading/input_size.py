"""Refuses images whose training cannot fit into memory, before any of them is decoded."""

from __future__ import annotations

import math

from peer.base.memory import free_memory
from peer.errors import UserError
from peer.metrics.formatting import human_bytes
from peer.plan import Plan

_SMALL = 3 * 128 * 128
"""Values of an input that fits wherever a peer does."""
_MODELS = 6
"""Models in a training peer at least: w_0, the last, the trained, the learner's, its gradient, and
one that has arrived."""
_BATCHES = 3
"""A batch, its activations and their gradients, in units of the batch at least."""


def check_image_size(name: str, shape: tuple[int, ...], count: int, plan: Plan) -> None:
    """Raise UserError when the plan's model cannot be trained here on `count` images [c, h, w]."""
    if math.prod(shape) <= _SMALL:
        return
    batch = min(count, plan.training.batch) * math.prod(shape)
    needed = 4 * (_MODELS * _parameters(plan.model, shape) + _BATCHES * batch)
    if needed > (free := free_memory()):
        raise UserError(
            f"{name}: images of {shape[2]} x {shape[1]} pixels need over {human_bytes(needed)} of "
            f"memory with the model {plan.model}, and {human_bytes(free)} are free; #size=N makes "
            "them smaller",
            "add #size=64, say; or start from a pretrained model (docs/pretrained.md)",
        )


def _parameters(model: str, shape: tuple[int, ...]) -> int:
    """Return the size of a built-in torch model without making its values; 0 of any other."""
    import torch

    from peer.compute.architectures import MODELS

    if model not in MODELS:
        return 0
    with torch.device("meta"):
        return sum(tensor.numel() for tensor in MODELS[model](shape, 2).parameters())
