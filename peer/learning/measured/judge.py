"""Measures networks on a module that is put together as an export is.

So a score is always that of the model which the user would get, and `evaluate` never touches the
module that is being trained.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np
from scipy.special import stdtrit
from torch import nn

from peer.compute.seeding import generators_left, seeded
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.learning.blend.networks import Network
from peer.learning.learner import ATTRIBUTES, Manifest
from peer.learning.measured.measure import Measure, Result
from peer.learning.measured.parts import jackknives
from peer.learning.modules.weights import Weights
from peer.learning.training.own_step.attributes import Attributes
from peer.metrics.difference import LEAST_UNITS


class Spread(NamedTuple):
    """The standard `error` of a figure that is made of so many independent `units`."""

    error: float
    units: int

    @property
    def margin(self) -> float:
        """Half the width of Student's 95 % interval."""
        return float(stdtrit(self.units - 1, 0.975)) * self.error


class Lead(NamedTuple):
    """How far one network's merit is above another's. `spread` is None where `evaluate` gives no
    values of single samples, and its loader cannot be divided."""

    ours: Result
    theirs: Result
    spread: Spread | None

    @property
    def size(self) -> float:
        """The difference of the merits; NaN unless both are finite."""
        return self.ours.merit - self.theirs.merit


class Judge:
    """Applies a `measure` to networks of a `manifest`. `make` returns the factory's module."""

    def __init__(self, make: Callable[[], nn.Module], manifest: Manifest, measure: Measure) -> None:
        self.measure = measure
        self._module = make()
        self._weights = Weights(self._module, manifest, make)
        self._attributes = Attributes(self._module)

    def result(self, network: Network, loader: Any) -> Result:
        """Return what `evaluate` makes of a network on a loader. Raises UserError."""
        return self.measure.of(self.module_of(network), loader)

    def module_of(self, network: Network) -> nn.Module:
        """Return the one module that is measured, as a network."""
        self._weights.load(network.vector, network.local)
        self._attributes.load(network.local.get(ATTRIBUTES))
        return self._module.eval()

    def rest(self) -> None:
        """Give back the memory of a large module's weights, until it measures the next network."""
        self._weights.rest()

    def lead(self, ours: Network, theirs: Network, loader: Any) -> Lead:
        """Compare two networks on the same samples. Raises UserError."""
        results = [self.result(network, loader) for network in (ours, theirs)]
        return Lead(results[0], results[1], self.spread([ours, theirs], results, loader))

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
