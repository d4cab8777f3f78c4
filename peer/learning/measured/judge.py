"""Measures networks on a module that is put together as an export is.

So a score is always that of the model which the user would get, and `evaluate` never touches the
module that is being trained.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn

from peer.compute.device import CPU
from peer.compute.frozen_base import placed
from peer.compute.seeding import generators_left, seeded
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.learning.ending.lead import Lead, Spread
from peer.learning.ending.network import Network
from peer.learning.ending.recent import RecentAnswers
from peer.learning.learner import ATTRIBUTES, LocalState, Manifest
from peer.learning.measured.measure import Measure, Result
from peer.learning.measured.parts import jackknives
from peer.learning.modules.reads import noting_reads
from peer.learning.modules.weights import Weights
from peer.learning.opaque.answers import Call, noting_calls, record_of
from peer.learning.training.own_step.attributes import Attributes
from peer.metrics.difference import LEAST_UNITS


class Watched(NamedTuple):
    """See `Judge.watched_result`."""

    result: Result
    read: set[str]
    answers: LocalState


class Judge:
    """Applies a `measure` to networks of a `manifest` on a `device`. `make` returns the factory's
    module."""

    def __init__(
        self,
        make: Callable[[], nn.Module],
        manifest: Manifest,
        measure: Measure,
        device: torch.device = CPU,
    ) -> None:
        self.measure = measure
        self._make = make
        self._manifest = manifest
        self._device = device
        self._lasting_loaders: Sequence[Any] = ()
        self._recent = RecentAnswers(_bytes_of)
        self._renew()

    def remember_results_on(self, *loaders: Any) -> None:
        """Measure no network twice on one of these loaders, until `forget_results`."""
        self._lasting_loaders = loaders

    def forget_results(self) -> None:
        """Measure all networks anew."""
        self._recent.forget()

    def _renew(self) -> None:
        self._module = placed(self._make(), self._device)
        self._weights = Weights(self._module, self._manifest, self._make)
        self._attributes = Attributes(self._module)
        self._anatomy = self._present_anatomy()

    def _present_anatomy(self) -> list[object]:
        """Return what differs once layers or weights were replaced, or frozen ones written to."""
        frozen = {entry.name for entry in self._manifest.frozen}
        anatomy: list[object] = [*self._module.modules()]
        for name, weights in self._module.named_parameters():
            is_counted = name in frozen and not weights.is_inference()
            writes = weights._version if is_counted else None
            anatomy.append((name, weights.data_ptr(), weights.is_inference(), writes))
        return anatomy

    def result(self, network: Network, loader: Any) -> Result:
        """Return what `evaluate` makes of a network on a loader. Raises UserError."""

        def measured() -> Result:
            return self.measure.of(self.module_of(network), loader)

        is_lasting = any(loader is lasting for lasting in self._lasting_loaders)
        return self._recent.of(network, loader, measured) if is_lasting else measured()

    def watched_result(
        self, network: Network, loader: Any, names: Collection[str], *, notes_calls: bool
    ) -> Watched:
        """Return the `result`, and which of the module's attributes and buffers of some `names`
        `evaluate` has read for it. If it `notes_calls`, there is the `record_of` these, too."""
        module = self.module_of(network)
        watching = noting_calls(module) if notes_calls else nullcontext(list[Call]())
        with noting_reads(module, names) as read, watching as calls:
            result = self.measure.of(module, loader)
        return Watched(result, read, record_of(calls, self._make))

    def module_of(self, network: Network) -> nn.Module:
        """Return the one module that is measured, as a network.

        `evaluate` may change its module, as by fusing layers. The next network then gets a new one.
        """
        if self._present_anatomy() != self._anatomy:
            self._renew()
        self._weights.load(network.vector)
        self._weights.restore(network.local)
        self._attributes.load(network.local.get(ATTRIBUTES))
        self._anatomy = self._present_anatomy()
        return self._module.eval()

    def rest(self) -> None:
        """Give back the memory of a large module's weights, until it measures the next network."""
        if self._present_anatomy() == self._anatomy:
            self._weights.rest()

    def lead(self, ours: Network, theirs: Network, loader: Any) -> Lead:
        """Compare two networks on the same samples. Raises UserError."""
        results = [self.result(network, loader) for network in (ours, theirs)]
        return Lead(
            results[0].merit, results[1].merit, self.spread([ours, theirs], results, loader)
        )

    def spread(
        self, networks: Sequence[Network], results: Sequence[Result], loader: Any
    ) -> Spread | None:
        """Return the spread of one network's merit, or of the difference between two, whose
        `results` on a loader are known. None if nothing shows it."""
        if not all(math.isfinite(result.merit) for result in results):
            return None
        of_samples = [own.of_samples for own in results if own.of_samples is not None]
        if len(of_samples) == len(results) and len({*map(len, of_samples)}) == 1:
            values = _first_minus_second(np.array(of_samples))
            if len(values) >= LEAST_UNITS:
                return _jackknife((values.sum() - values) / (len(values) - 1))
        whole = np.array([result.merit for result in results])
        with seeded(0), generators_left(loader):
            ways = [*jackknives(loader)]
        for loaders in ways:
            try:
                merits = [[self.result(own, part).merit for part in loaders] for own in networks]
            except UserError:  # it needs the whole loader
                continue
            parts = np.array(merits)
            if np.isfinite(parts).all() and (parts != whole[:, None]).any():
                return _jackknife(_first_minus_second(parts) * _stretch(whole, parts))
        return None


def _bytes_of(result: Result) -> int:
    return 0 if result.of_samples is None else result.of_samples.nbytes


def _first_minus_second(rows: Array) -> Array:
    return np.asarray(rows[0] - rows[1] if len(rows) == 2 else rows[0])


def _stretch(whole: Array, parts: Array) -> float:
    """Return the factor that makes the merits [networks, groups] of parts like the `whole` ones.

    Many a function divides by the length of its loader's Dataset, which a part leaves as it is.
    """
    groups = parts.shape[1]
    size = float(np.abs(parts).mean())
    return float(np.clip(np.abs(whole).mean() / size, 1, groups / (groups - 1))) if size else 1.0


def _jackknife(without: Array) -> Spread:
    """Return the spread of a figure, of its values [groups] without each group (P. S. Kott, 2001).

    [choice] A few samples may decide a measure, so the group that moves it most counts twice.
    """
    groups = len(without)
    squares = np.square(without - without.mean())
    return Spread(math.sqrt((groups - 1) / groups * (squares.sum() + squares.max())), groups)
