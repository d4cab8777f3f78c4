"""A user's torch Dataset or DataLoader as samples that are read batch by batch.

One pass at the start finds the labels, and any sample that cannot be used. These rules are for
built-in and pretrained models, and for a stored module whose card has no `Calling`.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import islice
from typing import Any, NamedTuple

import numpy as np
import torch

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.progress import counted
from peer.base.rng import GLOBAL_RNG, Purpose, generators_kept, integer_seed
from peer.data.dataset.dataset import Samples, SampleSites
from peer.data.dataset.fields import Field, packed, packed_shape
from peer.data.dataset.lazy_rows import (
    Array,
    Chained,
    Indices,
    RowSource,
    Spool,
    lazy,
    turned,
    unread,
)
from peer.data.sources.arrays import as_array, channels_first, labelled
from peer.data.sources.spec import Request, split_list
from peer.data.sources.torch_data.class_names import Origin, named
from peer.data.sources.torch_data.loaders import LABELS, MOST_SAMPLES, Loader
from peer.data.sources.unreadable import UnreadableSampleError, sample_errors
from peer.errors import UserError
from peer.plan.catalog import CUSTOM
from peer.wording import option

_PROBED = 32
"""Samples that are read twice, to find out whether reading draws random numbers."""


class _Sample(NamedTuple):
    inputs: dict[str, Array]
    label: Array


def read_torch(parts: Sequence[Any], request: Request) -> Samples:
    """Return the samples of [training data] or [training data, test data]. Raises UserError."""
    readers = [_Reader(part, request) for part in parts]
    return _samples(readers, len(parts), request)


def read_torch_sites(sites: Mapping[str, Sequence[Any]], request: Request) -> Samples:
    """Return the samples of several sites, which all have the one or the two parts that
    `read_torch` takes. Raises UserError."""
    readers = [
        _Reader(part, replace(request, argument=f"site {printable(name)!r}"))
        for name, parts in sites.items()
        for part in parts
    ]
    sides = len(readers) // len(sites)
    counts = [len(reader.labels) for reader in readers]
    owners = [np.repeat(np.arange(len(sites)), counts[side::sides]) for side in range(sides)]
    return _samples(readers, sides, request)._replace(sites=SampleSites(tuple(sites), *owners))


def _chained(readers: Sequence[_Reader], fields: tuple[Field, ...]) -> Array:
    """Return the inputs [m, *shape] of all readers, still unread. Raises UserError."""
    first = readers[0]
    for reader in readers[1:]:
        if reader.layout != first.layout:
            raise UserError(
                f"{reader.name} has {reader.layout}, and the first site has {first.layout}",
                "all sites need samples of one form",
            )
    parts = [reader.rows(fields) for reader in readers]
    if len(parts) == 1:
        return parts[0]
    return lazy(Chained([*filter(None, map(unread, parts))]), sum(map(len, parts)))


def _samples(readers: Sequence[_Reader], sides: int, request: Request) -> Samples:
    """Return the samples of readers; with two `sides`, every second one has test samples."""
    fields = readers[0].fields
    for reader in readers[1:]:
        fields = _widest(fields, reader.fields, pads=reader.pads)
    inputs = [_chained(readers[side::sides], fields) for side in range(sides)]
    parts = [(Origin(own.loader.dataset, own.loader.rows), own.labels) for own in readers]
    labels, request = named(parts, request)
    labels = [np.concatenate(labels[side::sides]) for side in range(sides)]
    samples = labelled(inputs, labels, request.argument, request)
    plain = len(fields) == 1 and fields[0].dtype == "float32" and fields[0].name == "0"
    if request.model == CUSTOM and not request.pretrained:
        return samples if plain else samples._replace(fields=fields)
    if len(fields) > 1:
        raise UserError(
            f"data: {request.argument}: a sample has the inputs {shown([f.name for f in fields])}, "
            f"and the model {request.model} takes one",
            "leave out the others with "
            + option("omit", ["KEY", "KEY"])
            + ", or give a model of your own",
        )
    return samples


class _Reader(RowSource):
    """The samples of one Dataset or DataLoader; `labels` [m, ...] and `fields` are of all."""

    def __init__(self, given: Any, request: Request) -> None:
        self._request, self._name = request, f"data: {request.argument}"
        self._spool: Spool | None = None
        self.fields: tuple[Field, ...] = ()
        with self._errors():
            self.loader = Loader(given, self._name, self._arrays, self._seeded)
            self._get, rows = self.loader.get, self.loader.rows
            count = None if rows is None else len(rows)
            self._bytes, self.pads = False, count is not None
            self.draws = count is not None and self._finds_draws(count)
            if count is None:
                with self._seeded(0, 0):
                    self._scan(islice(self.loader.stream(), MOST_SAMPLES + 1), None)
            else:
                self._scan((self._item(row, 0) for row in range(count)), count)

    @property
    def name(self) -> str:
        """What messages about these samples begin with."""
        return self._name

    @property
    def layout(self) -> str:
        """In words, what the samples of all sites must have in common."""
        is_padded = self.pads and any(field.name == "attention_mask" for field in self.fields)
        shapes = (field.name if is_padded else str(field.shape) for field in self.fields)
        kind = "bytes" if self._bytes else "inputs"
        return f"{kind} {', '.join(shapes)} and labels of shape {self.labels.shape[1:]}"

    def _errors(self) -> Any:
        return sample_errors(self._name)

    def _scan(self, items: Iterator[Any], count: int | None) -> None:
        labels: list[Array] = []
        for item in counted(items, count, f"reading {self._request.argument}"):
            what = f"{self._name}: sample {len(labels)} (from 0)"
            inputs, label = self._parted(item, what)
            is_bytes = [x.dtype for x in inputs.values()] == [np.uint8]
            if labels and is_bytes != self._bytes:
                raise UserError(f"{what}: some inputs are bytes, and some not", "give one type")
            self._bytes = is_bytes
            own = tuple(_field(name, x) for name, x in inputs.items())
            self.fields = _widest(self.fields or own, own, pads=self.pads)
            row = self._row(inputs, what)
            if not np.isfinite(row).all():
                raise UserError(f"{what} is not finite")
            if count is None:  # it cannot be read again in another order
                self._spool = self._spool or Spool(row.shape, row.dtype)
                self._spool.append(row)
            if labels and label.shape != labels[0].shape:
                raise UserError(f"{what} has a label of shape {label.shape}, not {labels[0].shape}")
            labels.append(label)
        if not 0 < len(labels) <= MOST_SAMPLES:
            raise UserError(f"{self._name} must have from 1 to {MOST_SAMPLES:,} samples")
        self.labels = np.stack(labels)

    def rows(self, fields: tuple[Field, ...]) -> Array:
        """Return the inputs [m, *shape], packed as these fields."""
        if self._spool is not None:
            return lazy(self._spool, self._spool.count)
        self.fields, self.shape = fields, packed_shape(fields)
        self.dtype = np.dtype(np.uint8 if self._bytes else np.float32)
        return lazy(self, len(self.labels))

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:
        """See `RowSource`."""
        for row in rows.tolist():
            what = f"{self._name}: sample {row} (from 0)"
            with self._errors():
                inputs, label = self._parted(self._item(row, draw), what)
            if not np.array_equal(label, self.labels[row]):
                raise UnreadableSampleError(
                    f"{what} has another label than before",
                    "a Dataset may change the input of a sample at random, but not its label",
                )
            yield turned(self._row(inputs, what), turns)

    def _row(self, inputs: Mapping[str, Array], what: str) -> Array:
        row = packed(inputs, self.fields, what)
        return row.astype(np.uint8) if self._bytes else row

    def _item(self, row: int, draw: int) -> Any:
        # One thread at a time: a Dataset may seek in an open file.
        with self._seeded(row, draw) if self.draws else GLOBAL_RNG:
            return self._get(row)

    def keys(self, rows: Indices) -> Iterator[bytes] | None:
        """See `RowSource`. All samples get the same draw, so a key does not depend on its row."""

        def key(row: int) -> bytes:
            with self._errors(), self._seeded(0, 0):
                inputs = self._parted(self._get(row), self._name).inputs
            return b"".join(x.tobytes() for x in inputs.values())

        return (
            map(key, counted(rows.tolist(), len(rows), "comparing samples")) if self.draws else None
        )

    @contextmanager
    def _seeded(self, row: int, draw: int) -> Iterator[None]:
        """Seed the global generators for one reading of a sample, and restore them after it."""
        seed = integer_seed(self._request.seed, Purpose.AUGMENTATION, index=row, t=draw)
        with GLOBAL_RNG, torch.random.fork_rng(devices=[]), generators_kept():
            torch.default_generator.manual_seed(seed)
            np.random.seed(seed)
            random.seed(seed)
            yield

    def _finds_draws(self, count: int) -> bool:
        """Tell whether reading uses a global generator, or gives other inputs the second time."""

        def state() -> object:
            return torch.get_rng_state().tolist(), np.random.random(), random.random()

        def read() -> list[list[bytes]]:
            samples = (self._parted(self._get(row), f"{self._name}: a sample") for row in rows)
            return [[x.tobytes() for x in sample.inputs.values()] for sample in samples]

        rows = range(0, count, max(1, count // _PROBED))
        with self._seeded(0, 0):
            untouched = state()
        with self._seeded(0, 0):
            first = read()
            return state() != untouched or read() != first

    def _arrays(self, item: Any) -> dict[str, Array]:
        """Return the inputs and last the label of a sample or a batch, by their names in words."""
        inputs, label = self._taken_apart(item, f"{self._name}: a sample")
        return {f"the input {name}": x for name, x in inputs.items()} | {"the label": label}

    def _parted(self, item: Any, what: str) -> _Sample:
        """Return a sample's inputs and its label, with the channels of an image first."""
        inputs, label = self._taken_apart(item, what)
        for name, x in inputs.items():
            if x.dtype == np.uint8 and x.ndim > 1 and len(inputs) == 1:  # an image, as of Pillow
                inputs[name] = channels_first(x[None])[0]
        return _Sample(inputs, label)

    def _taken_apart(self, item: Any, what: str) -> _Sample:
        """Return the inputs and the label of an item: (input, ..., label), or a dict."""
        options = self._request.options
        if isinstance(item, Mapping):
            inputs = {str(name): value for name, value in item.items()}
            keys = [options["label"]] if "label" in options else [k for k in LABELS if k in inputs]
            if len(keys) != 1 or keys[0] not in inputs:
                raise UserError(
                    f"{what}: which key is the label?",
                    "add " + option("label", "KEY") + f"; it has {shown([*inputs])}",
                )
            label = inputs.pop(keys[0])
        elif isinstance(item, tuple | list) and len(item) >= 2:
            *given, label = item
            is_dict = len(given) == 1 and isinstance(given[0], Mapping)
            inputs = {str(k): x for k, x in (given[0].items() if is_dict else enumerate(given))}
        else:
            raise UserError(f"{what} is {type(item).__name__}", "give (input, label), or a dict")
        omitted = split_list(options.get("omit", ""))
        arrays = {name: as_array(x) for name, x in inputs.items() if name not in omitted}
        numbers = {name: x for name, x in arrays.items() if x.dtype.kind in "biuf"}
        if not numbers:
            raise UserError(
                f"{what} has no input of numbers",
                "for texts, return a data frame of text and label",
            )
        if others := [name for name in arrays if name not in numbers]:
            warn_once(f"{self._name}: left out {shown(others)}, which are no numbers")
        return _Sample(numbers, as_array(label))


def _field(name: str, x: Array) -> Field:
    """Bytes are pixels, which a model takes as floats."""
    if x.dtype == bool:
        return Field(name, x.shape, "bool")
    return Field(name, x.shape, "int64" if x.dtype.kind == "i" else "float32")


def _widest(
    fields: tuple[Field, ...], others: tuple[Field, ...], *, pads: bool
) -> tuple[Field, ...]:
    """Return fields that hold the values of both; if it `pads`, also the longer masked sequence."""
    found = {other.name: other for other in others}

    def widest(own: Field) -> Field:
        other = found.get(own.name, own)
        shape = max(own.shape, other.shape) if pads and "attention_mask" in found else own.shape
        return Field(own.name, shape, own.dtype if own.dtype == other.dtype else "float32")

    return tuple(map(widest, fields))
