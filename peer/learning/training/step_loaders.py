"""What a user's step gets where it cannot get the user's loader itself."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from operator import length_hint
from typing import Any

from torch.utils.data import BatchSampler, DataLoader, SequentialSampler, Subset


class PlannedLoader(DataLoader[Any]):
    """The DataLoader that panmesh makes of a `dataset`. Each iteration calls `draw`, which gives
    `count` batches."""

    def __init__(
        self, dataset: Any, batch_size: int, draw: Callable[[], Iterator[Any]], count: int
    ) -> None:
        super().__init__(dataset, batch_size)
        self._draw = draw
        self._count = count

    def __iter__(self) -> Any:
        return self._draw()

    def __len__(self) -> int:
        return self._count


class Forwarding:
    """Has all attributes of the `original` that it lacks itself."""

    def __init__(self, original: Any) -> None:
        self._original = original

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # also while it is being copied, and has no original yet
            raise AttributeError(name)
        return getattr(self._original, name)


class Changed(Forwarding):
    """A loader whose batches have passed through `change`."""

    def __init__(self, loader: Any, change: Callable[[Any], Any]) -> None:
        super().__init__(loader)
        self._change = change

    def __iter__(self) -> Iterator[Any]:
        # A Trainer of Lightning begins a pass only to see that it can, which must draw nothing.
        for batch in self._original:
            yield self._change(batch)

    def __len__(self) -> int:
        return len(self._original)


class Counted(Forwarding):
    """`count` batches of a loader, from its batch `start` on, and of as many passes as it takes."""

    def __init__(self, loader: Any, start: int, count: int) -> None:
        super().__init__(loader)
        self._start = start
        self._count = count

    def __iter__(self) -> Iterator[Any]:
        batches = _again_and_again(lambda: self._original)
        return islice(batches, self._start, self._start + self._count)

    def __len__(self) -> int:
        return self._count


class Repeated(Forwarding):
    """So many `passes` over a loader."""

    def __init__(self, loader: Any, passes: int) -> None:
        super().__init__(loader)
        self._passes = passes

    def __iter__(self) -> Iterator[Any]:
        for _ in range(self._passes):
            yield from self._original

    def __len__(self) -> int:
        return self._passes * len(self._original)


def skipping(loader: Any, numbers: Sequence[int], *, share: float, fewest: int) -> Any:
    """Return a copy of a DataLoader that has only the samples of these `numbers`.

    A pass has that `share` of the samples of the loader's own, since a schedule counts on rounds of
    one length. No batch is left with under `fewest` samples.
    """
    dataset = _KeptPart(loader.dataset, numbers)
    places = {number: place for place, number in enumerate(numbers)}
    batcher = loader.batch_sampler
    sampler: Any
    if type(batcher) is BatchSampler:
        count = max(1, round(share * length_hint(batcher.sampler, len(loader.dataset))))
        if count > batcher.batch_size and count % batcher.batch_size < fewest:
            count -= count % batcher.batch_size
        sampler = _SkippingSampler(batcher.sampler, places, count)
        drops_last = batcher.drop_last and count >= batcher.batch_size
        batcher = BatchSampler(sampler, batcher.batch_size, drops_last)
    else:
        sampler = SequentialSampler(dataset)
        batcher = _SkippingBatchSampler(batcher, places, fewest)
    other = copy.copy(loader)
    # DataLoader refuses to set these. Persistent workers would still have all samples.
    vars(other).update(dataset=dataset, sampler=sampler, batch_sampler=batcher, _iterator=None)
    return other


class _KeptPart(Subset[Any]):
    """Some samples of a Dataset. It shares the Dataset's methods and settings, but not such
    attributes as `targets` or `tensors`, which also hold the other samples."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "dataset":
            raise AttributeError(name)
        value = getattr(self.dataset, name)
        members = [value, *value] if isinstance(value, tuple) else [value]
        if any(length_hint(member) == length_hint(self.dataset) for member in members):
            raise AttributeError(f"the Dataset's {name} has test samples; give (train, test)")
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        if name in ("dataset", "indices"):
            super().__setattr__(name, value)
        else:
            setattr(self.dataset, name, value)


class _SkippingSampler(Forwarding):
    """`count` draws of a sampler, as the `places` of those samples that have one."""

    def __init__(self, sampler: Any, places: Mapping[int, int], count: int) -> None:
        super().__init__(sampler)
        self._places = places
        self._count = count

    def __iter__(self) -> Iterator[int]:
        places = _again_and_again(lambda: _among(self._original, self._places))
        return islice(places, self._count)

    def __len__(self) -> int:
        return self._count


class _SkippingBatchSampler(Forwarding):
    """The batches of a batch sampler that have at least `fewest` samples with `places`."""

    def __init__(self, batcher: Any, places: Mapping[int, int], fewest: int) -> None:
        super().__init__(batcher)
        self._places = places
        self._fewest = fewest

    def __iter__(self) -> Iterator[list[int]]:
        batches = ([*_among(batch, self._places)] for batch in self._original)
        return (batch for batch in batches if len(batch) >= self._fewest)

    def __len__(self) -> int:
        """Return the most batches of a pass."""
        return len(self._original)


def _among(numbers: Iterable[Any], places: Mapping[int, int]) -> Iterator[int]:
    return (places[number] for number in map(int, numbers) if number in places)


def _again_and_again(begin: Callable[[], Iterable[Any]]) -> Iterator[Any]:
    """Yield the items of one pass after another, until a pass has none."""
    has_items = True
    while has_items:
        has_items = False
        for item in begin():
            has_items = True
            yield item
