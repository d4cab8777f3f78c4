"""Tells a user wherever the module does not get exactly what the user's own loop would give it."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.data.dataset.calling import Calling
from peer.data.sources.own_module.batches import parameters_of
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.own_module.trial_runs import Found
from peer.data.sources.spec import Request, split_list
from peer.data.sources.torch_data.loaders import LABELS
from peer.errors import UserError
from peer.wording import option

_CONVERSIONS = {
    "pixels": "the model cannot take bytes, so it gets them as floats from 0 to 1",
    "channels": "the model cannot take the inputs' axes, so it gets them as [samples, channels, "
    "height, width]",
}


def tell_of_calling(found: Found, scan: Scan, request: Request) -> None:
    """Warn of conversions that change values or axes, and of parts that nothing uses."""
    calling = found.calling
    if calling.label_kind == "loss":
        why = (
            "" if calling.returns_loss else ", since no built-in task fits: " + found.reading.reason
        )
        warn_once("the model is scored by its own loss" + why)
        return
    if calling.output is not None:
        warn_once(f"output {calling.output} of the model is scored, since it fits the label best")
    for conversion in calling.conversions if calling.converts_for_step else ():
        if conversion in _CONVERSIONS:
            warn_once(f"{_CONVERSIONS[conversion]}; give network() the same")
    used = [field.name for field in calling.inputs]
    parameters = parameters_of(found.module)
    takes_all = any(own.kind is own.VAR_KEYWORD for own in parameters.values())
    idle = [name for name in used if name not in parameters]
    if calling.passing == "by name" and idle and not takes_all:
        warn_once(
            f"the model's forward takes no {shown(idle)}; with "
            + option("omit", idle)
            + ", predictions and exports need them no more"
        )
    numbers = [name for name, column in scan.columns.items() if column.has_numbers]
    omitted = split_list(request.options.get("omit", ""))
    unused = [name for name in numbers if name not in (*used, calling.label, *omitted)]
    is_usual = calling.label in (*LABELS, [*scan.columns][-1], *numbers[-1:])
    if not is_usual and calling.label in used:
        warn_once("the model is scored by how well it gives its input back")
    elif not is_usual and "label" not in request.options:
        warn_once(
            f"part {calling.label} of a batch is the label, since it fits the model's outputs; "
            + option("label", "PART")
            + " names another, by its key or its place from 0"
        )
    is_one_object = used == ["0"] and calling.label in LABELS
    if unused and not (calling.has_step or is_one_object):
        warn_once(
            f"part {shown(unused)} of a batch is neither an input nor the label, and is not used; "
            "a training step of your own gets all parts"
        )


def decide_on_stream(scan: Scan, calling: Calling, *, has_test_loader: bool) -> None:
    """Let a stream whose samples change at random be read anew in each epoch, where that is safe.

    Its held-out samples are known by their places, which is only right if it keeps its order.
    """
    if (second := scan.second_pass) is None:
        return
    name = scan.loader.name
    is_in_order = not calling.is_tallied and len(second) == len(scan.numbers)
    if is_in_order:
        label = str(calling.label)
        first = scan.arrays([label], range(min(len(second), 200)))
        is_in_order = all(
            np.array_equal(before, scan.arrays_of(second[place])[label])
            for place, (before,) in enumerate(first)
        )
    scan.second_pass = None
    scan.renews_stream = is_in_order or has_test_loader
    if not scan.renews_stream:
        warn_once(
            f"{name}: the stream gives other samples in each pass, so one pass is frozen, of which "
            "the test samples are held out; with a test loader, every epoch reads it anew"
        )
    elif not is_in_order:
        warn_once(
            f"{name}: the stream gives other samples in each pass, so those that a blend or a gate "
            "holds out may be trained on; a Dataset with an index avoids that"
        )


def check_standardised(scans: Sequence[Scan], calling: Calling) -> None:
    """Raise UserError, or warn, where standardised inputs cannot come from the user's loader."""
    wish = option("standardise", True)
    if calling.is_tallied or calling.has_step or calling.returns_loss:
        raise UserError(
            wish + " cannot change the batches of your own step, loss or array of labels",
            "standardise the inputs in the Dataset or in forward",
        )
    if any(scan.draws or scan.renews_stream or scan.loader.has_sampler for scan in scans):
        warn_once("with " + wish + ", neither a sampler nor random augmentation acts")
