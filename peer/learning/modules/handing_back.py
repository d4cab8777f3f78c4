"""Turns the module that panmesh has trained into the network that its user gets."""

from __future__ import annotations

from functools import partial
from typing import Any

from torch import nn

from peer.data.dataset.calling import Calling
from peer.data.sources.own_module.batches import logits_of, mapped
from peer.data.sources.own_module.label_unit import scale_of, take_in_scale
from peer.learning.modules.calling import Caller
from peer.learning.modules.untouched import copied
from peer.plan.tables.data import Scale


def as_handed_back(module: nn.Module, caller: Caller, *, was_double: bool) -> nn.Module:
    """Return a module that takes and gives what its own class does: in float64 if it `was_double`,
    and in the label's unit. It is a copy if anything must change. Raises UserError."""
    calling = caller.calling
    if was_double and "float32" in calling.conversions:
        module = copied(module).double()
    if (target := caller.target) is None or not calling.inputs or calling.unit == "label":
        return module
    network = copied(module)
    if (scale := scale_of_hook(calling, target)) is None:
        take_in_scale(network, calling.last_layers, target)
    else:
        network.register_forward_hook(partial(in_unit, scale, calling.output))
    return network


def scale_of_hook(calling: Calling, target: Scale | None) -> Scale | None:
    """Return the scale that such a network has in a hook, since no weights can take it in."""
    if target is None or not calling.inputs or calling.unit == "label" or calling.last_layers:
        return None
    return scale_of(calling.unit, target)


def in_unit(
    scale: Scale, name: str | None, _module: nn.Module, _inputs: object, output: Any
) -> Any:
    """The hook that scales the output `name`. Pickled networks name it."""
    answer = logits_of(output, name)
    return mapped(lambda own: own * scale.scale + scale.centre if own is answer else own, output)
