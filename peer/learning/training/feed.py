"""The batches of a learner's round: which samples, in which order, and who puts them together."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, pairwise
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import Subset, TensorDataset

from peer.base.logs import warn_once
from peer.data.dataset.partition import PeerData
from peer.data.sources.own_module.passes import has_own_iter
from peer.learning.modules.calling import Given, InParts, unpacked
from peer.learning.training.loader_inputs import LoaderInputs, TrainingBatches
from peer.learning.training.schedule import Indices, batches, epoch_orders, trained_rows
from peer.learning.training.step_loaders import Changed, Counted, PlannedLoader, Repeated, skipping
from peer.learning.training.streamed import Inputs, Streamed, on_device
from peer.plan import Plan

STEPS = 1 << 24
"""More than the steps of any round."""


class Feed:
    """The training samples `train` of peer `index`, which has the `data`. These may end with the
    samples of a validation loader, which `train` lacks.

    A batch has at least `fewest` samples, and a module that is `in_parts` says how many a forward
    pass takes.
    """

    def __init__(
        self,
        train: tuple[Inputs, Tensor],
        data: PeerData,
        index: int,
        *,
        fewest: int,
        in_parts: InParts | None,
    ) -> None:
        self._x, self._y = train
        self._with_validation = train
        self._index = index
        self._ties = data.ties
        self._fields = data.fields
        self._has_batch_loss = data.calling is not None and data.calling.label_kind == "loss"
        self._fewest = fewest
        self._in_parts = in_parts
        self._changed: Changed | None = None
        self.loader: TrainingBatches | None = None
        if isinstance(self._x, LoaderInputs):
            self.loader = TrainingBatches(self._x, data.train_y[: len(self._y)], data.target)
            device = self._y.device
            self._with_validation = (
                on_device(data.train_x, device, self._x.calling),
                torch.from_numpy(data.train_y).to(device),
            )

    def holding_out(self) -> Feed:
        """Return a feed that draws validation samples from the training samples."""
        other = copy.copy(self)
        other._ties = self._ties._replace(validation=None)
        return other

    def rows(self, plan: Plan, t: int) -> Iterator[Indices]:
        """Yield the samples of each batch of panmesh's own step in round t."""
        if self.loader is not None:
            self.loader.begin_round()
            if self.loader.scan.loader.has_sampler:
                yield from self._sampled(plan, t, plan.training.batch)
                return
        for order in epoch_orders(plan, self._index, t, len(self._y), self._ties):
            yield from batches(order, plan.training.batch, fewest=self._fewest)

    def _sampled(self, plan: Plan, t: int, size: int) -> list[Indices]:
        assert self.loader is not None
        rows = trained_rows(plan, self._index, t, len(self._y), self._ties)
        return self.loader.sampled(rows, plan.training, t, size=size, fewest=self._fewest)

    def at_once(self, *, is_private: bool) -> int | None:
        """Return the most samples of a forward pass.

        Under privacy, nothing of a sample may depend on another, not even its padding.
        """
        if self.loader is None:
            return None if self._in_parts is None else self._in_parts.at_once
        scan = self.loader.scan
        may_mix = scan.loader.collate_fn is not None or "attention_mask" in scan.columns
        may_mix = may_mix or self._has_batch_loss
        return 1 if scan.is_apart or (is_private and may_mix) else None

    def parts(self, rows: Indices, draw: int, *, is_private: bool) -> list[tuple[Given, Tensor]]:
        """Return the inputs and labels of a batch, in parts that one forward pass takes. `draw`
        numbers the batch among all of a peer."""
        size = self.at_once(is_private=is_private) or max(1, len(rows))
        if self._in_parts is not None and self._in_parts.has_sizes:
            x, y = self._tensors(rows, draw)
            return [(x[places], y[places]) for places in self._in_parts.parts_of(x)]
        parts = [rows[start : start + size] for start in range(0, len(rows), size)]
        if self.loader is not None:
            return [self.loader.read(part, draw if is_private else None) for part in parts]
        return [self._tensors(part, draw) for part in parts]

    def _tensors(self, rows: Indices, draw: int) -> tuple[Tensor, Tensor]:
        x = self._x
        assert not isinstance(x, LoaderInputs)
        chosen = torch.from_numpy(rows).to(self._y.device)
        inputs = x.read(chosen, draw) if isinstance(x, Streamed) else _rows(x, chosen)
        return inputs, _rows(self._y, chosen)

    def scored(self, rows: Indices) -> tuple[Inputs, Tensor]:
        """Return the inputs and labels of some training or validation samples, in any order."""
        if self.loader is not None and self.loader.scan.loader.has_own_batches:
            rows = np.sort(rows)  # so that no batch is computed twice
        x, y = self._with_validation
        chosen = torch.from_numpy(rows).to(y.device)
        return x[chosen] if isinstance(x, Tensor) else x.subset(chosen), y[chosen]

    def for_step(self, plan: Plan, t: int) -> Any:
        """Return what a user's step gets in round t: wherever that can be, the user's loader."""
        if self.loader is None or not self.loader.scan.loader.is_loader:
            return self._planned(plan, t)
        loader = self._one_pass(self.loader, plan, t)
        if (steps := plan.training.steps) is not None:
            _tell_of_wrapper(f"training.steps asks for {steps} batches a round")
            # A loader that does not shuffle goes on where the round before has stopped.
            start = 0 if self.loader.scan.loader.shuffles else (t - 1) * steps % _length(loader)
            return Counted(loader, start, steps)
        if (passes := plan.training.epochs) > 1:
            _tell_of_wrapper(f"training.epochs asks for {passes} passes a round, and not for 1")
            return Repeated(loader, passes)
        return loader

    def _one_pass(self, source: TrainingBatches, plan: Plan, t: int) -> Any:
        """Return the user's loader, or one like it without the samples that round t leaves out."""
        own = source.scan.loader
        loader = own.given
        trained = trained_rows(plan, self._index, t, len(self._y), self._ties)
        if not source.are_all(trained):
            _tell_of_skipping(source, trained)
            if not own.has_order or has_own_iter(loader):
                training = plan.training.model_copy(update={"steps": None, "epochs": 1})
                return self._planned(plan.model_copy(update={"training": training}), t)
            # Rounds keep their length when the validation samples come to be trained on.
            last = t if plan.rolls else plan.validated_until + 1
            count = len(trained_rows(plan, self._index, last, len(self._y), self._ties))
            share = count / len(own.numbers)
            loader = skipping(loader, source.numbers(trained), share=share, fewest=self._fewest)
        if source.change_for_step is None:
            return loader
        _tell_of_wrapper("its batches must be changed: " + source.change_for_step)
        if loader is not own.given:
            return Changed(loader, source.changed)
        # A Trainer of Lightning would take another object for another loader, and draw anew.
        if self._changed is None:
            self._changed = Changed(loader, source.changed)
        return self._changed

    def _planned(self, plan: Plan, t: int) -> PlannedLoader:
        """Return a loader of round t, for samples that no loader of the user's can give."""
        loader = self.loader
        trained = trained_rows(plan, self._index, t, len(self._y), self._ties)
        size = self._step_batch(plan)
        draws = count(t * STEPS)

        # A schedule counts on rounds of one length, also while a blend holds samples out.
        is_validated = t <= plan.validated_until and self._ties.validation is None
        length = is_validated and len(self._order_for_step(plan, plan.validated_until + 1, size))

        def order() -> list[Indices]:
            found = self._order_for_step(plan, t, size)
            while len(found) < length:
                found += self._order_for_step(plan, t, size)
            return found[: length or None]

        def draw() -> Iterator[Any]:
            for rows in first.pop() if first else order():
                if loader is None:
                    yield self._plain_batch(rows, next(draws))
                else:
                    yield loader.read(rows)[0].whole

        first = [order()]
        dataset: Any = trained
        if loader is not None:
            loader.begin_round()
            dataset = Subset(loader.scan.loader.samples, loader.numbers(trained))
        elif isinstance(self._x, Tensor):
            dataset = Subset(TensorDataset(self._x, self._y), trained.tolist())
        return PlannedLoader(dataset, size, draw, len(first[0]))

    def _order_for_step(self, plan: Plan, t: int, size: int) -> list[Indices]:
        if self.loader is not None and self.loader.scan.loader.has_own_batches:
            rows = trained_rows(plan, self._index, t, len(self._y), self._ties)
            return self.loader.in_own_batches(rows)
        if self.loader is not None and self.loader.scan.loader.has_batch_sampler:
            return self._sampled(plan, t, size)
        orders = epoch_orders(plan, self._index, t, len(self._y), self._ties)
        shuffled = map(np.random.permutation, orders)  # a step may take several epochs
        fewest = min(size, self._fewest)
        return [rows for order in shuffled for rows in batches(order, size, fewest=fewest)]

    def _step_batch(self, plan: Plan) -> int:
        if self.loader is None:
            return plan.training.batch
        scan = self.loader.scan
        return 1 if scan.is_apart else scan.loader.batch_size or plan.training.batch

    def _plain_batch(self, rows: Indices, draw: int) -> list[Any]:
        """Return [inputs, labels] of data that have no loader. Numbers come as a column [m, 1]."""
        x, y = self._tensors(rows, draw)
        inputs = unpacked(x, self._fields).values() if self._fields else [x]
        return [*inputs, y[:, None] if y.is_floating_point() and y.ndim == 1 else y]


def _length(loader: Any) -> int:
    """Return the number of a loader's batches; 1 if it does not tell."""
    with suppress(TypeError):
        return len(loader) or 1
    return 1


def _tell_of_wrapper(reason: str) -> None:
    warn_once(f"the training step gets its loader in a wrapper, since {reason}")


def _tell_of_skipping(source: TrainingBatches, trained: Indices) -> None:
    loader = source.scan.loader
    has_gaps = loader.has_order and loader.batch_size is None
    if loader.has_own_batches:
        batches = {*map(loader.batch_of, source.numbers(trained))}
        has_gaps = sum(len(loader.numbers_in(batch)) for batch in batches) > len(trained)
    what = "batches with gaps" if has_gaps else "a copy of its loader"
    warn_once(
        f"the training step gets {what}, since samples are held out or dealt to others; it gets "
        "the loader itself where each site has a validation loader and a test loader"
    )


def _rows(values: Tensor, rows: Tensor) -> Tensor:
    """Return values[rows]. index_select is faster, but would change other memory layouts."""
    is_plain = values.is_contiguous() and (values.ndim <= 2 or _has_plain_strides(values))
    return values.index_select(0, rows) if is_plain else values[rows]


def _has_plain_strides(values: Tensor) -> bool:
    """Torch calls images of one channel contiguous even if that channel is stored last."""
    strides = values.stride()
    return all(outer >= inner for outer, inner in pairwise(strides))
