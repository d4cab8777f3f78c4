"""Where a batch can be read in several ways, the user's step shows which one is meant."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from torch import Tensor

from peer.compute.dry_step import Seen
from peer.data.dataset.calling import Calling
from peer.data.sources.own_module.batches import are_among, inputs_of
from peer.errors import UserError


def as_the_step_has_it(
    calling: Calling, parts: Mapping[str, Any], logits: Tensor, watch: Callable[[], Seen]
) -> Calling:
    """Return the calling as the step bears it out. Raises UserError if the step means another.

    `parts` are those of the batch that gave the `logits`, and `watch` runs the step on it.
    """
    if calling.conversions:
        calling = replace(calling, converts_for_step=not _converts(watch(), calling, parts))
    forms = {(field.shape, field.dtype) for field in calling.inputs}
    if calling.passing == "in order" and len(forms) < len(calling.inputs):
        calling = _in_order_of(watch(), calling, parts)
    if calling.label_kind == "classes":
        calling = replace(calling, ignored_class=watch().ignored.get(logits.numel()))
    return calling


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
