"""The one pass over a loader's samples, which finds their labels, shapes and identities."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from typing import Any, Final

import numpy as np
from torch.overrides import TorchFunctionMode

from peer.base.names import shown
from peer.base.progress import counted
from peer.base.rng import Purpose, integer_seed
from peer.compute.seeding import next_draws, reseed, seeded
from peer.data.dataset.lazy_rows import Array
from peer.data.sources.arrays import as_array
from peer.data.sources.own_module.batches import as_tensor, parts_of
from peer.data.sources.own_module.digests import digest_of
from peer.data.sources.own_module.loader import UserLoader
from peer.data.sources.torch_data.loaders import copied_sample
from peer.errors import UserError

_READ_TWICE: Final = 8
"""[choice] Samples that are read twice, to notice a Dataset with a generator of its own."""
_USUAL_BATCH: Final = 32
_LABEL_VALUES: Final = 16
"""[choice] A part of up to so many values a sample is always held, since it may be the label."""


@dataclass
class Column:
    """One part of all samples of a loader.

    Attributes:
        values: each sample's array; None if they are too large to hold.
        shapes: the shapes of these arrays.
        dtypes: their types.
        digests: 8 bytes that identify each of them.
        is_exact: whether float32 holds every value.
        not_finite: the place of the first sample that has a NaN or an infinity.
    """

    values: list[Array] | None = field(default_factory=list)
    shapes: set[tuple[int, ...]] = field(default_factory=set)
    dtypes: set[np.dtype[Any]] = field(default_factory=set)
    digests: list[bytes] = field(default_factory=list)
    is_exact: bool = True
    not_finite: int | None = None

    @np.errstate(over="ignore")
    def add(self, rows: Array) -> None:
        """Take in the arrays [m, ...] of some more samples."""
        self.shapes.add(rows.shape[1:])
        self.dtypes.add(rows.dtype)
        if rows.dtype.kind == "f" and self.not_finite is None and not np.isfinite(rows).all():
            self.not_finite = len(self.digests) + int(np.argwhere(~np.isfinite(rows))[0, 0])
        if rows.dtype.kind in "iuf" and rows.dtype not in (np.float32, np.uint8):
            self.is_exact = self.is_exact and np.array_equal(rows.astype(np.float32), rows)
        self.is_exact &= rows.dtype.kind != "c"
        self.digests += [hashlib.blake2b(row.tobytes(), digest_size=8).digest() for row in rows]
        if self.values is not None:
            self.values.extend(rows)

    @property
    def has_numbers(self) -> bool:
        """Whether every sample has an array of numbers here."""
        return all(dtype.kind in "biufc" for dtype in self.dtypes)


class _PaddingWatch(TorchFunctionMode):
    """Notices that sequences are padded to the longest one, while all are equally long."""

    has_padded = False

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        result = function(*args, **(kwargs or {}))
        name = getattr(function, "__name__", "")
        adds_nothing = name == "pad" and bool(args) and result.shape == args[0].shape
        self.has_padded |= name == "pad_sequence" or adds_nothing
        return result


class Scan:
    """What is known of a loader's samples. A *place* counts them from 0.

    Attributes:
        is_test: whether the loader tests or validates.
        numbers: each place's number in the Dataset.
        columns: the parts of a batch by name.
        draws: whether a sample is another one each time that it is read.
        batch_numbers: of a test loader, the batch in which it gives each number.
        second_pass: another pass over a stream whose samples change at random.
        renews_stream: whether every epoch reads the stream anew.
        is_shuffled_stream: whether a stream gives its samples in another order each time.
    """

    def __init__(self, loader: UserLoader, most_values: int, *, is_test: bool) -> None:
        """Parts of up to `most_values` in all are held. Raises UserError."""
        self.loader = loader
        self.is_test = is_test
        self.numbers = loader.numbers
        self.columns: dict[str, Column] = {}
        self.batch_numbers: dict[int, int] = {}
        self.second_pass: Any = None
        self.is_shuffled_stream = False
        self.renews_stream = False
        self.draws = False
        self._sample_digests: list[bytes] = []
        with loader.errors(), seeded(0):
            if is_test and loader.has_order and not loader.shuffles:
                self._follow_batches()
            if loader.tensors:
                self._take_tensors()
            else:
                self._read(most_values)
            if loader.is_stream and not is_test:
                self._read_stream_again()
        if not self.numbers:
            raise UserError(f"{loader.name} has no samples")

    @property
    def is_apart(self) -> bool:
        """Whether the samples differ in shape, and nothing pads them. Each is a batch then."""
        if self.loader.has_whole_items:
            return True
        is_padded = self.loader.collate_fn is not None or "attention_mask" in self.columns
        return not is_padded and any(len(column.shapes) > 1 for column in self.columns.values())

    @cached_property
    def is_padded(self) -> bool:
        """Whether `collate_fn` pads a batch to its longest sample, even if all are equal here."""
        if self.loader.collate_fn is None or "attention_mask" in self.columns:
            return self.loader.collate_fn is not None
        with self.loader.errors(), seeded(0):
            samples = [*map(copied_sample, self.fixed_samples([0, 0]))]
            with _PaddingWatch() as watch:
                self.loader.collated(samples)
        return bool(watch.has_padded)

    def batches_of(self, places: Sequence[int]) -> list[int]:
        """Return the number of the batch in which each of these samples is scored."""
        if self.loader.has_own_batches:
            return [self.loader.batch_of(self.numbers[place]) for place in places]
        if self.batch_numbers and not self.is_apart:
            return [self.batch_numbers[self.numbers[place]] for place in places]
        size = 1 if self.is_apart else self.loader.batch_size or _USUAL_BATCH
        return [at // size for at in range(len(places))]

    @property
    def form(self) -> str:
        """In words, what the samples of all loaders must have in common."""
        first = next(iter(self.columns.values()))
        has_bytes = np.dtype(np.uint8) in first.dtypes
        return f"the parts {shown(sorted(self.columns))}" + ", beginning with bytes" * has_bytes

    def _follow_batches(self) -> None:
        """Test in the loader's own batches: their padding may change a module's outputs."""
        batches = self.loader.epoch()
        if size := self.loader.batch_size:
            order = batches[0]
            batches = [order[start : start + size] for start in range(0, len(order), size)]
            if self.loader.drops_last and len(order) > size and len(order) % size:
                batches.pop()
        self.batch_numbers = {number: at for at, batch in enumerate(batches) for number in batch}
        self.numbers = [*self.batch_numbers]

    def _take_tensors(self) -> None:
        is_whole = self.numbers == [*range(len(self.loader.samples))]
        for place, tensor in enumerate(self.loader.tensors):
            rows = as_array(tensor)
            column = self.columns[str(place)] = Column()
            column.add(rows if is_whole else rows[self.numbers])

    def _read(self, most_values: int) -> None:
        samples = self.loader.samples
        tried = self.numbers[:: max(1, len(self.numbers) // _READ_TWICE)][:_READ_TWICE]
        reseed(0)
        untouched = next_draws()
        reseed(0)
        digests = {number: digest_of(samples[number]) for number in tried}
        is_seeded = self.draws = next_draws() != untouched
        reseed(0)
        usable = []
        for number in counted(self.numbers, len(self.numbers), "reading the samples"):
            if is_seeded:
                reseed(_seed_of(number))
            sample = samples[number]
            if sample is None:  # a collate_fn leaves out what its Dataset could not read
                continue
            usable.append(number)
            if number in digests and digests[number] != digest_of(sample):
                self.draws = True
            if self.loader.collate_fn is not None:
                self._sample_digests.append(digest_of(sample))
            for name, value in self.arrays_of(sample).items():
                if name not in self.columns:
                    is_held = value.size <= max(_LABEL_VALUES, most_values // len(self.numbers))
                    self.columns[name] = Column([] if is_held else None)
                self.columns[name].add(value[None])
        self.draws |= next_draws() != untouched
        self.numbers = usable
        for name, column in self.columns.items():
            if len(column.digests) != len(usable):
                raise UserError(f"{self.loader.name}: only some samples have the part {name!r}")

    def _read_stream_again(self) -> None:
        first = self.loader.samples
        reseed(1)
        beginning = enumerate(islice(self.loader.stream(), min(len(first), 4 * _READ_TWICE)))
        if all(digest_of(sample) == digest_of(first[number]) for number, sample in beginning):
            return
        second = self.loader.read_stream()
        known = {digest_of(first[number]) for number in self.numbers}
        if all(digest_of(second[number]) in known for number in range(len(second))):
            self.is_shuffled_stream = True
        else:
            self.second_pass = second

    def arrays_of(self, sample: Any) -> dict[str, Array]:
        """Return the parts of a sample as its batches have them, without the axis of the batch."""
        samples = [sample]
        if self.loader.collate_fn is not None:  # it may squeeze, or mix each sample with another
            samples = [copied_sample(sample), copied_sample(sample)]
        found = {}
        for name, part in parts_of(self.loader.collated(samples)).items():
            if (tensor := as_tensor(part)) is not None:
                array = as_array(tensor)
                found[name] = np.array(array[0] if array.shape[:1] == (len(samples),) else array)
            elif isinstance(part, list | tuple) and part and isinstance(part[0], str):
                found[name] = np.array(part[0])
            else:
                found[name] = np.array(digest_of(part), "V8")
        return found

    def fixed_samples(self, places: Sequence[int], draw: int = 0) -> list[Any]:
        """Return samples with a draw's random changes, within `seeded`. The scan saw draw 0."""
        found = []
        for place in places:
            if self.draws:
                reseed(_seed_of(self.numbers[place], draw))
            found.append(self.loader.samples[self.numbers[place]])
        return found

    def fixed_batch(self, places: Sequence[int], draw: int = 0) -> Any:
        """Return a batch that is the same whenever it is asked for. Raises UserError."""
        if self.loader.tensors:
            return self.loader.batch([self.numbers[place] for place in places])
        with self.loader.errors(), seeded(0):
            return self.loader.collated(self.fixed_samples(places, draw))

    def arrays(self, names: Sequence[str], places: Sequence[int]) -> Iterator[list[Array]]:
        """Yield some parts of each of these samples; they are read again unless they are held."""
        held = [values for name in names if (values := self.columns[name].values) is not None]
        for place in places:
            if len(held) == len(names):
                yield [values[place] for values in held]
                continue
            with self.loader.errors(), seeded(0):
                parts = self.arrays_of(self.fixed_samples([place])[0])
            yield [parts[name] for name in names]

    def digests(self, inputs: Sequence[str]) -> list[bytes]:
        """Return 8 bytes for each sample, which do not depend on its place."""
        if self.draws:
            return self._digests_of_one_draw
        if self._sample_digests:
            return self._sample_digests
        columns = [self.columns[name].digests for name in inputs]
        return columns[0] if len(columns) == 1 else [*map(digest_of, zip(*columns, strict=True))]

    @cached_property
    def _digests_of_one_draw(self) -> list[bytes]:
        """Augmented samples can only be told apart if all of them get the same random changes."""
        found = []
        with self.loader.errors(), seeded(0):
            for number in counted(self.numbers, len(self.numbers), "comparing samples"):
                reseed(0)
                found.append(digest_of(self.loader.samples[number]))
        # A Dataset that makes its samples up gives the same one every time.
        is_made_up = 10 * len(set(found)) < len(found)
        return [*map(digest_of, self.numbers)] if is_made_up else found


def _seed_of(number: int, draw: int = 0) -> int:
    return integer_seed(0, Purpose.AUGMENTATION, index=number, t=draw)
