"""The averages of a round, as products of a sparse matrix with all models."""

from __future__ import annotations

import itertools
import warnings
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor

from peer.aggregation.mean import average
from simulations.engine.job import Lent, Mixture
from simulations.engine.matrices.matrices import Matrices

_MIXED = 1 << 19
"""Values of a column block of all models: they stay in a core's cache while they are mixed."""


_Mix = Callable[[Mixture, Tensor, Tensor], Tensor]
"""Mixes own models [n, columns] with all as they arrive [sources, columns]."""


class Mixer(Matrices):
    """Averages all peers' models in some columns."""

    def mix(self, mixture: Mixture, start: int, stop: int, lent: Lent | None) -> None:
        """w_i^t of all peers in the columns `start` to `stop`: own models as they are, others' by
        wire."""
        if self._plan.training.statistics == "local":
            kept = slice(max(start, self._job.manifest.trainable), stop)
            self._models[:, kept] = self._trained[:, kept]
            stop = min(stop, self._job.manifest.trainable)
        sources = len(self._models) + (lent.models if lent else 0)
        before = lent.before if lent else 0
        mix = (
            self._mix_exactly
            if self._job.exact
            else self._mix_by_products(mixture, sources, before)
        )
        width = max(64, _MIXED // sources)
        for first in range(start, stop, width):
            block = slice(first, min(first + width, stop))
            w = self._trained[:, block]
            wire = self._wire(w)
            if lent is not None:
                there = slice(block.start - lent.start, block.stop - lent.start)
                # In the plan's order of peers: sums of floats depend on it.
                others_wire = self._lent(lent)[:, there]
                wire = torch.cat([others_wire[: lent.before], wire, others_wire[lent.before :]])
            mixed = mix(mixture, w, wire)
            if self._previous is not None:
                self._add_outer_step(mixed, block, mixture)
            self._models[:, block] = mixed

    def _add_outer_step(self, mixed: Tensor, block: slice, mixture: Mixture) -> None:
        """Add `peer.rounds.rules.outer_step` to the averages [n, columns] of a block."""
        assert self._previous is not None
        learned = slice(block.start, min(block.stop, self._job.manifest.trainable))
        restarted = [*mixture.restarted]
        if mixture.momentum and learned.start < learned.stop:
            step = self._models[:, learned] - self._previous[:, learned]
            step *= mixture.momentum
            step[restarted] = 0
            mixed[:, : learned.stop - learned.start] += step
        self._previous[:, block] = self._models[:, block]
        self._previous[restarted, block] = mixed[restarted]

    def _mix_by_products(self, mixture: Mixture, sources: int, before: int) -> _Mix:
        """Return what mixes [n, columns] by one sparse product."""
        n, weights = len(self._models), mixture.weights.astype(np.float32)
        starts, columns, values = (
            self._tensor(part) for part in (mixture.starts, mixture.columns, weights)
        )
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", message="Sparse CSR tensor support")  # "in beta"
            matrix = torch.sparse_csr_tensor(
                starts, columns, values, (n, sources), check_invariants=True
            )
        own = self._tensor(weights[mixture.own])[:, None]
        rounded = self._plan.network.precision != "float32"

        def mix(_: Mixture, w: Tensor, wire: Tensor) -> Tensor:
            mixed = matrix @ wire
            return mixed.addcmul_(own, w - wire[before : before + n]) if rounded else mixed

        return mix

    def _mix_exactly(self, mixture: Mixture, w: Tensor, wire: Tensor) -> Tensor:
        """Mix [n, columns] as a device does, bit by bit."""
        own, arrived = w.cpu().numpy(), wire.cpu().numpy()
        mixed = np.empty_like(own)
        for i, (start, stop) in enumerate(itertools.pairwise(mixture.starts.tolist())):
            mine = int(mixture.own[i])
            others = [place for place in range(start, stop) if place != mine]
            mixed[i] = average(
                own[i],
                [arrived[mixture.columns[place]] for place in others],
                [float(mixture.weights[place]) for place in (mine, *others)],
            )
        return self._tensor(mixed)
