"""One DataLoader, Dataset or pair of arrays, which makes batches of the samples that are asked for.

A plain DataLoader is not iterated here, because it would also give the samples that are held out.
Its Dataset, its sampler and its `collate_fn` do all the work. Of any other loader, a pass is kept.
"""

from __future__ import annotations

import copy
import math
import weakref
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from operator import length_hint
from typing import IO, Any, Final, NamedTuple

import numpy as np
import torch
from PIL import Image
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence
from torch.utils import data as torch_data

from peer.base.logs import warn_once
from peer.base.progress import counted
from peer.base.user_code import user_code_errors
from peer.compute.seeding import generators_left, seeded
from peer.data.dataset.lazy_rows import Array, unnamed_file
from peer.data.sources.arrays import as_array
from peer.data.sources.own_module.batches import as_tensor, mapped, parts_of, with_parts
from peer.data.sources.own_module.digests import digest_of
from peer.data.sources.own_module.passes import has_getitems, must_be_iterated, one_pass
from peer.data.sources.torch_data.loaders import LABELS, MOST_SAMPLES, iterated, sample_at
from peer.data.sources.unreadable import sample_errors
from peer.errors import UserError
from peer.system.files import read_at

_IDLE_EPOCHS: Final = 20
"""[choice] A random sampler has shown all its samples when so many epochs bring no new one."""
_FIRST_ITEMS: Final = 8
"""[choice] Items of a loader that tell whether its batches can be divided into samples."""
_ORDERING: Final = (
    torch_data.SequentialSampler,
    torch_data.RandomSampler,
    torch_data.SubsetRandomSampler,
)


@dataclass(frozen=True)
class _OnDisk:
    """Where the values of an array lie, and what makes the user's type of them again."""

    start: int
    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    restore: Callable[[Any], Any]


class KeptSamples:
    """One pass over a stream, kept so that its samples can be had by number.

    Beyond `most_bytes`, its arrays lie in a file without a name.
    """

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
            stored = bytearray(read_at(self._file, size, value.start))
            return value.restore(np.frombuffer(stored, value.dtype).reshape(value.shape))
        return value.clone() if isinstance(value, Tensor) else copy.copy(value)


class _Fetched:
    """The samples of a `dataset` as torch fetches them, by its `__getitems__`."""

    def __init__(self, dataset: Any) -> None:
        self._dataset = dataset

    def __len__(self) -> int:
        return len(self._dataset)

    def __getitem__(self, number: int) -> Any:
        return self._dataset.__getitems__([number])[0]


def _rows_of(item: Any, *, is_batch: bool) -> list[Any] | None:
    """Return the samples along axis 0 of a loader's item; None if its parts differ in that axis.

    [choice] Unless it surely `is_batch`, eight numbers with eight labels are one sample, and not
    eight of one number.
    """
    tensors = [x for x in map(as_tensor, parts_of(item).values()) if x is not None]
    sizes = {x.shape[:1] for x in tensors}
    if len(sizes) != 1 or not any(x.ndim > (0 if is_batch else 1) for x in tensors):
        return None
    rows = [sample_at(item, row) for row in range(len(tensors[0]))]
    return [*map(item._make, rows)] if hasattr(item, "_make") else rows


def _has_one_label(item: Any) -> bool:
    """Tell whether a loader's item is a single sample, since its label is one number or name."""
    parts = parts_of(item)
    label = next((parts[key] for key in LABELS if key in parts), [*parts.values()][-1])
    return np.isscalar(label) or getattr(label, "ndim", None) == 0


def _can_be_divided(item: Any, *, is_batch: bool) -> bool:
    """Tell whether an item is a sample, or has samples of which torch makes the very same item."""
    if not isinstance(item, Mapping | tuple | list | Tensor):
        return False
    if _has_one_label(item):
        return True
    with suppress(Exception):  # a part has no rows, or torch cannot join them
        rows = _rows_of(item, is_batch=is_batch)
        return rows is not None and digest_of(torch_data.default_collate(rows)) == digest_of(item)
    return False


class Arrays(NamedTuple):
    """Inputs [m, ...] and their labels [m, ...], which may be names."""

    x: Array
    y: Array


class UserLoader:
    """The samples that a user has `given`. `name` begins messages.

    Attributes:
        given: what the user has given.
        is_loader: whether that gives batches, and is no Dataset or pair of arrays.
        is_iterated: whether its batches can only be had by iterating it.
        has_own_batches: whether the samples were cut from its batches, and are scored in these.
        has_whole_items: whether its batches cannot be cut, so that each counts as one sample.
        dataset: the user's Dataset.
        samples: what gives a sample by its number: that Dataset, or one pass over a stream.
        numbers: the numbers of the samples that the loader can give.
        batch_size: that of the DataLoader, if there is one and it has one.
        collate_fn: the user's own, if there is one.
        has_sampler: whether a sampler does more than to order or shuffle the samples.
    """

    def __init__(self, given: Any, name: str, most_bytes: int, *, has_step: bool) -> None:
        """A stream is read here, and held in memory up to `most_bytes`. If the site `has_step`, the
        items of a loader with batch_size=None stay whole. Raises UserError."""
        self.name = name
        self.given = given
        self._most_bytes = most_bytes
        self._loader: Any = given if isinstance(given, torch_data.DataLoader) else None
        with self.errors():
            self.is_iterated = must_be_iterated(given)
        self.is_loader = self.is_iterated or self._loader is not None
        self.dataset: Any = getattr(given, "dataset", given) if self.is_loader else given
        if isinstance(given, Arrays):
            self.dataset = _dataset_of(given, name)
        self._batcher: Any = None
        if self._loader is not None and not self.is_iterated:
            self._batcher = given.batch_sampler
        is_usual = type(self._batcher) is torch_data.BatchSampler
        self._sampler: Any = given.batch_sampler.sampler if is_usual else None
        self.batch_size: int | None = given.batch_sampler.batch_size if is_usual else None
        self.drops_last: bool = is_usual and given.batch_sampler.drop_last
        self.collate_fn: Any = None
        if self._batcher is not None and given.collate_fn is not torch_data.default_collate:
            self.collate_fn = given.collate_fn
        self._is_unbatched = self.is_loader and self._batcher is None
        self.is_stream = self._is_unbatched or isinstance(self.dataset, torch_data.IterableDataset)
        self.has_batch_sampler = self._batcher is not None
        self.has_order = self.has_batch_sampler and not self.is_stream
        self._keeps_batches = self.is_iterated or (self._is_unbatched and has_step)
        self.has_whole_items = self._keeps_batches and not self._can_divide_items()
        self._ends: list[int] = []
        with self.errors(), seeded(0):
            self.samples: Any = self._all_samples()
            self.numbers = self._all_numbers()
        self.has_sampler = self.has_order and not self._only_orders()
        self.has_own_batches = self._is_unbatched and len(self._ends) < len(self.numbers)
        self.has_own_batches &= self._keeps_batches
        if self.is_iterated and self.has_own_batches:
            self.batch_size = self._ends[0]
        self._tell_of_workers()

    def _can_divide_items(self) -> bool:
        with self.errors(), seeded(0):
            items = [*islice(self._items(), _FIRST_ITEMS)]
            return all(_can_be_divided(item, is_batch=self.is_iterated) for item in items)

    def _all_samples(self) -> Any:
        if not self.is_stream:
            return _Fetched(self.dataset) if has_getitems(self.dataset) else self.dataset
        samples = counted(self._noting_ends(), None, "reading the stream")
        return KeptSamples(samples, self.name, self._most_bytes)

    def _noting_ends(self) -> Iterator[Any]:
        """Yield the samples of a stream, and note where each of the loader's batches ends."""
        count = 0
        for samples in map(self._samples_in, self._items()):
            count += len(samples)
            if self._keeps_batches:
                self._ends.append(count)
            yield from samples

    def _tell_of_workers(self) -> None:
        """Warn of a `worker_init_fn` that is passed over. `iterated` does so for a stream."""
        if self.is_iterated or isinstance(self.dataset, torch_data.IterableDataset):
            return
        if self._loader is not None and self._loader.num_workers and self._loader.worker_init_fn:
            warn_once(
                "scores and panmesh's own step read a Dataset without workers, so worker_init_fn "
                "runs only in a step of your own; see to it that the samples do not depend on it"
            )

    def errors(self) -> AbstractContextManager[None]:
        """Return a context in which whatever the user's code raises becomes one line."""
        return sample_errors(self.name)

    def read_stream(self) -> KeptSamples:
        """Return a new pass over a stream."""
        return KeptSamples(self.stream(), self.name, self._most_bytes)

    def stream(self) -> Iterator[Any]:
        """Yield the samples of a stream."""
        for item in self._items():
            yield from self._samples_in(item)

    def _items(self) -> Iterator[Any]:
        """Yield the samples of an IterableDataset, or the items of a loader that makes no batches
        of single samples."""
        if self.is_iterated:
            return one_pass(self.given)
        if isinstance(self.dataset, torch_data.IterableDataset):
            items = iterated(self.dataset, self._loader, self.name)
        else:
            items = self._sampled_items()
        return map(self._loader.collate_fn, items) if self._is_unbatched else items

    def _sampled_items(self) -> Iterator[Any]:
        # Only a step draws from the loader's own generator again, and must find it as it was.
        with generators_left(self._loader if self._keeps_batches else None):
            for index in self._loader.sampler:
                yield self.dataset[index]

    def _samples_in(self, item: Any) -> list[Any]:
        if not self._is_unbatched or self.has_whole_items:
            return [item]
        rows = _rows_of(item, is_batch=self.is_iterated)
        return [item] if rows is None else rows

    def batch_of(self, number: int) -> int:
        """Return the batch that a sample was cut from, if the loader `has_own_batches`."""
        return bisect_right(self._ends, number)

    def numbers_in(self, batch: int) -> range:
        """Return the samples that were cut from a batch."""
        return range(self._ends[batch - 1] if batch else 0, self._ends[batch])

    @property
    def tensors(self) -> tuple[torch.Tensor, ...]:
        """The tensors [m, ...] whose rows are the batches; none where user's code makes these."""
        is_plain = type(self.samples) is torch_data.TensorDataset and self.collate_fn is None
        return self.samples.tensors if is_plain else ()

    @property
    def shuffles(self) -> bool:
        """Whether one of torch's samplers gives the samples in a random order."""
        sampler = (
            self._sampler if self.has_batch_sampler else getattr(self._loader, "sampler", None)
        )
        return isinstance(sampler, (*_ORDERING[1:], torch_data.WeightedRandomSampler))

    def batch(self, numbers: Sequence[int], samples: Any = None) -> Any:
        """Return the batch of some samples; of another pass over a stream, if that is given."""
        if self.tensors:
            rows = torch.tensor(numbers)
            return [tensor.detach()[rows] for tensor in self.tensors]
        if samples is not None:
            return self.collated([samples[number % len(samples)] for number in numbers])
        if isinstance(self.samples, _Fetched):
            return self.collated(self.dataset.__getitems__([*numbers]))
        return self.collated([self.samples[number] for number in numbers])

    def collated(self, samples: list[Any]) -> Any:
        """Return the batch of these samples; of whole items, the first one."""
        if self.has_whole_items:
            return samples[0]
        if self.collate_fn is not None:
            return self.collate_fn(samples)
        try:
            return torch_data.default_collate(samples)
        except (TypeError, RuntimeError):
            return _collated_leniently(samples)

    def epoch(self) -> list[list[int]]:
        """Return the numbers of an epoch as the sampler draws them from the global generators: by
        batch if it makes batches, and otherwise in one list."""
        if not self.has_order:
            return [[*self.numbers]]
        sampler = self._batcher if self._sampler is None else self._sampler
        own = getattr(sampler, "generator", None)
        generator = own if isinstance(own, torch.Generator) else torch.Generator()
        before = generator.get_state()
        # A generator of its own would make a round depend on all that has run before.
        generator.manual_seed(int(torch.randint(2**62, ())))
        try:
            drawn = [*islice(sampler, max(length_hint(sampler), len(self.dataset)))]
        finally:
            generator.set_state(before)
        return [[*map(int, batch)] for batch in (drawn if self._sampler is None else [drawn])]

    def _only_orders(self) -> bool:
        sampler = self._sampler
        if type(sampler) not in (*_ORDERING, range, list):
            return False
        return not getattr(sampler, "replacement", False) and len(sampler) == len(self.numbers)

    def _all_numbers(self) -> list[int]:
        """A sampler may leave a part of the Dataset to another loader."""
        sampler = self._sampler
        if not self.has_order:
            return [*range(len(self.samples))]
        if type(sampler) is torch_data.WeightedRandomSampler:
            return np.flatnonzero(sampler.weights.numpy(force=True) > 0).tolist()
        if type(sampler) in _ORDERING[:2]:
            return [*range(len(sampler.data_source))]
        seen: set[int] = set()
        idle = 0
        while idle < _IDLE_EPOCHS and len(seen) < len(self.dataset):
            drawn = {number for batch in self.epoch() for number in batch}
            if drawn == seen:
                break
            idle = idle + 1 if drawn <= seen else 0
            seen |= drawn
        return sorted(seen)


def _dataset_of(arrays: Arrays, name: str) -> Any:
    x, y = arrays
    if not x.ndim or not x.size or y.shape[:1] != (len(x),):
        raise UserError(f"{name} has inputs of shape {x.shape}, and labels of shape {y.shape}")
    if x.dtype.kind not in "biuf":
        raise UserError(f"{name}: inputs are of type {x.dtype}, not numbers")
    if y.dtype.kind in "biuf":
        return torch_data.TensorDataset(_tensor_of(x), _tensor_of(y))
    with user_code_errors(f"{name}: labels are bytes that are not UTF-8 text"):
        names = np.char.decode(y, "utf-8") if y.dtype.kind == "S" else y.astype(str)
    return [*zip(_tensor_of(x), names.ravel().tolist(), strict=False)]


def _tensor_of(array: Array) -> torch.Tensor:
    """torch computes with no unsigned type but bytes, and in no other byte order than its own."""
    is_wide_unsigned = array.dtype.kind == "u" and array.itemsize > 1
    dtype = np.dtype(np.int64) if is_wide_unsigned else array.dtype.newbyteorder("=")
    return torch.from_numpy(np.require(array, dtype, ["C", "W"]))


def _collated_leniently(samples: list[Any]) -> Any:
    """Return a batch of samples that torch refuses: images of Pillow become arrays, sequences with
    an attention_mask are padded with zeros, and parts such as paths stay lists."""
    rows = [parts_of(mapped(_without_pillow, sample)) for sample in samples]
    parts = {}
    for name in rows[0]:
        column = [row[name] for row in rows]
        try:
            parts[name] = torch_data.default_collate(column)
        except TypeError:
            parts[name] = column
        except RuntimeError:
            if "attention_mask" not in rows[0]:
                raise
            parts[name] = pad_sequence([*map(torch.as_tensor, column)], batch_first=True)
    return with_parts(samples[0], parts)


def _without_pillow(value: Any) -> Any:
    return np.array(value) if hasattr(value, "getbands") else value
