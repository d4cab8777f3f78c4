"""Arrays, images and texts: checked, split, and scaled where a peer or the task asks for it."""

from __future__ import annotations

import math
from dataclasses import replace
from functools import cached_property

import numpy as np

from peer.data.dataset.classes import MAX_CLASSES, one_class
from peer.data.dataset.dataset import Array, Dataset, Labels, Samples, SampleSites, is_text
from peer.data.dataset.lazy_rows import as_rows, unread
from peer.data.dataset.schema import Statistics
from peer.data.dataset.splits import DEFAULT_TEST, hashes, mixed, shard_indices, split_items, take
from peer.data.dataset.units import Content, Evidence, by_keys, content_of, count_of
from peer.data.encoding.column import Column
from peer.data.encoding.moments import moments_of
from peer.data.encoding.summary import ColumnSummary, Summary
from peer.data.loading.array_classes import ArrayClasses
from peer.data.loading.by_row import check_classes, held_by_row, sample_units
from peer.data.loading.disclosure import Disclosure
from peer.data.loading.local_data import (
    LocalData,
    UnknownClasses,
    scaled_target,
    standardised,
    statistics_of,
)
from peer.data.loading.reading import Reading
from peer.data.loading.splitting import drawn, may_overlap, warn_of_copies
from peer.data.sources.spec import fraction, shard
from peer.errors import UserError
from peer.metrics.formatting import human_bytes
from peer.plan import Plan
from peer.plan.catalog import DATA_SETS
from peer.plan.tables.data import MAX_COLUMNS, Encoding, Targets
from peer.system.memory import free_memory
from peer.wording import option

_NARROW = 63
"""Values of an input up to which it is compared as the row of a table is."""


class ArrayData(LocalData):
    """Samples without names of columns. An encoding has their scale, and that of the label."""

    def __init__(self, samples: Samples, reading: Reading) -> None:
        """Raises UserError for samples that cannot be used."""
        if samples.calling is not None and samples.calling.is_tallied:
            reading = replace(reading, request=replace(reading.request, targets="numbers"))
        super().__init__(reading)
        self._decide_unit = samples.decide_unit
        name, seed, request = self.name, self.plan.seed, reading.request
        if samples.text and self.plan.class_names is not None:
            raise UserError(
                f"{name}: the classes of text are the words of its vocabulary",
                "leave class_names out of the plan; "
                + option("vocabulary", "FILE")
                + " gives peers the same words",
            )
        if samples.text and self.standardise:
            raise UserError(
                f"{name} is text: there is nothing to standardise", "leave out standardise="
            )
        if self.targets != "classes" and (samples.text or samples.class_names is not None):
            raise UserError(
                f"{name} has classes, but the task takes numbers",
                'give the plan [task] kind = "classification"',
            )
        if self.standardise and (samples.base or samples.fields):
            raise UserError(f"{name}: these inputs cannot be scaled", "leave out standardise=")
        self._counts_classes = False
        if reading.is_private and self.targets == "classes" and not request.resumed:
            self._counts_classes = not check_classes(samples, reading)
        share = fraction(request.options.get("test"))
        data = _parted(samples, reading, share)
        self._rows = len(data.train_y) + len(data.test_y)
        if self.plan.epsilon:  # a unit's samples share one weight, and copies are no subject
            data = replace(data, train_unit=None, test_unit=None)
        if (part := shard(request.options.get("shard"))) and not request.has_plain_split:
            chosen = shard_indices(len(data.train_y), part, seed, name, data.train_unit)
            data = _sharded(data, chosen)
        if self.standardise or all(map(_is_small, (data.train_x, data.test_x))):
            data = data.in_memory()
        elif not reading.dealt and data.base is None:  # its pixels identify an image
            data = replace(data, train_x=_spooled(data.train_x), test_x=_spooled(data.test_x))
        self._data = data
        if self.targets == "classes" and request.takes_classes and not samples.text:
            self.classes = ArrayClasses(samples, data.classes, reading)

    @property
    def size(self) -> tuple[int, dict[str, int]]:
        """See `LocalData`."""
        return self._rows, {}

    @property
    def disclosure(self) -> Disclosure:
        """See `LocalData`. Names that the plan lists tell nothing of a site."""
        names = self._data.class_names if self.plan.class_names is None else None
        return Disclosure(names or (), counts_classes=self._counts_classes)

    def unknown_classes(self, dataset: Dataset) -> UnknownClasses | None:
        """See `LocalData`."""
        if self.classes is None or not (counts := self.classes.unknown(dataset)):
            return None
        needed = self.classes.needed(dataset)
        needs_outputs = self.classes.room_for(needed) < needed
        return UnknownClasses(counts, needs_outputs, self.classes.remedy(dataset))

    @cached_property
    def summaries(self) -> list[Summary]:
        """One summary, or none. Dealt inputs need none: every peer has all of them."""
        x, columns, target = self._data.train_x, [], None
        if self.standardise and not self.reading.dealt:
            x = (
                np.moveaxis(x, 1, 0).reshape(x.shape[1], -1)
                if x.ndim == 4
                else x.reshape(len(x), -1).T
            )
            if len(x) > MAX_COLUMNS:
                raise UserError(
                    f"{self.name}: over {MAX_COLUMNS:,} features cannot be standardised",
                    "scale them beforehand",
                )
            found = enumerate(moments_of(x), 1)
            columns = [ColumnSummary(str(at), "number", moments=own) for at, own in found]
        if self.targets == "number":
            (target,) = moments_of(self._data.train_y.T)
        elif not columns:
            return []
        summary = Summary(columns=tuple(columns), target=target, standardise=self.standardise)
        if (told := self._of_classes) is not None:
            summary = summary.model_copy(update={"classes": told.classes})
        return [summary]

    @property
    def _of_classes(self) -> Summary | None:
        """The classes that are agreed on with the scales. A personal tensor may be the head."""
        if self.classes is None or self.plan.training.personal:
            return None
        return self.classes.summary()

    def _encoded(self, encoding: Encoding) -> Dataset:
        data = replace(self._labelled(encoding), encoding=encoding)
        if encoding.columns:
            return standardised(data, statistics_of(encoding))
        if not self.standardise:
            return data
        if not self.reading.dealt:
            raise UserError(
                f"{self.name}: the federation's encoding has no scale for the inputs",
                "give all peers " + option("standardise", True) + ", or none",
            )
        card = self.reading.card
        return standardised(data, (card and card.statistics) or Statistics.of(data.train_x))

    def _unencoded(self, hint: str) -> Dataset:  # noqa: ARG002 - arrays are complete numbers
        return self._labelled(None)

    def _labelled(self, encoding: Encoding | None) -> Dataset:
        data = self._data
        if self.classes is not None:
            if encoding is not None and encoding.classes and self._of_classes is not None:
                return self.classes.applied(data, self.classes.agreed(encoding))
            return self.classes.applied(data)
        if self.targets == "classes":
            return data
        train_y, test_y = (
            scaled_target(y, self.targets, encoding, self.name) for y in (data.train_y, data.test_y)
        )
        if data.validation_y is not None:
            validation_y = scaled_target(data.validation_y, self.targets, encoding, self.name)
            data = replace(data, validation_y=validation_y)
        if self._decide_unit is not None and encoding is not None:
            calling = self._decide_unit(encoding.target, is_private=self.plan.has_noise)
            data = replace(data, calling=calling)
        return replace(data, train_y=train_y, test_y=test_y)


def _is_small(x: Array) -> bool:
    """Tell whether inputs are best read at once. A base computes only what is dealt."""
    return not (rows := unread(x)) or not (rows.is_streamed or rows.source.pictures)


def _spooled(x: Array) -> Array:
    return as_rows(rows.spooled()) if (rows := unread(x)) else x


def _compared(
    parts: list[tuple[Array, Array]], reading: Reading
) -> tuple[list[tuple[Array, Array]], Content]:
    """Return the parts (inputs, labels), with inputs that need not be made again, and the content
    of all their samples. Built-in data are not compared, nor large data of which a peer reads only
    its share."""
    request = reading.request
    is_dealt = reading.dealt or "shard" in request.options
    is_large = any(
        (rows := unread(x)) and rows.is_streamed and not rows.source.makes_batches for x, _ in parts
    )
    is_known = request.text.partition(":")[0] in DATA_SETS
    if is_known or (is_dealt and is_large):
        return parts, Content()
    if not request.pretrained:  # a base identifies its images itself
        parts = [(np.asanyarray(x) if _is_small(x) else _spooled(x), y) for x, y in parts]
    label = np.concatenate([y.reshape(len(y), -1)[:, 0] for _, y in parts])
    label = mixed(label.astype(np.float64).view(np.uint64))
    sources = [rows.source for x, _ in parts if (rows := unread(x))]
    is_random = any(source.draws or source.makes_batches for source in sources)
    if is_random or request.pretrained or math.prod(parts[0][0].shape[1:]) > _NARROW:
        return parts, by_keys(np.concatenate([hashes(x) for x, _ in parts]), label)
    flat = np.concatenate([np.asarray(x).reshape(len(x), -1) for x, _ in parts]).T
    columns = [Column(str(at), "number", values) for at, values in enumerate(flat, 1)]
    return parts, content_of(columns, label, np.arange(len(label)))


def _split(
    samples: tuple[Array, Array],
    group: Labels,
    item: Labels | None,
    content: Content,
    reading: Reading,
    *,
    share: float,
) -> tuple[Labels, Labels]:
    """Return the places of the training and of the test samples. Raises UserError."""
    request, seed = reading.request, reading.plan.seed
    if reading.is_private and reading.splits_by_row:
        tested = held_by_row(sample_units(*samples, item), share, seed)
        if tested.all():
            raise UserError(f"{request.text} has no training samples", "give more samples")
    elif item is not None:
        return split_items(item, group, share, seed, request.text)
    else:
        strata = samples[1] if request.targets == "classes" else np.zeros_like(group)
        tested = drawn(content.key, strata, group, share, reading)
    return np.flatnonzero(~tested), np.flatnonzero(tested)


def _parted(samples: Samples, reading: Reading, share: float | None) -> Dataset:
    """Return the samples with a test set: their own, or `share` of them that are held out."""
    request = reading.request
    name, targets = request.text, request.targets
    train = _checked(*samples.train, f"{name}, training data", targets, text=samples.text)
    content = Content()
    groups, train_group, test_group, validation_group = _sites_of(samples) or ((), None, None, None)
    if samples.test is None:
        group = np.zeros(len(train[1]), np.int64) if train_group is None else train_group
        share = share or DEFAULT_TEST
        if samples.item is None:
            (train,), content = _compared([train], reading)
        kept, held = _split(train, group, samples.item, content, reading, share=share)
        train, test = take(train, kept), take(train, held)
        if groups:
            train_group = group[kept]
            test_group = group[held]
    elif share is not None:
        raise UserError(f"{name} has a test set of its own", "leave out test=")
    else:
        test = _checked(*samples.test, f"{name}, test data", targets, text=samples.text)
        kept, held = np.split(np.arange(len(train[1]) + len(test[1])), [len(train[1])])
    shape = train[0].shape[1:]
    if test[0].shape[1:] != shape:
        raise UserError(f"{name}: training inputs are {shape}, test inputs {test[0].shape[1:]}")
    if samples.test is not None and not samples.text:
        (train, test), content = _compared([train, test], reading)
    units: list[Labels | None] = [None, None]
    is_needed = samples.test is None and may_overlap(len(train[1]) + len(test[1]), reading)
    if content.key is not None and (is_needed or count_of(content.key) < len(content.key)):
        units = [content.key.view(np.int64)[side] for side in (kept, held)]
        is_held = np.isin(np.arange(len(content.key)), held)
        warn_of_copies(name, [Evidence(is_held, content.whole)], reading)
    validation: tuple[Array | None, Array | None] = None, None
    if samples.validation is not None:
        validation = _checked(*samples.validation, f"{name}, validation data", targets)
    if targets == "classes":
        largest = max(int(y.max(initial=0)) for _, y in (train, test, validation) if y is not None)
        count = _class_count(largest, samples, reading)
    elif (count := train[1].shape[1]) != test[1].shape[1]:
        raise UserError(f"{name}: {count} labels in training, {test[1].shape[1]} in the test data")
    if is_text(train[0]) and not all(_among(x, count) for x in (train[0], test[0])):
        raise UserError(f"{name}: token ids must be from 0 to {count - 1}")
    return Dataset(
        *train,
        *test,
        classes=count,
        shape=shape,
        class_names=samples.class_names,
        scale=samples.scale,
        groups=groups,
        train_group=train_group,
        test_group=test_group,
        left_out=samples.left_out,
        features=samples.features,
        colour=samples.colour,
        drawn=samples.test is None,
        base=samples.base,
        fields=samples.fields,
        calling=samples.calling,
        batch_size=samples.batch_size,
        train_unit=units[0],
        test_unit=units[1],
        train_place=kept if request.has_plain_split else None,
        test_place=held if request.has_plain_split else None,
        validation_x=validation[0],
        validation_y=validation[1],
        validation_group=validation_group,
    )


def _sites_of(samples: Samples) -> SampleSites | None:
    """Return the sites or natural groups of the samples, if they have any."""
    if samples.group is None or samples.test is not None:
        return samples.sites
    names, group = np.unique(samples.group, return_inverse=True)
    return SampleSites(tuple(names.tolist()), group)


def _sharded(dataset: Dataset, chosen: Labels) -> Dataset:
    x, y = take((dataset.train_x, dataset.train_y), chosen)
    group = None if dataset.train_group is None else dataset.train_group[chosen]
    unit = None if dataset.train_unit is None else dataset.train_unit[chosen]
    return replace(dataset, train_x=x, train_y=y, train_group=group, train_unit=unit)


def _among(x: Array, count: int) -> bool:
    return int(x.min(initial=0)) >= 0 and int(x.max(initial=0)) < count


def _checked(
    x: Array, y: Array, what: str, targets: Targets, *, text: bool = False
) -> tuple[Array, Array]:
    """Return inputs as bytes, float32 or (token ids of a text) int32, and labels as int64 [m], or
    float64 [m, labels] where they are numbers.

    Raises UserError that says what is wrong with them.
    """
    if x.size == 0 or x.ndim < 2:
        raise UserError(f"{what}: inputs of shape {x.shape} hold no samples with features")
    several = y.ndim == 2 and (targets == "numbers" or (targets == "number" and y.shape[1] == 1))
    several = several or (y.ndim > 2 and targets == "numbers")
    if y.shape[: 1 if several else None] != (len(x),):
        raise UserError(f"{what}: {len(x)} inputs, but labels of shape {y.shape}")
    if x.dtype.kind not in "biuf":
        raise UserError(f"{what}: inputs are of type {x.dtype}, not numbers")
    if x.dtype != np.uint8 and not (unread(x) or (text and is_text(x))):
        with np.errstate(over="ignore"):
            x = np.asarray(x, dtype=np.float32)
        finite = np.isfinite(x).all(axis=tuple(range(1, x.ndim)))
        if not finite.all():
            raise UserError(f"{what}: input {int(np.argmin(finite))} (from 0) is not finite")
    if targets != "classes":
        if y.dtype.kind not in "biuf" or not (np.abs(y) <= np.finfo(np.float32).max).all():
            raise UserError(f"{what}: labels must be finite numbers")
        return x, y.astype(np.float32) if y.ndim > 2 else y.reshape(len(x), -1).astype(np.float64)
    if y.dtype.kind not in "iu" or int(y.min()) < 0 or int(y.max()) >= MAX_CLASSES:
        raise UserError(f"{what}: labels must be whole numbers from 0 to {MAX_CLASSES - 1}")
    return x, y.astype(np.int64)


def _class_count(largest: int, samples: Samples, reading: Reading) -> int:
    """Return the number of classes, given the largest label that occurs."""
    request = reading.request
    name = request.text
    class_names = samples.class_names
    classes = request.classes.count
    if reading.is_private and reading.card is not None:
        classes = reading.card.schema.classes
    may_grow = request.classes.may_grow and not samples.text
    # `ArrayClasses` brings the classes that are found to the model's.
    if may_grow and class_names is None:
        return max(largest + 1, samples.classes or 0)
    is_listed = may_grow and (request.classes.names or request.resumed)
    classes = None if is_listed else classes or samples.classes
    if class_names is not None and classes is not None and len(class_names) != classes:
        # Which name has which number depends on all the names: a gap cannot be guessed.
        raise UserError(
            f"{name} names {len(class_names)} classes, but the plan has {classes}",
            "list all class names in the plan: class_names = [...]",
        )
    count = classes or (len(class_names) if class_names is not None else largest + 1)
    if largest >= count:
        raise UserError(f"{name}: label {largest} is not among 0 to {count - 1}")
    if count < 2 and not may_grow:
        raise one_class(name)
    return count


_SMALL = 3 * 128 * 128
"""Values of an input that fits wherever a peer does."""
_MODELS = 6
"""Models in a training peer at least: w_0, the last, the trained, the learner's, its gradient, and
one that has arrived."""
_BATCHES = 3
"""A batch, its activations and their gradients, in units of the batch at least."""


def check_image_size(name: str, shape: tuple[int, ...], count: int, plan: Plan) -> None:
    """Raise UserError when the plan's model cannot be trained here on `count` images [c, h, w].

    It needs only their shape, so no image is decoded for a training that cannot fit into memory.
    """
    if math.prod(shape) <= _SMALL:
        return
    batch = min(count, plan.training.batch) * math.prod(shape)
    needed = 4 * (_MODELS * _parameters(plan.model, shape) + _BATCHES * batch)
    if needed > (free := free_memory()):
        raise UserError(
            f"{name}: images of {shape[2]} x {shape[1]} pixels need over "
            f"{human_bytes(needed)} of memory with the model {plan.model}, and "
            f"{human_bytes(free)} are free; " + option("size", "N") + " makes them smaller",
            "add "
            + option("size", 64)
            + ', say; or start from a pretrained model: model = "hf:NAME"',
        )


def _parameters(model: str, shape: tuple[int, ...]) -> int:
    """Return the size of a built-in torch model without making its values; 0 of any other."""
    import torch

    from peer.compute.architectures import MODELS

    if model not in MODELS:
        return 0
    with torch.device("meta"):
        return sum(tensor.numel() for tensor in MODELS[model](shape, 2).parameters())
