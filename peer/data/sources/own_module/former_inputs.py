"""Finds out whether a user's module may rely on what release 0.5.0 did to its inputs.

That release divided a sole input of bytes by 255, and put the channels of arrays first. A module
that was written for it seldom fails without that, but learns worse, or from other numbers.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Final

import torch
from torch import Tensor, nn

from peer.compute.seeding import seeded
from peer.data.dataset.calling import FORMER_RULES, Calling
from peer.data.sources.own_module import batches
from peer.data.sources.own_module.trial_runs import Found, TrialRuns

_UNSCALED: Final = 50
"""[choice] No scaled pixel is so large, and some pixel of a batch of bytes is."""
_MOST_GAIN: Final = 0.1
"""[choice] A module that scales bytes multiplies them by less, even if it standardises them too."""
_LAYERS: Final = (
    nn.Linear | nn.Conv1d | nn.Conv2d | nn.Conv3d | nn.RNNBase | nn.Embedding | nn.EmbeddingBag
)


def advice_on_inputs(runs: TrialRuns, found: Found, *, is_of_arrays: bool) -> tuple[str, ...]:
    """Return what to tell the author of a module whose inputs are no longer converted."""
    calling = found.calling
    if runs.step is not None or calling.label is None:  # release 0.5.0 took no step
        return ()
    advice = []
    if calling.takes_only_bytes and not _expects_bytes(runs, found):
        advice.append(
            "the model gets bytes up to 255, which release 0.5.0 scaled to floats from 0 to 1; if "
            "it relies on that, add " + FORMER_RULES + ", or divide them by 255 in forward"
        )
    elif not calling.has_step and any(field.dtype == "uint8" for field in calling.inputs):
        first = _first_layers_input(runs, found, lambda x: x)
        if first is not None and first.is_floating_point() and first.abs().max() > _UNSCALED:
            advice.append(
                "the model's first layer gets bytes up to 255; divide them by 255 in forward"
            )
    if is_of_arrays and keeps_channels_last(calling):
        advice.append(
            "the model gets arrays with their own axes, which release 0.5.0 turned into [samples, "
            "channels, height, width]; if it relies on that, add " + FORMER_RULES
        )
    return tuple(advice)


def keeps_channels_last(calling: Calling) -> bool:
    """Tell whether the sole input is of images whose last axis has several channels."""
    if len(calling.inputs) != 1:
        return False
    shape = (0, *calling.inputs[0].shape)
    return batches.has_channels_last(shape) and shape[-1] > 1


def _expects_bytes(runs: TrialRuns, found: Found) -> bool:
    """Tell whether the module evidently is not written for floats from 0 to 1: it fails on them,
    looks bytes up as ids, scales them down, or makes the same of both."""
    of_bytes = _first_layers_input(runs, found, lambda x: x)
    if of_bytes is None:
        return False
    of_scaled = _first_layers_input(runs, found, lambda x: x / 255)
    of_zeros = _first_layers_input(runs, found, torch.zeros_like)
    if not of_bytes.is_floating_point() or of_scaled is None:
        return True
    if of_zeros is None or not of_bytes.shape == of_scaled.shape == of_zeros.shape:
        return False
    if torch.allclose(of_bytes, of_scaled, rtol=0.01, atol=0.01):
        return True
    (given,) = batches.inputs_of(batches.parts_of(runs.examples[0]), found.calling).values()
    effect = float((of_bytes - of_zeros).abs().max())
    effect_of_scaled = float((of_scaled - of_zeros).abs().max())
    # A clamp or a threshold at 1 also gives small numbers, but not 255 times those of scaled bytes.
    is_proportional = effect > 100 * effect_of_scaled > 0
    return is_proportional and effect < _MOST_GAIN * float(given.max())


def _first_layers_input(
    runs: TrialRuns, found: Found, change: Callable[[Tensor], Tensor]
) -> Tensor | None:
    """Return what reaches the first layer with weights once the bytes of a batch are changed; None
    if the module fails on them, or has no such layer."""
    calling, _, module = found
    seen: list[Tensor] = []

    def changed(part: Any) -> Any:
        is_of_bytes = isinstance(part, Tensor) and part.dtype == torch.uint8
        return change(part) if is_of_bytes else part

    def note(_layer: nn.Module, inputs: tuple[Any, ...]) -> None:
        if not seen and inputs and isinstance(inputs[0], Tensor):
            seen.append(inputs[0].cpu().clone())

    with ExitStack() as stack, seeded(0), torch.no_grad(), suppress(Exception):
        for layer in module.modules():
            if isinstance(layer, _LAYERS):
                stack.enter_context(layer.register_forward_pre_hook(note))
        runs.output(module, calling, batches.mapped(changed, runs.examples[0]), labelled=False)
        return seen[0]
    return None
