"""The samples of a loader that gives them only in turn, kept so that they can be had by number."""

from __future__ import annotations

import copy
import math
import os
import weakref
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import IO, Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor
from torch.utils import data as torch_data

from peer.data.dataset.lazy_rows import unnamed_file
from peer.data.sources.arrays import as_array
from peer.data.sources.own_module.batches import as_tensor, mapped, parts_of
from peer.data.sources.torch_data.loaders import MOST_SAMPLES, iterated, sample_at
from peer.errors import UserError


@dataclass(frozen=True)
class _OnDisk:
    """Where the values of an array lie, and what makes the user's type of them again."""

    start: int
    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    restore: Callable[[Any], Any]


class KeptSamples:
    """One pass over a stream. Beyond `most_bytes`, its arrays lie in a file without a name."""

    def __init__(self, samples: Iterable[Any], name: str, most_bytes: int) -> None:
        """Raises UserError for a stream without an end."""
        self._samples: list[Any] = []
        self._file: IO[bytes] | None = None
        self._room = most_bytes
        for sample in samples:
            if len(self) == MOST_SAMPLES:
                raise UserError(f"{name} must have from 1 to {MOST_SAMPLES:,} samples")
            self._samples.append(mapped(self._kept, sample))

    def _kept(self, value: Any) -> Any:
        """Return a copy of an array, since a stream may fill one buffer again and again."""
        restore: Callable[[Any], Any]
        if isinstance(value, Tensor):
            restore = partial(torch.as_tensor, dtype=value.dtype)
        elif hasattr(value, "getbands") and value.mode in ("L", "RGB", "RGBA"):
            restore = Image.fromarray
        elif isinstance(value, np.ndarray) and value.dtype.kind in "biufc":
            restore = np.asarray
        else:
            return value
        array = as_array(value)
        self._room -= array.nbytes
        if self._room >= 0:
            return restore(array.copy())
        if self._file is None:
            self._file = unnamed_file()[0]
            weakref.finalize(self, self._file.close)
        place = _OnDisk(self._file.tell(), array.shape, array.dtype, restore)
        self._file.write(array.tobytes())
        self._file.flush()
        return place

    def __len__(self) -> int:
        return len(self._samples)

    def __getitem__(self, number: int) -> Any:
        """Return a sample that `collate_fn` may change."""
        return mapped(self._restored, self._samples[number])

    def _restored(self, value: Any) -> Any:
        if isinstance(value, _OnDisk) and self._file is not None:
            size = math.prod(value.shape) * value.dtype.itemsize
            stored = bytearray(os.pread(self._file.fileno(), size, value.start))
            return value.restore(np.frombuffer(stored, value.dtype).reshape(value.shape))
        return value.clone() if isinstance(value, Tensor) else copy.copy(value)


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
