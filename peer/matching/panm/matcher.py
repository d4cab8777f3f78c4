"""`panm-loss` and `panm-grad`: personalised adaptive neighbour matching (PANM, Algorithm 1).

Stage 1 is NSMC (neighbour selection by Monte Carlo with memory), stage 2 NAEM (neighbour
augmentation by expectation maximisation). The two methods differ only in what similarity is.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar

import numpy as np

from peer.matching.base import Evidence
from peer.matching.indices import Without, among
from peer.matching.panm.naem import fit_two_gaussians
from peer.matching.panm.two_stage import TwoStages
from peer.matching.registry import method
from peer.matching.selection import draw

DIGITS = 4
"""Digits of the similarities that notes tell of."""


class Panm(TwoStages):
    """NSMC, then every tau rounds NAEM.

    A peer that has died stays in the bag: it may come back, and similarity alone puts it out.
    """

    def _search(self, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """Return C united with N_i^{t-1} (NSMC)."""
        memory = among(self._neighbours, known)
        # [choice] C is drawn from outside N_i^{t-1}, so that every round meets l others.
        return [*draw(Without(known, memory), self._settings.l, rng), *memory]

    def _first_bag(self) -> frozenset[int]:
        """Return N_i^{T1}."""
        return frozenset(self._neighbours)

    def _probe(
        self, t: int, bag: frozenset[int], known: Sequence[int], rng: np.random.Generator
    ) -> list[int]:
        """Return C, l from outside the bag, and S, l from the bag, when tau divides t (NAEM)."""
        if t % self._settings.tau:
            return []
        outside = draw(Without(known, bag), self._settings.l, rng)
        return outside + draw(among(bag, known), self._settings.l, rng)

    def _update_bag(self, bag: frozenset[int], similarities: Mapping[int, float]) -> frozenset[int]:
        """Return (B without S) united with H, for the members of C and S that were heard from.

        When nothing separates S from C, H is S: the bag stays as it is, and the notes say so.

        [choice] Without a member in S nothing tells which candidates are of the own cluster: the
        most similar of strangers would join, and two clusters merge for good. So a peer whose whole
        bag is away waits for it, for as many NAEM rounds as a newcomer searches; then it takes the
        most similar, as those of the bag may never return.
        """
        heard = sorted(similarities)
        self._searches = self._searches + 1 if bag.isdisjoint(heard) else 0
        if 0 < self._searches < self._needed:
            self._notes = {"naem": "kept", "joined": [], "left": []}
            return bag
        found = fit_two_gaussians(
            [similarities[j] for j in heard],
            [j in bag for j in heard],
            guarded=self._settings.guards_naem,
        )
        own = frozenset(j for j, same in zip(heard, found.same, strict=True) if same)
        updated = (bag - frozenset(heard)) | own
        self._notes = {
            "naem": "updated" if found.separated else "kept",
            "joined": sorted(updated - bag),
            "left": sorted(bag - updated),
            "similarities": {str(j): round(similarities[j], DIGITS) for j in heard},
            "gaussians": [
                [round(value, DIGITS) for value in gaussian]
                for gaussian in zip(found.means, found.sigmas, found.weights, strict=True)
            ],
        }
        return updated


@method("panm-loss")
class PanmLoss(Panm):
    """s_ij = 1 / F_i(w_j)."""

    evidence: ClassVar[Evidence] = Evidence.LOSS


@method("panm-grad")
class PanmGrad(Panm):
    """s_ij = alpha cos(g_i, g_j) + (1 - alpha) cos(h_i, h_j)."""

    evidence: ClassVar[Evidence] = Evidence.GRADIENT
