"""Trees with a value in each leaf for each group.

All groups share a tree's cuts, so a round sends no histogram for each group. A tree's cuts serve
one group, or also all groups whose linear models go with that group's or against
it. A leaf's values are shrunk along the same correlations, so what groups share is learned from the
rows of all.
"""

from __future__ import annotations

import numpy as np

from peer.masking.requests import Numbers, Sum
from peer.tables.common.rows import Rows
from peer.tables.common.trees import (
    CUT_ROWS,
    DEPTH,
    LEAVES,
    NEVER,
    UNIT,
    Census,
    Grower,
    RoundTotals,
)

_RATE = 0.7
_LEAF_ROWS = 4.0
_SHARE_OF_CUTS = 0.5
_FOLLOWING_SHARE_OF_CUTS = 0.8
_FEWEST_CUTS = 6
"""[choice] These trees take longer steps than the common ones and try fewer cuts, to save bytes.
Those that follow the common trees need few rounds, and can afford more cuts."""
_PATIENCE = 6
_LEAST_PROGRESS = 0.006
"""[choice] The fit ends when so many rounds have lowered the held-out error by a smaller share."""
_RELATED = 0.4
"""[choice] From this size of their correlation on, groups choose cuts together."""
_TRUST = 0.8
"""[choice] The share of the linear models' correlation that is expected of the leaves."""


class GroupGrower(Grower):
    """A `Grower` for rows that each have a `group` [m]. The groups' linear models have these
    `correlations` [groups, groups]. Leaf j of group k has the number k `LEAVES` + j.

    The trees `follow` the common ones or replace them, and end once they have summed `most_words`.
    """

    _LEAST_TO_SPLIT = 16

    def __init__(
        self,
        rows: Rows,
        outputs: Numbers,
        census: Census,
        group: Numbers,
        correlations: Numbers,
        *,
        follow: bool,
        most_words: int,
    ) -> None:
        super().__init__(rows, outputs, census, favours=True)
        self._share_of_cuts = _FOLLOWING_SHARE_OF_CUTS if follow else _SHARE_OF_CUTS
        self._most_words = most_words
        self._group = group
        self._groups = len(correlations)
        self._leaf_count = self._groups * LEAVES
        alone = np.eye(self._groups)
        together = np.sign(correlations) * (np.abs(correlations) > _RELATED)
        # The signs with which the groups' gradients enter a histogram. Trees take them in turn.
        self._contrasts = np.vstack([together, alone]).astype(np.float32)
        precision = np.linalg.inv(_TRUST * correlations + (1 - _TRUST) * alone)
        self._penalty = _LEAF_ROWS * rows.curvature * precision
        # To save bytes, a histogram's count shares its 32 bits with the first gradient.
        most_rows = min(census.rows, CUT_ROWS + CUT_ROWS // 3)
        self._count_bits = (most_rows + 100).bit_length()
        self._coarsening = np.float32(min(1, 2.0 ** (31 - 2 * self._count_bits) / UNIT))

    def local_histograms(self, t: int) -> Sum:
        """Return the sums of round t, without those of leaves that no row can reach."""
        histograms, large = super().local_histograms(t)
        if t >= DEPTH:
            large = large[np.append(self._is_reachable(), True)]  # the error comes last
        by_node = histograms.reshape(-1, self._rows.q + 1, self._tried.feature.shape[-1])
        by_node[:, 0] = (by_node[:, 0] << self._count_bits) + by_node[:, -1]
        return Sum(by_node[:, :-1].ravel(), large)

    def round_totals(self, answer: Sum) -> RoundTotals:
        """Return the parts of a sum of `local_histograms`, as if nothing had been left out."""
        packed, reached, error = super().round_totals(answer)
        # A gradient that is too large wraps around under masks, and must do so without them, too.
        by_node = packed.astype(np.int32).reshape(-1, self._rows.q, self._tried.feature.shape[-1])
        counts = by_node[:, :1] & (2**self._count_bits - 1)
        by_node[:, 0] >>= self._count_bits
        leaves = reached
        if len(reached):
            is_reachable = self._is_reachable()
            leaves = np.zeros(len(is_reachable), np.int64)
            leaves[is_reachable] = reached
        return RoundTotals(np.concatenate([by_node, counts], axis=1).ravel(), leaves, error)

    def _is_reachable(self) -> Numbers:
        """Return for each sum of the deepest trees' leaves whether a row can enter it."""
        is_split = self._threshold[:, :, DEPTH] < NEVER
        is_reached = np.ones((*is_split.shape[:2], 2 * LEAVES), bool)
        for node in range(1, LEAVES):
            is_reached[:, :, 2 * node] = is_reached[:, :, node]
            is_reached[:, :, 2 * node + 1] = is_reached[:, :, node] & is_split[:, :, node]
        return np.tile(is_reached[:, :, LEAVES:], 2 * self._rows.q * self._groups).ravel()

    def _should_stop(self, errors: list[int]) -> bool:
        if self._finished and self._rows.words >= self._most_words:
            return True
        earlier = min(errors[:-_PATIENCE], default=np.inf)
        return min(errors[-_PATIENCE:]) >= (1 - _LEAST_PROGRESS) * earlier

    def _cuts_a_level(self, inputs: int) -> int:
        usual = super()._cuts_a_level(inputs)
        return max(int(self._share_of_cuts * usual), min(usual, _FEWEST_CUTS))

    def _split_parts(self, parts: Numbers, chosen: Numbers, turn: int) -> Numbers:
        sign = self._contrasts[turn % len(self._contrasts), self._group[chosen]]
        signed = np.rint(parts * (self._coarsening * sign[:, None]))
        signed[:, -1] = np.abs(sign)
        return np.asarray(signed)

    def _leaf_of_rows(self, fold: int, tree: int) -> Numbers:
        return np.asarray(super()._leaf_of_rows(fold, tree) + LEAVES * self._group)

    def _leaf_steps(self, sum_gradients: Numbers, sum_hessians: Numbers, trees: int) -> Numbers:
        by_group = (-1, self._groups, LEAVES)
        gradients = sum_gradients.reshape(by_group).swapaxes(1, 2)[..., None]
        hessians = sum_hessians.reshape(by_group).swapaxes(1, 2)[..., None] * np.eye(self._groups)
        newton = np.linalg.solve(hessians + self._penalty, gradients).clip(-8, 8)
        return np.asarray(_RATE / trees * newton.swapaxes(1, 2).reshape(sum_gradients.shape))
