"""The single samples of a Dataset or DataLoader, and the trial of a `collate_fn`.

The plan decides on the size and the order of batches, so a DataLoader only gives its samples and
its `collate_fn`. Its workers are avoided: each may yield a whole IterableDataset.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from itertools import chain, islice, permutations
from typing import Any, Final

import numpy as np
from torch.utils import data as torch_data

from peer.base.logs import warn_once
from peer.base.user_code import user_code_errors
from peer.data.dataset.lazy_rows import Array
from peer.errors import UserError
from peer.wording import option

LABELS = ("label", "labels", "y", "target", "targets")
"""The keys under which a dict has its label, unless #label names one."""
MOST_SAMPLES = 5_000_000
"""An IterableDataset may have no end."""
_TRIED: Final = 4
"""[choice] Samples whose pairs a `collate_fn` is tried on."""


class Loader:
    """The samples of a `dataset`. `rows` are those that are used; None if they only come in turn.

    `name` begins messages. `arrays` returns the used inputs of a sample or a batch by name, and
    last its label. `seeded` seeds the global generators for a row and a draw.
    """

    def __init__(
        self,
        given: Any,
        name: str,
        arrays: Callable[[Any], dict[str, Array]],
        seeded: Callable[[int, int], AbstractContextManager[None]],
    ) -> None:
        """Raises UserError for a `collate_fn` that does not keep samples apart."""
        self._name, self._arrays, self._seeded = name, arrays, seeded
        self._loader: Any = given if isinstance(given, torch_data.DataLoader) else None
        self.dataset: Any = given if self._loader is None else given.dataset
        self._is_unbatched = self._loader is not None and given.batch_sampler is None
        collate = None if self._loader is None else given.collate_fn
        self._collate: Any = None if collate is torch_data.default_collate else collate
        self.rows: Sequence[int] | None = None
        if not (self._is_unbatched or isinstance(self.dataset, torch_data.IterableDataset)):
            with user_code_errors(f"{name}: the Dataset has no length"):
                self.rows = range(len(given)) if self._loader is None else _sampled(given)
        if self.rows and self._collate:
            with seeded(0, 0):
                spread = self.rows[:: max(1, len(self.rows) // _TRIED)][:_TRIED]
                self._try([self.dataset[row] for row in spread])

    def get(self, row: int) -> Any:
        """Return the sample at a place in `rows`."""
        assert self.rows is not None
        item = self.dataset[self.rows[row]]
        return sample_at(self._collate([item]), 0) if self._collate else item

    def stream(self) -> Iterator[Any]:
        """Yield the samples where there are no `rows`. Raises UserError."""
        if isinstance(self.dataset, torch_data.IterableDataset):
            items = iterated(self.dataset, self._loader, self._name)
        else:
            items = (self.dataset[index] for index in self._loader.sampler)
        if self._is_unbatched:
            yield from self._unbatched(map(self._collate, items))
        elif self._collate is None:
            yield from items
        else:
            self._try(first := [*islice(items, _TRIED)])
            items = chain(first, items)
            while batch := [*islice(items, self._loader.batch_size)]:
                collated = self._collate(batch)
                yield from (sample_at(collated, row) for row in range(self._size(collated) or 0))

    def _unbatched(self, items: Iterator[Any]) -> Iterator[Any]:
        """Yield the samples of a loader with batch_size=None, whose Dataset may make batches."""
        has_batches = None
        for item in items:
            size = self._size(item)
            if has_batches is None:
                *inputs, _ = self._arrays(item).values()
                # [choice] Eight numbers with eight labels are one sample, not eight of one number.
                has_batches = size is not None and any(x.ndim > 1 for x in inputs)
            if has_batches and size is None:
                raise UserError(
                    f"{self._name}: some items of the loader are batches, and some are not",
                    "give the DataLoader a batch_size, and let its Dataset return single samples",
                )
            yield from (sample_at(item, row) for row in range(size or 0)) if has_batches else [item]

    def _size(self, batch: Any) -> int | None:
        """Return the length of axis 0, if all parts of a batch have the same."""
        sizes = {len(x) if x.ndim else None for x in self._arrays(batch).values()}
        return sizes.pop() if len(sizes) == 1 else None

    def _try(self, items: list[Any]) -> None:
        """Raise UserError unless `collate_fn` gives a sample one result, alone and in a pair."""
        for first, second in permutations(items, 2):
            alone, again = (self._collated([first], draw) for draw in (0, 1))
            pair = self._collated([first, second], 0)
            # One that draws random numbers cannot be compared. One that sorts may swap the pair.
            if is_in_batch(alone, again, 0) and not any(
                is_in_batch(alone, pair, row) for row in (0, 1)
            ):
                raise UserError(
                    f"{self._name}: collate_fn gives a sample other values alone than in a pair, "
                    "and peers collate each sample alone",
                    "neither mix samples nor use statistics of the batch; "
                    + option("standardise", True)
                    + " scales",
                )

    def _collated(self, items: list[Any], draw: int) -> dict[str, Array]:
        with self._seeded(0, draw):
            batch = self._arrays(self._collate([copied_sample(item) for item in items]))
        for part, x in batch.items():
            if x.shape[:1] != (len(items),):
                raise UserError(
                    f"{self._name}: for a batch of {len(items)}, collate_fn gives {part} the shape "
                    f"{x.shape}, whose axis 0 is not the batch",
                    "stack the samples on axis 0, without torch.cat or squeeze(); pad sequences to "
                    "one length, or with batch_first=True and an attention_mask in a dict",
                )
        return batch


def iterated(dataset: Any, loader: Any, name: str) -> Iterator[Any]:
    """Return the items of an IterableDataset. One that cannot begin without the loader's
    workers divides its stream among them, and gets them."""
    if not (workers := getattr(loader, "num_workers", 0)):
        return chain(dataset)
    with suppress(Exception):  # the workers raise it again, unless they were what it lacked
        items = iter(dataset)
        first = next(items)
        if loader.worker_init_fn:
            warn_once(
                f"{name} is read without workers and their worker_init_fn; see to it "
                "that the Dataset yields all its samples then"
            )
        return chain([first], items)
    how = {"collate_fn": copy.copy, "worker_init_fn": loader.worker_init_fn}
    return iter(torch_data.DataLoader(dataset, None, num_workers=workers, **how))


def copied_sample(item: Any) -> Any:
    """Return a sample that `collate_fn` may change."""
    try:
        return copy.deepcopy(item)
    except (RuntimeError, TypeError):  # a tensor with a gradient, or an open file
        return copy.copy(item)


def is_in_batch(alone: dict[str, Array], batch: dict[str, Array], row: int) -> bool:
    """Tell whether a batch has the only sample of `alone` in this row, padded on either side."""

    def fits(own: Array, other: Array) -> bool:
        if own.ndim != other.ndim or any(np.greater(own.shape, other.shape)):
            return False
        first = other[tuple(slice(size) for size in own.shape)]
        last = other[tuple(map(slice, np.subtract(other.shape, own.shape), other.shape))]
        if own.dtype.kind != "f":
            return np.array_equal(own, first) or np.array_equal(own, last)
        return any(np.allclose(own, part, 1e-3, 1e-5, equal_nan=True) for part in (first, last))

    return all(part in batch and fits(x, batch[part][row : row + 1]) for part, x in alone.items())


def _sampled(loader: Any) -> Sequence[int]:
    """Return the samples of a loader: its sampler may split the Dataset, or only order it."""
    sampler = getattr(loader.batch_sampler, "sampler", None)
    if isinstance(sampler, torch_data.WeightedRandomSampler):
        warn_once("the weights of the DataLoader's sampler are not used; see task.class_weights")
        return np.flatnonzero(sampler.weights.numpy(force=True) > 0).tolist()
    if isinstance(sampler, torch_data.SequentialSampler | torch_data.RandomSampler):
        return range(len(sampler.data_source))
    # Not its batches, where it has a sampler: drop_last would leave out others at every start.
    batches = loader.batch_sampler if sampler is None else [sampler]
    return sorted({int(row) for batch in batches for row in batch})


def _has_parts(batch: Any) -> bool:
    """Tell a tuple of inputs and labels from a list with one name or number for each sample."""
    return isinstance(batch, tuple | list) and not all(map(np.isscalar, batch))


def sample_at(batch: Any, row: int) -> Any:
    """Return one sample of a batch."""
    if isinstance(batch, Mapping):
        return {name: sample_at(part, row) for name, part in batch.items()}
    return [sample_at(part, row) for part in batch] if _has_parts(batch) else batch[row]
