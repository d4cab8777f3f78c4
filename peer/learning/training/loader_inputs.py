"""A peer's samples as the batches that the user's loader makes of them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import chain, count, groupby, islice
from typing import Any

import numpy as np
import torch
from torch import Tensor

from peer.data.dataset.calling import Calling
from peer.data.dataset.lazy_rows import Array, Indices, LazyRows
from peer.data.sources.arrays import as_array
from peer.data.sources.own_module import batches
from peer.data.sources.own_module.rows import GivenBatch, LoaderRows
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.torch_data.loaders import is_in_batch
from peer.errors import UserError
from peer.learning.modules.calling import Batch
from peer.learning.training import schedule
from peer.plan.tables.data import Scale
from peer.plan.tables.training import TrainingPlan


class LoaderInputs:
    """Has what a learner uses of a tensor of inputs on `device`. Indexing gives a fixed batch."""

    dtype = torch.float32

    def __init__(self, rows: LazyRows, calling: Calling, device: torch.device) -> None:
        self.rows = rows
        self.calling = calling
        self.device = device
        self.shape = rows.shape

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, chosen: slice | Tensor) -> Batch:
        """Return the batch of these rows, or of the first one where samples cannot be batched."""
        scan, places = next(self.subset(chosen).runs())
        return self._fixed(scan, places[:1] if scan.is_apart else places)[0]

    def subset(self, chosen: slice | Tensor) -> LoaderInputs:
        """Return some rows, unread."""
        rows = self.rows[chosen if isinstance(chosen, slice) else chosen.numpy(force=True)]
        return LoaderInputs(rows, self.calling, self.device)

    def runs(self) -> Iterator[tuple[Scan, list[int]]]:
        """See `LoaderRows.runs`."""
        return self._source.runs(self.rows.rows)

    @property
    def _source(self) -> LoaderRows:
        assert isinstance(self.rows.source, LoaderRows)
        return self.rows.source

    def parts(self, most: int) -> Iterator[Batch]:
        """Yield all rows in order: in the loader's batches, or by `most` where that is the same."""
        if isinstance(source := self.rows.source, GivenBatch):
            for rows in schedule.batches(self.rows.rows, most):
                inputs = batches.moved(source.inputs(rows), self.device)
                yield Batch(inputs, len(rows) if self.calling.is_batch_first else 0)
            return
        for scan, places in self.runs():
            if scan.loader.has_own_batches:
                yield from self._in_own_batches(scan, places)
                continue
            if scan.loader.collate_fn or scan.is_apart or self.calling.label_kind == "loss":
                batch_of = scan.batches_of(places)
            else:
                batch_of = [at // most for at in range(len(places))]
            for _, group in groupby(zip(batch_of, places, strict=True), key=lambda pair: pair[0]):
                yield from self._fixed(scan, [place for _, place in group])

    def _in_own_batches(self, scan: Scan, places: list[int]) -> Iterator[Batch]:
        """Yield the whole batches that these samples were cut from, with their places there."""
        for number, group in groupby(places, key=scan.loader.batch_of):
            members = scan.loader.numbers_in(number)
            batch = self.batch_of(scan.fixed_batch(members), len(members))
            yield replace(batch, order=[place - members.start for place in group])

    def are_all(self, rows: Indices) -> bool:
        """Tell whether some rows are all that their loader has."""
        return self._source.are_all(self.rows.rows[rows])

    def _fixed(self, scan: Scan, places: list[int]) -> list[Batch]:
        """Return the batches that give the outputs of these samples in their order."""
        whole = scan.fixed_batch(places)
        batch = self.batch_of(whole, len(places))
        if scan.loader.collate_fn is None or self.calling.is_tallied:
            return [batch]
        if (order := self._order_in(whole, scan, places)) is not None:
            return [batch if order == sorted(order) else replace(batch, order=order)]
        # collate_fn mixes samples, as mixup does. One that is mixed with itself stays as it is.
        pairs = (self.batch_of(scan.fixed_batch([place, place]), 2) for place in places)
        return [replace(pair, order=[0]) for pair in pairs]

    def _order_in(self, whole: Any, scan: Scan, places: list[int]) -> list[int] | None:
        """Return where a batch has each sample; None unless it has exactly their labels."""
        name = str(self.calling.label)
        parts = batches.parts_of(whole)
        wanted = [label.tolist() for (label,) in scan.arrays([name], places)]
        tensor = batches.as_tensor(parts[name])
        given = list(parts[name]) if tensor is None else tensor.tolist()
        if given == wanted or len(places) == 1:
            return list(range(len(places)))
        names = [field.name for field in self.calling.inputs if self.calling.is_batch_first]
        inputs = {name: as_array(batches.as_tensor(parts[name])) for name in names}
        order: list[int] = []
        for label, arrays in zip(wanted, scan.arrays(names, places), strict=True):
            alike = [row for row, own in enumerate(given) if own == label and row not in order]
            if not alike:
                return None
            alone = {name: x[None] for name, x in zip(names, arrays, strict=True)}
            order.append(next((row for row in alike if is_in_batch(alone, inputs, row)), alike[0]))
        return order

    def batch_of(self, whole: Any, size: int) -> Batch:
        """Return what the loader has made of so many samples, as a module is called with it."""
        calling = self.calling
        whole = batches.moved(whole, self.device)
        parts = batches.parts_of(whole)
        inputs = batches.inputs_of(parts, calling)
        if turns := self.rows.turns:
            inputs = {name: x.rot90(turns, (2, 3)) for name, x in inputs.items()}
        if turns or (calling.conversions and calling.converts_for_step):
            whole = batches.with_parts(whole, inputs)
        label = (parts | inputs).get(str(calling.label))
        if (tensor := batches.as_tensor(label)) is not None:
            label = batches.with_sample_axis(tensor, size).to(self.device)
        return Batch(inputs, size, label, whole, step=self._source.step)


class TrainingBatches:
    """Draws batches of a peer's training `inputs`, whose `labels` [m, ...] are as the task takes
    them. The caller seeds the global generators."""

    def __init__(self, inputs: LoaderInputs, labels: Array, target: Scale | None) -> None:
        self._inputs = inputs
        self._labels = labels
        self._target = target
        (self.scan, self._places), *others = inputs.runs()
        if others:
            raise UserError("a peer has samples of several loaders", 'set partition.kind = "sites"')
        self._numbers = np.array(self.scan.numbers)[self._places]
        self._stream: Any = None
        self._unseen = 0

    def numbers(self, rows: Indices) -> list[int]:
        """Return the numbers that some rows have in the loader."""
        numbers: list[int] = self._numbers[rows].tolist()
        return numbers

    def are_all(self, rows: Indices) -> bool:
        """Tell whether some rows are all that the loader has."""
        return self._inputs.are_all(rows)

    def in_own_batches(self, rows: Indices) -> list[Indices]:
        """Return some rows by the batches that they were cut from."""
        loader = self.scan.loader
        ordered = rows[np.argsort(self._numbers[rows], kind="stable")]
        batch_of = [*map(loader.batch_of, self.numbers(ordered))]
        found = np.split(ordered, np.flatnonzero(np.diff(batch_of)) + 1)
        if loader.shuffles or self.scan.is_shuffled_stream:
            return [found[at] for at in np.random.permutation(len(found))]
        return found

    @cached_property
    def change_for_step(self) -> str | None:
        """In words, why a step needs `changed` batches; None if it takes the loader's own."""
        calling = self._inputs.calling
        if self.renumbers:
            return "the classes have other numbers in the federation"
        if self._inputs.rows.turns:
            return "the partition turns the images"
        if calling.conversions and calling.converts_for_step:
            return "the model needs converted inputs"
        return None if self._inputs.device.type == "cpu" else "they are moved to the device"

    def changed(self, whole: Any) -> Any:
        """Return a batch of the user's loader as the step needs it."""
        batch = self._inputs.batch_of(whole, 0)
        if not self.renumbers:
            return batch.whole
        label = {str(self._inputs.calling.label): self._renumbered(batch.label)}
        return batches.with_parts(batch.whole, label)

    @cached_property
    def renumbers(self) -> bool:
        """Whether the federation numbers the classes differently than the loader does."""
        has_classes = not self._inputs.calling.is_tallied and self._labels.dtype.kind != "f"
        return has_classes and bool(self._new_classes) and self._classes_differ_by_site

    def sampled(
        self, rows: Indices, training: TrainingPlan, t: int, *, size: int, fewest: int
    ) -> list[Indices]:
        """Return the batches of round t as the loader's sampler orders them, of these `rows` alone.

        They have `size` samples unless the sampler makes batches, and not less than `fewest`.
        """
        loader = self.scan.loader
        row_of = dict(zip(self._numbers[rows].tolist(), rows.tolist(), strict=True))

        def epoch() -> list[Indices]:
            with loader.errors():
                drawn = [[row_of[n] for n in batch if n in row_of] for batch in loader.epoch()]
            if loader.batch_size is None:
                found = [np.array(batch) for batch in drawn if len(batch) >= fewest]
                return found or [rows[:size]]
            order = np.array(drawn[0]) if drawn[0] else rows
            if self.scan.is_shuffled_stream:
                order = np.random.permutation(order)
            if loader.drops_last and len(order) >= size:
                order = order[: len(order) - len(order) % size]
            return schedule.batches(order, size, fewest=min(fewest, size))

        if training.steps is None:
            return [batch for _ in range(training.epochs) for batch in epoch()]
        # A loader that does not shuffle goes on where the round before has stopped.
        first = epoch()
        start = (t - 1) * training.steps % len(first)
        later = chain.from_iterable(epoch() for _ in count())
        return [*islice(chain(first[start:], later), training.steps)]

    def begin_round(self) -> None:
        """Forget the last pass over a stream, so that a round depends on its seed alone."""
        self._stream = None
        self._unseen = 0

    def read(self, rows: Indices, draw: int | None = None) -> tuple[Batch, Tensor]:
        """Return a batch with new random changes, and its labels as the task takes them.

        With a `draw`, each sample's changes depend on that number and on no other sample.
        """
        scan = self.scan
        with scan.loader.errors():
            if draw is not None:
                whole = scan.fixed_batch([self._places[row] for row in rows], draw)
            else:
                if scan.renews_stream and self._unseen < len(rows):
                    self._stream = scan.loader.read_stream()
                    self._unseen = len(self._numbers)
                self._unseen -= len(rows)
                whole = scan.loader.batch(self._numbers[rows].tolist(), self._stream)
            return self._labelled(self._inputs.batch_of(whole, len(rows)))

    def _labelled(self, batch: Batch) -> tuple[Batch, Tensor]:
        """The labels are the batch's own, since a `collate_fn` may sort or mix them."""
        calling = self._inputs.calling
        label = batch.label
        if calling.is_tallied:
            return batch, torch.zeros(batch.size, 1, device=self._inputs.device)
        if self._target is not None:
            standardised = (label.reshape(-1).double() - self._target.centre) / self._target.scale
            return batch, standardised.float()
        if self._labels.dtype.kind == "f":
            return batch, label.reshape(-1, *self._labels.shape[1:]).float()
        if self._new_classes:
            label = self._renumbered(label)
            is_users_code = calling.has_step and not self._classes_differ_by_site
            if not is_users_code:
                whole = batches.with_parts(batch.whole, {str(calling.label): label})
                batch = replace(batch, label=label, whole=whole)
        if label.numel() == len(label):
            return batch, label.reshape(-1).long()
        is_one_hot = bool((label.amax(dim=1) == 1).all())
        return batch, label.argmax(dim=1) if is_one_hot else label.float()

    @cached_property
    def _new_classes(self) -> dict[Any, int]:
        """The federation's class for each of the loader's labels; empty if they are the same."""
        given = self.scan.arrays([str(self._inputs.calling.label)], self._places)
        keys = [label.item() if label.size == 1 else int(label.argmax()) for (label,) in given]
        classes = dict(zip(keys, self._labels.tolist(), strict=True))
        return classes if any(key != number for key, number in classes.items()) else {}

    @property
    def _classes_differ_by_site(self) -> bool:
        """Whether class numbers are changed. A step itself knows what names or -1 and 1 mean."""
        return all(not isinstance(key, str) and key >= 0 for key in self._new_classes)

    def _renumbered(self, label: Tensor | Sequence[str]) -> Tensor:
        classes = self._new_classes
        if not isinstance(label, Tensor):
            return torch.tensor([classes[name] for name in label], device=self._inputs.device)
        if not label.ndim or label.numel() == len(label):
            numbers = [classes.get(own, own) for own in label.reshape(-1).tolist()]
            return label.new_tensor(numbers).reshape(label.shape)
        columns = [classes.get(column, column) for column in range(label.shape[1])]
        return torch.zeros_like(label).index_add(1, torch.tensor(columns).to(label.device), label)
