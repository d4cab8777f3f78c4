"""Warns of a user's module that gets bytes and does not scale them: it runs, but learns badly."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from typing import Any, Final

import torch
from torch import Tensor, nn

from peer.base.logs import warn_once
from peer.compute.seeding import seeded
from peer.data.sources.own_module.trial_runs import Found, TrialRuns

_UNSCALED: Final = 50
"""[choice] No scaled pixel is so large, and some pixel of a batch of bytes is."""
_LAYERS: Final = (
    nn.Linear | nn.Conv1d | nn.Conv2d | nn.Conv3d | nn.RNNBase | nn.Embedding | nn.EmbeddingBag
)


def warn_of_unscaled_bytes(runs: TrialRuns, found: Found) -> None:
    """Warn if bytes reach the first layer as they are. A user's step may scale them itself."""
    calling = found.calling
    if runs.step is not None or calling.has_step or calling.label is None:
        return
    if all(field.dtype != "uint8" for field in calling.inputs):
        return
    first = _first_layers_input(runs, found)
    if first is not None and first.is_floating_point() and first.abs().max() > _UNSCALED:
        warn_once("the model's first layer gets bytes up to 255; divide them by 255 in forward")


def _first_layers_input(runs: TrialRuns, found: Found) -> Tensor | None:
    """Return what of a batch reaches the first layer with weights; None if the module fails, or has
    no such layer."""
    calling, _, module = found
    seen: list[Tensor] = []

    def note(_layer: nn.Module, inputs: tuple[Any, ...]) -> None:
        if not seen and inputs and isinstance(inputs[0], Tensor):
            seen.append(inputs[0].cpu().clone())

    with ExitStack() as stack, seeded(0), torch.no_grad(), suppress(Exception):
        for layer in module.modules():
            if isinstance(layer, _LAYERS):
                stack.enter_context(layer.register_forward_pre_hook(note))
        runs.output(module, calling, runs.examples[0], labelled=False)
        return seen[0]
    return None
