"""Where a batch can be read in several ways, the user's step shows which one is meant."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn

from peer.compute.dry_step import Seen
from peer.data.dataset.calling import Calling
from peer.data.sources.own_module.batches import are_among, inputs_of
from peer.errors import UserError


def as_the_step_has_it(
    calling: Calling,
    parts: Mapping[str, Any],
    logits: Tensor,
    watch: Callable[[], Seen],
    *,
    may_be_features: bool,
) -> Calling:
    """Return the calling as the step bears it out. Raises UserError if the step means another.

    `parts` are those of the batch that gave the `logits`, and `watch` runs the step on it. A step
    is to be called once a round, so it is watched only in a doubt, such as logits that
    `may_be_features`.
    """
    if calling.conversions:
        calling = replace(calling, converts_for_step=not _converts(watch(), calling, parts))
    forms = {(field.shape, field.dtype) for field in calling.inputs}
    if calling.passing == "in order" and len(forms) < len(calling.inputs):
        calling = _in_order_of(watch(), calling, parts)
    if not (may_be_features or calling.label_kind == "classes") or (seen := watch()).loss is None:
        return calling
    if logits.numel() not in seen.ignored:
        raise UserError("the step does not take the model's outputs for logits of the label")
    return replace(calling, ignored_class=seen.ignored[logits.numel()])


def check_distance(seen: Seen, label: Tensor | None) -> None:
    """Raise UserError if a step trains the outputs towards something else than this label, such as
    its logarithm. Their error would then say nothing."""
    if label is None or not (seen.has_link or seen.compared):
        return
    if not are_among(label.float().flatten(), [own.float().flatten() for own in seen.compared]):
        raise UserError("the step does not train the model's outputs to equal the label")


def has_idle_layers(module: nn.Module, logits: Tensor) -> bool:
    """Tell whether the logits leave trained weights unused, as an encoder does its decoder's."""
    trained = [weights for weights in module.parameters() if weights.requires_grad]
    with suppress(RuntimeError, ValueError):  # they have no gradient, which training will show
        gradients = torch.autograd.grad(logits.sum(), trained, allow_unused=True)
        return any(gradient is None for gradient in gradients)
    return False


def _converts(seen: Seen, calling: Calling, parts: Mapping[str, Any]) -> bool:
    """Tell whether the step does these conversions itself, or leaves the inputs as they are."""
    if are_among(seen.inputs, inputs_of(parts, calling)):
        return bool(seen.inputs)
    if are_among(seen.inputs, parts):
        return False
    raise UserError(
        "the training step prepares the inputs before it calls the model",
        "move that into forward, the Dataset or collate_fn",
    )


def _in_order_of(seen: Seen, calling: Calling, parts: Mapping[str, Any]) -> Calling:
    left = list(calling.inputs)
    ordered = []
    inputs = inputs_of(parts, calling)
    for argument in seen.inputs:
        alike = [own for own in left if are_among(argument, [inputs[own.name], parts[own.name]])]
        if not alike:
            return calling
        ordered.append(left.pop(left.index(alike[0])))
    return replace(calling, inputs=(*ordered, *left))
