"""The samples of scanned loaders as rows, which can be split and dealt without reading them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import numpy as np
import torch

from peer.compute.steps import Step
from peer.data.dataset.calling import Calling
from peer.data.dataset.fields import packed, packed_shape
from peer.data.dataset.lazy_rows import Array, Indices, RowSource, turned
from peer.data.sources.arrays import as_array
from peer.data.sources.own_module.batches import converted
from peer.data.sources.own_module.scan import Scan


class LoaderRows(RowSource):
    """The samples of some `scans`, one after another.

    If it `makes_batches`, a learner gets each batch from the user's loader. Otherwise these are
    known to be the very rows of one array, and `each` gives them. `step` is the user's, where only
    its loss can score a module on these samples. Only the rows that are `labelled` [m] are used.
    """

    is_portable = True

    def __init__(
        self,
        scans: Sequence[Scan],
        calling: Calling,
        step: Step | None,
        labelled: Array,
        *,
        makes_batches: bool,
    ) -> None:
        self._labelled = labelled
        self.scores_in_batches = calling.label_kind == "loss" or any(
            scan.loader.collate_fn is not None or scan.loader.has_own_batches for scan in scans
        )
        self.scans = scans
        self.step = step
        self.makes_batches = makes_batches
        self.shape = packed_shape(calling.inputs)
        self._calling = calling
        self._starts = np.cumsum([0, *(len(scan.numbers) for scan in scans)])
        self._names = [field.name for field in calling.inputs]
        # Bytes take a quarter of the memory, and the data set's `scale` makes pixels of them.
        keeps_bytes = "pixels" in calling.conversions and len(self._names) == 1
        self.dtype = np.dtype(np.uint8 if keeps_bytes else np.float32)
        self._conversions = [
            own for own in calling.conversions if own != "pixels" or not keeps_bytes
        ]

    def __len__(self) -> int:
        return int(self._starts[-1])

    def runs(self, rows: Indices) -> Iterator[tuple[Scan, list[int]]]:
        """Yield each run of rows that are of one loader, as their places in its scan."""
        owners = np.searchsorted(self._starts, rows, side="right") - 1
        for run in np.split(np.arange(len(rows)), np.flatnonzero(np.diff(owners)) + 1):
            if len(run):
                owner = owners[run[0]]
                yield self.scans[owner], (rows[run] - self._starts[owner]).tolist()

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:  # noqa: ARG002
        """See `RowSource`."""
        for scan, places in self.runs(rows):
            for arrays in scan.arrays(self._names, places):
                inputs = dict(zip(self._names, map(self._converted, arrays), strict=True))
                row = packed(inputs, self._calling.inputs, f"{scan.loader.name}: a sample")
                yield turned(row.astype(self.dtype, copy=False), turns)

    def _converted(self, x: Array) -> Array:
        if {"pixels", "channels", "flat"}.isdisjoint(self._conversions):
            return x
        return as_array(converted(torch.tensor(x)[None], self._conversions)[0])

    def batch_numbers(self, rows: Indices) -> Indices:
        """See `RowSource`."""
        found = [number for scan, places in self.runs(rows) for number in scan.batches_of(places)]
        return np.array(found, np.int64)

    def are_all(self, rows: Indices) -> bool:
        """Tell whether these are all the rows of one loader, each of them once."""
        owner = int(np.searchsorted(self._starts, rows[0], side="right")) - 1
        start, stop = self._starts[owner : owner + 2]
        return np.array_equal(np.sort(rows), start + np.flatnonzero(self._labelled[start:stop]))

    def must_stay_whole(self, rows: Indices) -> bool:
        """See `RowSource`."""
        if not (self._calling.has_step and len(rows)):
            return False
        loader = next(self.runs(rows[:1]))[0].loader
        chooses_batches = loader.has_order and loader.batch_size is None
        return loader.is_loader and (
            self.are_all(rows) or chooses_batches or loader.has_own_batches
        )

    def hashes(self, rows: Indices) -> Array:
        """See `RowSource`."""
        return self._hashes[rows]

    @cached_property
    def _hashes(self) -> Array:
        digests = b"".join(digest for scan in self.scans for digest in scan.digests(self._names))
        return np.frombuffer(digests, "<u8").astype(np.uint64)


class GivenBatch(RowSource):
    """The `inputs` by name that a program gives to a learned model, converted as in training.

    Unless axis 0 counts their samples, they cannot be cut, and stand as one row.
    """

    makes_batches = True

    def __init__(self, inputs: Mapping[str, Any], calling: Calling) -> None:
        self._inputs = inputs
        self._calling = calling
        self.shape = packed_shape(calling.inputs)

    def __len__(self) -> int:
        return len(next(iter(self._inputs.values()))) if self._calling.is_batch_first else 1

    def inputs(self, rows: Indices) -> dict[str, Any]:
        """Return the inputs of some rows."""
        if not self._calling.is_batch_first:
            return dict(self._inputs)
        return {name: x[rows.tolist()] for name, x in self._inputs.items()}

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:  # noqa: ARG002
        """See `RowSource`."""
        for row in rows.tolist():
            inputs = {name: as_array(x[row]) for name, x in self._inputs.items()}
            yield packed(inputs, self._calling.inputs, "the inputs")
