"""Makes copies of a user's module, and runs them and the user's step on a few batches."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from peer.base.logs import warn_once
from peer.base.user_code import user_code_errors
from peer.compute.device import CPU, find_device
from peer.compute.dry_step import Seen, begin_step, dry_step, left_as_it_is
from peer.compute.factories import instantiate, load_factory, takes_no_shape
from peer.compute.frozen_base import base_of, has_narrow_base, in_float32, placed
from peer.compute.on_cpu import OnCpu
from peer.compute.seeding import seeded
from peer.data.dataset.calling import Calling
from peer.data.sources.own_module import batches
from peer.data.sources.own_module.labels import Reading
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.spec import Request
from peer.errors import UserError

_SIZES: Final = (3, 2)
"""Batches of two sizes tell the axis of the samples from one that happens to be as long."""
_RESHAPING: Final = ("View", "Squeeze", "Unsqueeze", "Reshape", "Select", "Slice", "Permute")
_MOST_REPEATS: Final = 16
"""[choice] How often a tried step gets its batch. It may make a whole pass before it trains."""


class Found(NamedTuple):
    """How a `module` takes the batches, and how their labels are read."""

    calling: Calling
    reading: Reading
    module: nn.Module


class _Repeating:
    """Gives one batch again and again, and has the length and the attributes of a `scan`'s loader.

    A step may change its Dataset, so it gets a shallow copy.
    """

    def __init__(self, batch: Any, scan: Scan) -> None:
        self._batch = batch
        self._loader = scan.loader.given
        self._count = -(-len(scan.numbers) // (scan.loader.batch_size or _SIZES[0]))
        self.batch_size = scan.loader.batch_size or _SIZES[0]
        self.dataset = scan.loader.dataset
        with suppress(Exception):
            self.dataset = copy.copy(self.dataset)

    def __iter__(self) -> Iterator[Any]:
        return repeat(self._batch, min(self._count, _MOST_REPEATS))

    def __len__(self) -> int:
        return self._count

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._loader, name)


class TrialRuns:
    """Runs the request's code on the samples of some `scans`, always on the CPU.

    Attributes:
        step: the user's, if there is one.
        is_fixed: whether the factory ignores the shape of the inputs and the number of outputs.
        has_narrow_base: whether the last module had a large frozen base of 16 bits.
        sizes: the numbers of samples of the `examples`.
        examples: some batches of the first loader.
    """

    def __init__(self, scans: Sequence[Scan], request: Request) -> None:
        self._scans = scans
        self._request = request
        self.step = request.sources.load_step()
        self._factory = load_factory(request.sources.model)
        self._on_cpu = nullcontext if find_device(request.device) == CPU else OnCpu
        self.is_fixed = takes_no_shape(request.sources.model)
        self.has_narrow_base = False
        self._seen: Seen | None = None
        self.sizes = (1,) if scans[0].is_apart else _SIZES
        places = [np.arange(size) % len(scans[0].numbers) for size in self.sizes]
        self.examples = [scans[0].fixed_batch(own.tolist()) for own in places]

    def made(self, calling: Calling, seed: int) -> nn.Module:
        """Return a new module for these inputs, in evaluation mode. Raises UserError."""
        shape = batches.factory_shape(calling.inputs)
        module = instantiate(self._factory, shape, calling.outputs or 1, seed)
        self.has_narrow_base = has_narrow_base(module)
        kept = base_of(module) if calling.keeps_base else {}
        changing = (own for name, own in module.named_parameters() if name not in kept)
        if any(own.dtype in (torch.float64, torch.half, torch.bfloat16) for own in changing):
            what = "trained weights" if kept else "weights"
            warn_once(f"the model's {what} become float32, in which all peers keep them")
        for weights in module.parameters():
            if not weights.is_leaf:  # as in a copy of a scripted module; no optimiser takes these
                weights.detach_().requires_grad_()
        with user_code_errors("the model cannot be moved to its device"):
            module = in_float32(module, keeps_base=calling.keeps_base)
        return placed(module, CPU).eval()

    def begin_anew(self) -> None:
        """Forget what the step has done with an earlier module."""
        self._seen = None

    def output(self, module: nn.Module, calling: Calling, batch: Any, *, labelled: bool) -> Any:
        """Return what `forward` gives for a batch. Raises whatever it raises."""
        parts = batches.parts_of(self._copied(batch))
        keyword = batches.label_keyword(module, calling) if labelled else None
        label = {keyword: parts[calling.label]} if keyword and calling.label else {}
        with self._on_cpu():
            return batches.call(module, batches.inputs_of(parts, calling), calling.passing, **label)

    def classes_for(self, found: Found) -> Callable[[int], int] | None:
        """Return what tells how many classes a module has if its factory is asked for so many,
        which it may ignore. None without classes. It raises UserError, and keeps no module."""
        classes = found.reading.classes
        return partial(self._classes_for, found.calling, classes) if classes else None

    def _classes_for(self, calling: Calling, classes: int, count: int) -> int:
        if self.is_fixed or count == calling.outputs:
            return classes
        calling = replace(calling, outputs=count)
        module = self.made(calling, self._request.seed)
        with seeded(0), torch.no_grad(), user_code_errors(f"the model of {count} classes failed"):
            output = self.output(module, calling, self.examples[0], labelled=False)
        logits: Tensor = batches.logits_of(output, calling.output)
        return max(2, logits.numel() // self.sizes[0])

    def _copied(self, batch: Any) -> Any:
        """The module may change its inputs in place."""
        other = batches.mapped(lambda own: own.clone() if isinstance(own, Tensor) else own, batch)
        return batches.moved(other, CPU)

    def watched(self, calling: Calling) -> Seen:
        """Return what the step does with the first batch, as far as it gets."""
        if self._seen is None or not self.is_fixed:
            self._seen = Seen()
            module = self.made(calling, self._request.seed)
            with suppress(Exception), self._on_cpu():
                dry_step(module, self.step, self._copied(self.examples[0]), self._seen)
        return self._seen

    @contextmanager
    def begun(
        self,
        found: Found,
        batch: Any,
        *,
        trains: bool,
        on_use: Callable[[Tensor], None] | None = None,
        seed: int = 0,
        undoes_changes: bool = False,
    ) -> Iterator[Seen]:
        """Yield what the step does with a batch, as far as it gets; see `begin_step`. During the
        block, the module has what the step has set on it. If it `undoes_changes`, the module gets
        the batch's first input, whatever the step has made of that."""
        calling = found.calling
        first_input = None
        if undoes_changes:
            inputs = batches.inputs_of(batches.parts_of(self._copied(batch)), calling)
            first_input = batches.tensors_in(inputs)[0]
        batch = self._copied(batch)
        if calling.conversions and calling.converts_for_step:
            batch = batches.with_parts(batch, batches.inputs_of(batches.parts_of(batch), calling))
        loader = _Repeating(batch, self._scans[0])
        seen = Seen()
        with left_as_it_is(found.module):
            with suppress(Exception), self._on_cpu():
                begin_step(
                    found.module,
                    self.step,
                    loader,
                    seen,
                    trains=trains,
                    on_use=on_use,
                    seed=seed,
                    first_input=first_input,
                )
            yield seen

    def check_finite(self, found: Found, scan: Scan) -> None:
        """Raise UserError for a NaN or an infinity in the inputs, unless the module removes it."""
        for field in found.calling.inputs if found.calling.label is not None else ():
            if (place := scan.columns[field.name].not_finite) is None:
                continue
            batch = scan.fixed_batch([place, place])
            with seeded(0), user_code_errors("the model failed in evaluation"):
                output = self.output(found.module, found.calling, batch, labelled=False)
            if not batches.logits_of(output, found.calling.output).isfinite().all():
                raise UserError(f"{scan.loader.name}: sample {place} (from 0) is not finite")

    def check_other_loaders(self, found: Found) -> None:
        """Raise UserError unless the module takes the first batch of every other loader, too."""
        for scan in self._scans[1:]:
            batch = scan.fixed_batch([0, 0])
            failure = f"{scan.loader.name}: the model cannot take these samples"
            hint = "all training and test data need samples of one form and type"
            with seeded(0), torch.no_grad(), user_code_errors(failure, hint):
                self.output(found.module, found.calling, batch, labelled=False)


def last_operation(outputs: Tensor, skipped: tuple[str, ...] = ()) -> str:
    """Return autograd's name of what has computed the outputs, apart from changes of shape and from
    the `skipped` operations on one tensor."""
    node: Any = outputs.grad_fn
    while type(node).__name__.startswith(_RESHAPING + skipped):
        first, *others = (earlier for earlier, _ in node.next_functions if earlier is not None)
        if others:
            break
        node = first
    return type(node).__name__
