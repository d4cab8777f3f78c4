"""The samples of a loader that gives them only in turn, kept so that they can be had by number."""

from __future__ import annotations

import os
import pickle
import weakref
from collections.abc import Iterable, Iterator
from typing import IO, Any

from torch import Tensor
from torch.utils import data as torch_data

from peer.data.dataset.lazy_rows import unnamed_file
from peer.data.sources.own_module.batches import as_tensor, mapped, parts_of
from peer.data.sources.torch_data.loaders import iterated, sample_at
from peer.errors import UserError

MOST_SAMPLES = 5_000_000
"""An IterableDataset may have no end."""


class KeptSamples:
    """One pass over a stream. Beyond `most_bytes`, the samples lie in a file that has no name, so
    that nothing but this process's own pickles is ever read from it."""

    def __init__(self, samples: Iterable[Any], name: str, most_bytes: int) -> None:
        """Raises UserError for a stream without an end."""
        self._held: list[Any] = []
        self._file: IO[bytes] | None = None
        self._ends = [0]
        self._room = most_bytes
        for sample in samples:
            if len(self) == MOST_SAMPLES:
                raise UserError(f"{name} must have from 1 to {MOST_SAMPLES:,} samples")
            self._append(mapped(self._detached, sample))

    def _detached(self, value: Any) -> Any:
        """A stream may use one buffer again and again, and a view would pickle all its storage."""
        self._room -= getattr(value, "nbytes", 100)
        if isinstance(value, Tensor):
            return value.detach().clone()
        return value.copy() if hasattr(value, "copy") else value

    def _append(self, sample: Any) -> None:
        if self._room >= 0:
            self._held.append(sample)
            return
        if self._file is None:
            self._file = unnamed_file()[0]
            weakref.finalize(self, self._file.close)
        self._ends.append(self._ends[-1] + self._file.write(pickle.dumps(sample)))
        self._file.flush()

    def __len__(self) -> int:
        return len(self._held) + len(self._ends) - 1

    def __getitem__(self, number: int) -> Any:
        if self._file is None or number < len(self._held):
            return mapped(_cloned, self._held[number])  # collate_fn may change it
        start = self._ends[number - len(self._held)]
        end = self._ends[number - len(self._held) + 1]
        return pickle.loads(os.pread(self._file.fileno(), end - start, start))  # noqa: S301


def _cloned(value: Any) -> Any:
    return value.clone() if isinstance(value, Tensor) else value


def streamed(dataset: Any, loader: Any, name: str) -> Iterator[Any]:
    """Yield the samples of an IterableDataset, or of a `loader` whose batch_size is None."""
    if isinstance(dataset, torch_data.IterableDataset):
        items = iterated(dataset, loader, name)
    else:
        items = (dataset[index] for index in loader.sampler)
    if loader is None or loader.batch_sampler is not None:
        yield from items
        return
    for item in map(loader.collate_fn, items):
        tensors = [x for x in map(as_tensor, parts_of(item).values()) if x is not None]
        sizes = {x.shape[:1] for x in tensors}
        # [choice] Eight numbers with eight labels are one sample, not eight of one number.
        if len(sizes) == 1 and any(x.ndim > 1 for x in tensors):
            yield from (sample_at(item, row) for row in range(len(tensors[0])))
        else:
            yield item
