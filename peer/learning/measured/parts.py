"""Loaders that give a part of a user's loader, so that `evaluate` can tell how much it varies.

They leave out whole batches, or else whole samples of a plain DataLoader. None is looked into.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Container, Iterator, Sequence
from itertools import islice
from typing import Any, Final

import numpy as np
from torch.utils import data as torch_data

from peer.learning.ending.model_alone import HELD_SHARE
from peer.learning.opaque.loaders import is_array, is_dataset, is_keyed, length_of
from peer.learning.training.step_loaders import Forwarding
from peer.metrics.difference import LEAST_UNITS

GROUPS: Final = 10
"""[choice] Groups of the jackknife at most. Each costs one evaluation of every network."""
LEAST_BATCHES: Final = 4
"""[choice] Fewer batches give no interval."""


class SomeBatches(Forwarding):
    """The first `count` batches of a loader, but for those that are `left_out`. All its other
    attributes are the loader's."""

    def __init__(self, loader: Any, count: int, left_out: Container[int] = range(0)) -> None:
        super().__init__(loader)
        self._count = count
        self._left_out = left_out

    def __iter__(self) -> Iterator[Any]:
        batches = enumerate(islice(self._original, self._count))
        return (batch for number, batch in batches if number not in self._left_out)

    def __len__(self) -> int:
        return sum(number not in self._left_out for number in range(self._count))


class _SomeSamples(torch_data.Subset[Any]):
    """A part of a Dataset, which has the Dataset's further attributes."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "dataset":
            raise AttributeError(name)
        return getattr(self.dataset, name)


def beginning_of(loader: Any, samples: int) -> Any:
    """Return a loader's first batches: enough for so many samples, and for `GROUPS` groups."""
    count = length_of(loader)
    if is_dataset(loader) and count is not None:
        step = max(1, count // samples)
        return loader if step == 1 else _some_samples(loader, [*range(0, count, step)])
    if is_array(loader):  # its rows may follow each other, as the words of a text do
        return loader[:samples]
    wanted = max(GROUPS, -(-samples // (getattr(loader, "batch_size", None) or samples)))
    if count is not None and count <= wanted:
        return loader
    if isinstance(loader, list | tuple):
        return loader[:wanted]
    return SomeBatches(loader, wanted) if _is_iterated(loader) else loader


def half_of(loader: Any) -> Any:
    """Return a loader with about half of the samples; None if it cannot be divided."""
    count = length_of(loader)
    if (is_dataset(loader) or is_array(loader)) and count is not None:
        return _some_samples(loader, [*range(count // 2)]) if count > 1 else None
    if _batches_single_samples(loader):
        count = len(loader.dataset)
        return _of_samples(loader, [*range(count // 2)]) if count > 1 else None
    if not _is_iterated(loader):
        return None
    if count is None:
        count = sum(1 for _ in islice(loader, 2 * GROUPS))
    if count < 2:
        return None
    if isinstance(loader, list | tuple):
        return loader[: count // 2]
    return SomeBatches(loader, count // 2)


def divided_for_trial(
    loader: Any, rng: np.random.Generator, count_of: Callable[[int], int] | None = None
) -> tuple[Any, Any] | None:
    """Return a training loader without some of its samples, and a loader of these; None if it
    cannot be divided. Of any other iterable, nobody knows which samples a batch has. `count_of`
    says how many of so many samples are taken, by default their `HELD_SHARE`."""
    is_plain = _batches_single_samples(loader)
    is_list = isinstance(loader, list) and not any(map(_batches_single_samples, loader))
    count = length_of(loader.dataset if is_plain else loader) or 0
    held_count = round(HELD_SHARE * count) if count_of is None else count_of(count)
    if not held_count or not (is_plain or is_list or is_dataset(loader) or is_array(loader)):
        return None
    order = np.arange(count)[::-1] if is_array(loader) else rng.permutation(count)
    held, rest = sorted(order[:held_count].tolist()), sorted(order[held_count:].tolist())
    if is_list:
        return [loader[number] for number in rest], [loader[number] for number in held]
    if not is_plain:
        return _some_samples(loader, rest), _some_samples(loader, held)
    shuffles = type(loader.batch_sampler.sampler) is torch_data.RandomSampler
    return _of_samples(loader, rest, shuffles=shuffles), _of_samples(loader, held)


def samples_of(loader: Any) -> tuple[Any, Sequence[int]]:
    """Return the Dataset of a loader, and the numbers of the samples that it takes; none unless
    torch's own samplers choose these. Of (train, validation), the first counts."""
    if isinstance(loader, tuple) and loader and isinstance(loader[0], torch_data.DataLoader):
        return samples_of(loader[0])
    if is_dataset(loader) or is_array(loader):
        return loader, range(length_of(loader) or 0)
    sampler = getattr(getattr(loader, "batch_sampler", None), "sampler", None)
    if type(sampler) is torch_data.SubsetRandomSampler:
        return loader.dataset, [*map(int, sampler.indices)]
    if _batches_single_samples(loader) or type(sampler) is torch_data.WeightedRandomSampler:
        return loader.dataset, range(len(loader.dataset))
    return None, ()


def with_only(loader: Any, places: Sequence[int]) -> Any:
    """Return a loader like this one with only some `places` of its `samples_of`."""
    dataset, numbers = samples_of(loader)
    kept = [numbers[place] for place in places]
    return _some_samples(dataset, kept) if dataset is loader else _of_samples(loader, kept)


def jackknives(loader: Any) -> Iterator[list[Any]]:
    """Yield ways to divide a loader, the best one first. Each way is a list of loaders, of which
    each lacks one group. An `evaluate` may use its loader so that only a later way changes it."""
    count = length_of(loader)
    if (is_dataset(loader) or is_array(loader)) and count is not None:
        if count >= LEAST_UNITS:
            yield [_some_samples(loader, rest) for rest in _all_but_a_group(count)]
        return
    if not _is_iterated(loader):
        return
    if count is None:
        count = sum(1 for _ in loader)
    if count >= GROUPS:
        yield _by_batches(loader, count)
    if _batches_single_samples(loader) and len(loader.dataset) >= LEAST_UNITS:
        yield [_of_samples(loader, rest) for rest in _all_but_a_group(len(loader.dataset))]
    if LEAST_BATCHES <= count < GROUPS:
        yield _by_batches(loader, count)


def _is_iterated(loader: Any) -> bool:
    """Tell whether iterating it gives batches. A dict or a graph would give its keys."""
    return hasattr(type(loader), "__iter__") and not is_keyed(loader)


def _all_but_a_group(count: int) -> list[list[int]]:
    """Groups are runs, because neighbours in a loader may be alike, as in a series."""
    groups = np.array_split(np.arange(count), min(GROUPS, count))
    return [[*range(group[0]), *range(group[-1] + 1, count)] for group in groups]


def _by_batches(loader: Any, count: int) -> list[Any]:
    if isinstance(loader, list | tuple):
        return [[loader[number] for number in rest] for rest in _all_but_a_group(count)]
    every = set(range(count))
    return [SomeBatches(loader, count, every - set(rest)) for rest in _all_but_a_group(count)]


def _batches_single_samples(loader: Any) -> bool:
    """Tell whether a loader makes its batches of all samples of a Dataset, in torch's own way."""
    if not isinstance(loader, torch_data.DataLoader):
        return False
    batcher = loader.batch_sampler
    orders = (torch_data.SequentialSampler, torch_data.RandomSampler)
    return type(batcher) is torch_data.BatchSampler and type(batcher.sampler) in orders


def _of_samples(loader: Any, numbers: Sequence[int], *, shuffles: bool = False) -> Any:
    """Return a loader of the same class and options, whose Dataset has only some samples."""
    dataset = _some_samples(loader.dataset, numbers)
    sampler = (torch_data.RandomSampler if shuffles else torch_data.SequentialSampler)(dataset)
    batcher = copy.copy(loader.batch_sampler)
    batcher.sampler = sampler
    other = copy.copy(loader)
    # A DataLoader refuses new values of these by assignment.
    vars(other).update(dataset=dataset, sampler=sampler, batch_sampler=batcher, _iterator=None)
    return other


def _some_samples(dataset: Any, numbers: Sequence[int]) -> Any:
    if is_array(dataset):
        return dataset[list(numbers)]
    if type(dataset) is torch_data.TensorDataset:
        return torch_data.TensorDataset(*(tensor[list(numbers)] for tensor in dataset.tensors))
    if type(dataset).__module__.startswith("datasets."):  # that of Hugging Face
        return dataset.select(numbers)
    return _SomeSamples(dataset, numbers)
