"""Memory that an engine's processes share: the federation's data and models, each once.

Samples are kept as stored (bytes, for images), once for every cluster that transforms them, and
only those that some peer of the cluster trains on; a peer's own data is a list of row numbers.
The memory is one anonymous mapping that child processes inherit by file descriptor. It has no name,
so the system frees it with the last process that uses it, however that ends.
"""

from __future__ import annotations

import math
import mmap
import os
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.data.dataset.dataset import Dataset
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import (
    TRANSFORMS,
    Cluster,
    Dealer,
    PeerData,
    Poison,
    deal,
    thinned,
    to_inputs,
)
from peer.errors import StreamedDataError
from peer.plan import Plan
from peer.system.children import shared_memory
from peer.wording import flag

Array = npt.NDArray[Any]
_ALIGNMENT = 64
_BESIDE = ("unit", "cells")
"""The optional arrays of a `Dataset` and of `PeerData` that have a row for each sample."""


@dataclass(frozen=True)
class Field:
    """An array's place in the arena."""

    start: int
    shape: tuple[int, ...]
    dtype: str


class Arena:
    """Named arrays in one mapping, zeros at first. `descriptor` is what children inherit."""

    def __init__(self, layout: Mapping[str, Field], descriptor: int | None = None) -> None:
        """Make a new arena, or map the one that was inherited as `descriptor`."""
        size = memory_of(layout)
        self.layout = dict(layout)
        self.descriptor = shared_memory(size) if descriptor is None else descriptor
        if descriptor is None:
            # An open descriptor keeps the memory. The mapping has its own, for arrays that live on.
            weakref.finalize(self, os.close, self.descriptor)
        memory = mmap.mmap(self.descriptor, size)
        self.arrays: dict[str, Array] = {
            name: np.ndarray(field.shape, field.dtype, memory, field.start)
            for name, field in layout.items()
        }

    def __getitem__(self, name: str) -> Array:
        return self.arrays[name]


def lay_out(arrays: Mapping[str, tuple[tuple[int, ...], str]]) -> dict[str, Field]:
    """Return the places, one after another, of arrays given by (shape, dtype)."""
    layout, start = {}, 0
    for name, (shape, dtype) in arrays.items():
        layout[name] = Field(start, shape, dtype)
        start += -(-_bytes(shape, dtype) // _ALIGNMENT) * _ALIGNMENT
    return layout


def memory_of(layout: Mapping[str, Field]) -> int:
    """Return the bytes of all arrays of a layout."""
    return max(field.start + _bytes(field.shape, field.dtype) for field in layout.values())


def _bytes(shape: tuple[int, ...], dtype: str) -> int:
    return int(np.prod(shape, dtype=np.int64)) * np.dtype(dtype).itemsize


@dataclass(frozen=True)
class Split:
    """The training or the test samples of all peers.

    `picked`: for every cluster, the samples of the data set in its part of the table; then each
    poisoner as a cluster of its own, its samples in dealt order. `rows`: each peer's table rows.
    """

    picked: list[Array]
    rows: list[Array]

    @classmethod
    def gather(cls, given: Sequence[Array], clusters: Sequence[int], count: int) -> Split:
        """Put together what the peers, each of its cluster, are given of a data set."""
        picked: list[Array] = []
        rows = [own[:0] for own in given]
        start = 0
        for cluster in range(count):
            members = [i for i, c in enumerate(clusters) if c == cluster]
            if len(members) == 1:
                samples = given[members[0]]
                rows[members[0]] = start + np.arange(len(samples))
            else:
                samples = np.unique(np.concatenate([given[0][:0], *(given[i] for i in members)]))
                for i in members:
                    rows[i] = start + np.searchsorted(samples, given[i])
            picked.append(samples)
            start += len(samples)
        return cls(picked, rows)


@dataclass(frozen=True)
class Holding:
    """What a peer holds: `part` (in (0, 1]) of its dealt samples, transformed for its cluster or
    another one. `poison`: a change of its training samples, which it then shares with nobody."""

    index: int
    cluster: int
    part: float = 1.0
    poison: Poison | None = None

    def data_in(self, dataset: Dataset, plan: Plan) -> PeerData:
        """Return these samples as a device has them."""
        how: dict[str, Any] = {"poison": self.poison, "cluster": self.cluster, "part": self.part}
        return deal(dataset, plan, self.index, own=False, **how)


@dataclass(frozen=True)
class Shares:
    """Which samples are whose, and how the shared tables are made of a data set."""

    dataset: Dataset
    plan: Plan
    train: Split
    test: Split
    poisoned: tuple[Holding, ...]

    @classmethod
    def deal(cls, dataset: Dataset, plan: Plan, holdings: Sequence[Holding]) -> Shares:
        """Deal the data set: holding i is that of an engine's peer i, those behind for later use.

        Raises UserError when the data do not fit the partition.
        """
        dealer = Dealer(dataset, plan)
        dealt = {i: dealer.share(i) for i in {own.index for own in holdings}}
        count = plan.partition.clusters
        poisoned = tuple(own for own in holdings if own.poison is not None)
        groups = [
            own.cluster if own.poison is None else count + poisoned.index(own) for own in holdings
        ]
        given = [thinned(dealt[own.index][0], own.part) for own in holdings]
        train = Split.gather(given, groups, count + len(poisoned))
        test = Split.gather(
            [dealt[own.index][1] for own in holdings], [own.cluster for own in holdings], count
        )
        return cls(dataset, plan, train, test, poisoned)

    def without_inputs(self) -> Shares:
        """Return the shares with one pixel for each input, which every transform takes."""
        data = self.dataset
        train_x, test_x = (
            np.zeros((len(y), 1, 1, 1), np.uint8) for y in (data.train_y, data.test_y)
        )
        blank = replace(data, train_x=train_x, test_x=test_x, shape=(1, 1, 1))
        poisoned = tuple(replace(own, poison=None) for own in self.poisoned)
        return replace(self, dataset=blank, poisoned=poisoned)

    def check_held(self, most: int | None) -> None:
        """Raise StreamedDataError for inputs that must be read batch by batch: those that change at
        random, and unread ones of over `most` values."""
        if not (x := unread(self.dataset.train_x)) or x.source.compact:
            return
        values = sum(map(len, (*self.train.rows, *self.test.rows))) * math.prod(x.shape[1:])
        # The blend of a peer that streams vectors has no estimators; the engine would add them.
        is_large = most is not None and (values > most or (x.ndim == 2 and x.is_streamed))
        if x.source.draws or x.source.makes_batches or is_large:
            why = "change at random" if x.source.draws else "are too large for shared memory"
            why = "come in the batches of your loader" if x.source.makes_batches else why
            raise StreamedDataError(
                f"the inputs {why}, so every peer must read its own, batch by batch",
                "use " + flag("backend", "processes"),
            )

    def fields(self) -> dict[str, tuple[tuple[int, ...], str]]:
        """Return the shape and dtype of every array that `fill` writes."""
        shape = self.dataset.shape
        fields: dict[str, tuple[tuple[int, ...], str]] = {"in_time": ((self.plan.n,), "|b1")}
        for name, split, x, y in self._parts():
            size = sum(map(len, split.picked))
            fields[f"{name}_x"] = ((size, *shape), x.dtype.str)
            fields[f"{name}_y"] = ((size, *y.shape[1:]), "<f4" if y.dtype.kind == "f" else "<i8")
            fields[f"{name}_rows"] = ((sum(map(len, split.rows)),), "<i8")
            fields[f"{name}_counts"] = ((len(split.rows),), "<i8")
            for key, values in self._beside(name).items():
                fields[key] = ((size, *values.shape[1:]), values.dtype.str)
        return fields

    def fill(self, arrays: Mapping[str, Array]) -> None:
        """Write every cluster's transformed samples, and the peers' rows.

        Raises UserError when the transform does not fit the data.
        """
        for name, split, stored_x, stored_y in self._parts():
            start = 0
            for number, picked in enumerate(split.picked):
                x, y = self._made(stored_x[picked], stored_y[picked], number)
                stop = start + len(y)
                arrays[f"{name}_x"][start:stop] = np.asarray(x)
                arrays[f"{name}_y"][start:stop] = y
                start = stop
            arrays[f"{name}_rows"][:] = np.concatenate(split.rows)
            arrays[f"{name}_counts"][:] = [len(own) for own in split.rows]
            for key, values in self._beside(name).items():
                arrays[key][:] = values[np.concatenate(split.picked)]
        arrays["in_time"][:] = [*map(self.dataset.is_in_time, range(self.plan.n))]

    def _beside(self, name: str) -> dict[str, Array]:
        found = {f"{name}_{key}": getattr(self.dataset, f"{name}_{key}") for key in _BESIDE}
        return {key: values for key, values in found.items() if values is not None}

    def _made(self, x: Array, y: Array, number: int) -> tuple[Array, Array]:
        """Return stored samples as cluster `number` has them, or the poisoner behind the K-th."""
        poisoner = number - self.plan.partition.clusters
        own = self.poisoned[poisoner] if poisoner >= 0 else None
        cluster = number if own is None else own.cluster
        x, y = TRANSFORMS[self.plan.partition.kind](
            x, y, Cluster.of(self.plan, cluster, self.dataset.classes)
        )
        if own is None or own.poison is None:
            return x, y
        return own.poison(np.asarray(x), y, self.dataset.classes)

    def _parts(self) -> list[tuple[str, Split, Array, Array]]:
        data = self.dataset
        return [
            ("train", self.train, data.train_x, data.train_y),
            ("test", self.test, data.test_x, data.test_y),
        ]


def rows_of(arrays: Mapping[str, Array], name: str) -> list[Array]:
    """Return every peer's rows of the table `train` or `test`."""
    return np.split(arrays[f"{name}_rows"], np.cumsum(arrays[f"{name}_counts"])[:-1])


def peer_data(
    arrays: Mapping[str, Array], train: Array, test: Array, *, scale: float, classes: int
) -> PeerData:
    """Return what `peer.data.dataset.partition.deal` gives the peer with these rows of the
    tables."""
    beside: dict[str, Any] = {
        f"{name}_{key}": arrays[f"{name}_{key}"][rows]
        for name, rows in (("train", train), ("test", test))
        for key in _BESIDE
        if f"{name}_{key}" in arrays
    }
    return PeerData(
        to_inputs(arrays["train_x"][train], scale),
        arrays["train_y"][train],
        to_inputs(arrays["test_x"][test], scale),
        arrays["test_y"][test],
        classes,
        arrays["train_x"].shape[1:],
        **beside,
    )
