"""Reads loaders, Datasets and arrays for a user's module, which decides what becomes of them.

The user is told wherever the module does not get exactly what the user's own loop would give it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.sources import asking_for_step
from peer.compute.factories import instantiate, load_factory
from peer.compute.steps import has_training_step
from peer.data.dataset import lazy_rows
from peer.data.dataset.calling import Calling
from peer.data.dataset.classes import ClassPlan, with_spare_outputs
from peer.data.dataset.dataset import Samples, SampleSites
from peer.data.dataset.lazy_rows import Array, lazy
from peer.data.sources.arrays import labelled
from peer.data.sources.own_module.batches import parameters_of
from peer.data.sources.own_module.label_unit import evidence_of
from peer.data.sources.own_module.labels import Reading
from peer.data.sources.own_module.loader import Arrays, UserLoader
from peer.data.sources.own_module.probing import Probe
from peer.data.sources.own_module.rows import LoaderRows
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.own_module.trial_runs import Found, TrialRuns
from peer.data.sources.own_module.unscaled_bytes import warn_of_unscaled_bytes
from peer.data.sources.spec import Request, flag, split_list
from peer.data.sources.torch_data.class_names import Origin, named
from peer.data.sources.torch_data.loaders import LABELS
from peer.data.sources.unreadable import UnreadableSampleError
from peer.errors import UserError
from peer.wording import option

_CONVERSIONS = {
    "pixels": "the model cannot take bytes, so it gets them as floats from 0 to 1",
    "channels": "the model cannot take the inputs' axes, so it gets them as [samples, channels, "
    "height, width]",
}
_FEWEST_BATCHES = 3
"""[choice] Of a loader with fewer batches, single samples are held out for testing."""


def read_for_module(sites: Mapping[str, Sequence[Any]], request: Request) -> Samples:
    """Return the samples of some sites by name, or of one whose name is empty. Raises UserError.

    A site has [train], [train, test] or [train, validation, test], or the arrays (x, y) of each.
    """
    scans = scans_of(sites, request)
    sides = len(scans) // len(sites)
    runs = TrialRuns(scans, request)
    found = _probed(scans, runs, request)
    calling = _as_stored(found.calling, request.calling, scans)
    _tell_of_calling(found, scans[0], request)
    warn_of_unscaled_bytes(runs, found)
    if request.infers_task:
        request = replace(request, targets="number" if found.reading.is_quantity else "classes")
    for scan in scans:
        runs.check_finite(found, scan)
    for scan in scans[::sides]:
        _decide_on_stream(scan, calling, sides)
    # The estimators of flat inputs would be fitted on validation samples, if those were in memory.
    is_measured = request.sources.evaluate is not None
    makes_batches = sides == 3 or is_measured or _needs_loaders(scans, sides, found)
    if flag(request.options, "standardise"):
        makes_batches = False
        _check_standardised(scans, calling, sides)

    labels = [_labels_of(scan, calling) for scan in scans]
    usable = [_has_label(y, found.reading) for y in labels]
    if calling.is_tallied:
        request = replace(request, targets="numbers")
    origins = [Origin(s.loader.dataset, None if s.loader.is_stream else s.numbers) for s in scans]
    planned = request.classes
    outputs = found.reading.classes if runs.is_fixed else None
    labels, request = named([*zip(origins, labels, strict=True)], request, outputs)
    step = request.sources.load_step() if calling.label_kind == "loss" else None
    inputs = []
    targets = []
    owners = []
    # Validation samples follow the training samples in one source, so that a peer can hold both.
    *learning, testing = (range(side, len(scans), sides) for side in range(sides))
    for chosen in filter(None, ([at for side in learning for at in side], testing)):
        has_label = np.concatenate([usable[at] for at in chosen])
        own = [scans[at] for at in chosen]
        source = LoaderRows(own, calling, step, has_label, makes_batches=makes_batches)
        rows = np.flatnonzero(has_label)
        inputs.append(lazy(source, len(source))[rows])
        targets.append(np.concatenate([labels[at] for at in chosen])[rows])
        owners.append(
            np.repeat(np.array(chosen) // sides, [len(labels[at]) for at in chosen])[rows]
        )
    samples = _with_all_outputs(
        labelled(inputs, targets, request.text, request), found.reading.classes, planned
    )
    samples = samples._replace(sites=None if "" in sites else SampleSites(tuple(sites), *owners))
    samples = _divided(samples, scans, usable, has_step=calling.has_step)

    is_regression = request.targets == "number" and request.calling is None
    decide_unit = None
    if is_regression and (calling.has_step or calling.returns_loss):
        calling = replace(calling, unit="label")
    elif is_regression and not request.infers_task:
        decide_unit = partial(evidence_of(runs, found, scans[0], request.seed).decided, calling)
    (first, *others) = calling.inputs
    is_plain = (first.name, first.dtype) == ("0", "float32") and bool(first.shape) and not others
    sizes = [scan.loader.batch_size or 1 for scan in scans[::sides]]
    return samples._replace(
        fields=() if is_plain and not calling.is_ragged else calling.inputs,
        calling=calling,
        decide_unit=decide_unit,
        outputs_for=runs.classes_for(found),
        batch_size=sorted(sizes)[len(sizes) // 2],
        task=(
            "regression" if found.reading.is_quantity else "classification",
            found.reading.reason,
        ),
    )


def _probed(scans: Sequence[Scan], runs: TrialRuns, request: Request) -> Found:
    """Return how the module takes the batches. Raises UserError."""
    try:
        with asking_for_step(request.sources):
            return Probe(scans, runs, request).run()
    except UserError as error:
        if runs.step is not None or not scans[0].loader.has_whole_items:
            raise
        raise UserError(
            f"{scans[0].loader.name}: the loader's batches cannot be divided into samples",
            "let axis 0 of all parts count the samples, or give a training step and evaluate",
        ) from error


def _divided(
    samples: Samples, scans: Sequence[Scan], usable: Sequence[Array], *, has_step: bool
) -> Samples:
    """Return the samples with those of validation loaders apart, or with the batches that must stay
    whole when test samples are held out. Each scan's `usable` [m] ones are among them."""
    trained = [own for scan, own in zip(scans, usable, strict=True) if not scan.is_test]
    if len(scans) == 3 * len(trained):
        return _with_validation(samples, sum(int(own.sum()) for own in trained))
    if samples.test is None and has_step and (items := _items_of(scans)) is not None:
        return samples._replace(item=items[np.concatenate(usable)])
    return samples


def _with_validation(samples: Samples, count: int) -> Samples:
    """Return the samples with only the first `count` to train on, and the others to validate."""
    x, y = samples.train
    if (sites := samples.sites) is not None:
        sites = sites._replace(train=sites.train[:count], validation=sites.train[count:])
    return samples._replace(
        train=(x[:count], y[:count]), validation=(x[count:], y[count:]), sites=sites
    )


def _items_of(scans: Sequence[Scan]) -> Array | None:
    """Return the batch [m] that each sample was cut from, if whole batches can be held out."""
    items = []
    count = 0
    for scan in scans:
        batches = np.array(scan.batches_of(range(len(scan.numbers))))
        if not scan.loader.has_own_batches or batches[-1] + 1 < _FEWEST_BATCHES:
            return None
        items.append(count + batches)
        count += batches[-1] + 1
    return np.concatenate(items)


def _as_stored(calling: Calling, stored: Calling | None, scans: Sequence[Scan]) -> Calling:
    """Return the calling with what a stored model has fixed, and new samples must not change."""
    calling = calling if calling.is_tallied else replace(calling, outputs=None)
    if stored is None:
        return calling
    if stored.last_layers and calling.has_step:
        raise UserError(
            "the stored model has learned a standardised label, which a step of your own lacks",
            "leave out the step, or begin with another state",
        )
    if stored.is_ragged:
        calling = replace(calling, inputs=stored.inputs, is_ragged=True)
    elif not any(_has_several_shapes(scans, field.name) for field in calling.inputs):
        calling = replace(calling, is_ragged=False)  # padding alone must not change its schema
    return replace(calling, unit=stored.unit, last_layers=stored.last_layers)


def _has_several_shapes(scans: Sequence[Scan], name: str) -> bool:
    return len({shape for scan in scans for shape in scan.columns[name].shapes}) > 1


def _scan(loader: UserLoader, most_values: int, request: Request, *, is_test: bool) -> Scan:
    try:
        return Scan(loader, most_values, is_test=is_test)
    except UnreadableSampleError as error:
        if error.hint or is_test or request.sources.step is None:
            raise
        hint = "if only your step makes the samples ready, give `evaluate`, too"
        raise UnreadableSampleError(error.message, hint) from error.__cause__


def scans_of(sites: Mapping[str, Sequence[Any]], request: Request) -> list[Scan]:
    """Return the scans of all sites' loaders in their order. A call scans each loader once."""
    kept = request.sources.scans
    scans = []
    for site, parts in sites.items():
        name = f"data: site {printable(site)!r}" if site else request.text
        name = name if name.startswith("data") else f"data: {name}"
        is_of_arrays = isinstance(parts[0], np.ndarray)
        given = [*map(Arrays, parts[::2], parts[1::2])] if is_of_arrays else parts
        most_values = lazy_rows.HELD // len(sites)
        for side, data in enumerate(given):
            # The entry holds a loader, so that no other object gets its id. Arrays are new objects
            # at every reading, and a device's own may have changed.
            key = ("scan", (request.argument, site) if is_of_arrays else id(data), side > 0)
            if key not in kept:
                is_unbatched = getattr(data, "batch_sampler", ()) is None
                has_step = is_unbatched and _has_step(request)
                loader = UserLoader(data, name, most_bytes=4 * most_values, has_step=has_step)
                kept[key] = data, _scan(loader, most_values, request, is_test=side > 0)
            scans.append((kept.pop(key) if is_of_arrays and not site else kept[key])[1])
    for scan in scans[1:]:
        if scan.form != scans[0].form:
            raise UserError(
                f"{scan.loader.name} has samples of {scan.form}, and the first loader has "
                f"{scans[0].form}",
                "all training and test data need samples of one form and type",
            )
    return scans


def _has_step(request: Request) -> bool:
    """Tell whether the user's code trains the module, as far as that shows before any probe."""
    if request.sources.step is not None:
        return True
    with suppress(UserError):  # the factory needs the shape of the inputs
        return has_training_step(instantiate(load_factory(request.sources.model), (), 0, 0))
    return False


def _needs_loaders(scans: Sequence[Scan], sides: int, found: Found) -> bool:
    """Tell whether a batch may be anything else than some rows of one array of float32.

    Where it is not, that array is faster, and can be shared by processes and stacked.
    """
    calling = found.calling
    if calling.has_step or calling.returns_loss or calling.is_tallied or calling.is_ragged:
        return True
    if not calling.is_batch_first or any(scan.loader.has_sampler for scan in scans[::sides]):
        return True
    for scan in scans:
        if scan.draws or scan.renews_stream or scan.loader.collate_fn is not None:
            return True
        for field in calling.inputs:
            column = scan.columns[field.name]
            if column.not_finite is not None or not (column.is_exact or field.dtype == "float32"):
                return True
    return found.reading.has_soft_labels


def _labels_of(scan: Scan, calling: Calling) -> Array:
    """Return the labels [m, ...] of a loader; zeros for those that stay in their batches."""
    count = len(scan.numbers)
    if calling.is_tallied:
        return np.zeros((count, 1))
    name = str(calling.label)
    if len(shapes := scan.columns[name].shapes) > 1:
        raise UserError(
            f"{scan.loader.name} has labels of the shapes {shown([*map(str, sorted(shapes))])}",
            "a task of your own needs one shape: pad them",
        )
    labels = np.stack([label for (label,) in scan.arrays([name], range(count))])
    if calling.label_kind == "custom":
        return labels
    return labels.reshape(count) if labels.size == count else labels.argmax(axis=1)


def _has_label(labels: Array, reading: Reading) -> Array:
    """Return whether each sample [m] has a label, and warn of those that have none."""
    if not reading.ignored or labels.dtype.kind not in "if":
        return np.ones(len(labels), bool)
    if (ignored := np.isin(labels, reading.ignored)).any():
        warn_once(f"left out the samples with the label {labels[ignored][0]:g}, which is no class")
    return ~ignored


def _with_all_outputs(samples: Samples, count: int | None, planned: ClassPlan) -> Samples:
    """Return the samples with a class for each of the module's outputs, also those never seen."""
    names = samples.class_names
    if count is None:
        return samples
    if names is None:
        return samples._replace(
            classes=max(count, *(int(y.max()) + 1 for _, y in filter(None, samples[:2])))
        )
    if planned.count is None:
        names = with_spare_outputs(names, count)
    return samples._replace(class_names=names)


def _tell_of_calling(found: Found, scan: Scan, request: Request) -> None:
    """Warn of conversions that change values or axes, and of parts that nothing uses."""
    calling = found.calling
    if calling.label_kind == "loss":
        why = (
            "" if calling.returns_loss else ", since no built-in task fits: " + found.reading.reason
        )
        warn_once("the model is scored by its own loss" + why)
        return
    if calling.output is not None and not calling.doubt:
        warn_once(f"output {calling.output} of the model is scored, since it fits the label best")
    for conversion in calling.conversions if calling.converts_for_step else ():
        if conversion in _CONVERSIONS:
            warn_once(f"{_CONVERSIONS[conversion]}; give network() the same")
    if calling.doubt:  # nothing is scored by the label that was guessed
        return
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


def _decide_on_stream(scan: Scan, calling: Calling, sides: int) -> None:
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
    scan.renews_stream = is_in_order or sides > 1
    holds_out = sides < 3 and not (calling.has_step and scan.loader.is_loader)
    if not scan.renews_stream:
        warn_once(
            f"{name}: the stream gives other samples in each pass, so one pass is frozen, of which "
            "the test samples are held out; with a test loader, every epoch reads it anew"
        )
    elif holds_out and not is_in_order:
        warn_once(
            f"{name}: the stream gives other samples in each pass, so those that an ensemble or a "
            "gate holds out may be trained on; a Dataset with an index avoids that"
        )


def _check_standardised(scans: Sequence[Scan], calling: Calling, sides: int) -> None:
    """Raise UserError, or warn, where standardised inputs cannot come from the user's loader."""
    wish = option("standardise", True)
    if calling.is_tallied or calling.has_step or calling.returns_loss or sides == 3:
        whose = "a validation loader" if sides == 3 else "your own step, loss or array of labels"
        raise UserError(
            f"{wish} cannot change the batches of {whose}",
            "standardise the inputs in the Dataset or in forward",
        )
    if any(scan.draws or scan.renews_stream or scan.loader.has_sampler for scan in scans):
        warn_once("with " + wish + ", neither a sampler nor random augmentation acts")
