"""NSMC, neighbour selection by Monte Carlo: stage 1 of PANM (section IV-B, equation 7).

In round t, peer i meets l random peers C. Its neighbours N_i^t are the k most similar of C united
with L, where L = N_i^{t-1} is empty in the first round. A good neighbour thus stays until a better
one is met, and the share of true neighbours rises from round to round (theorem 1). With L always
empty, this is the search of PENS, whose share stays constant.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import numpy as np

from peer.matching.base import MatcherSettings
from peer.matching.indices import Without, among
from peer.matching.selection import draw, most_similar


def candidates(
    known: Sequence[int],
    last: Collection[int],
    l: int,  # noqa: E741 - the paper's symbol
    rng: np.random.Generator,
) -> list[int]:
    """Return C united with L, sorted. L is those of the `last` neighbours that are `known`."""
    remembered = among(last, known)
    # [choice] C is drawn from outside L, so that every round meets l others.
    fresh = draw(Without(known, remembered), l, rng)
    return sorted(fresh + remembered)


def neighbours(similarities: Mapping[int, float], k: int) -> list[int]:
    """Return N_i^t, sorted: the k candidates j of the largest s_ij."""
    return most_similar(similarities, k)


def searches_needed(settings: MatcherSettings) -> int:
    """Return in how many rounds a peer must have searched before it trusts its neighbours.

    [choice] A peer that joins late, or heard from nobody in stage 1, searches on until it had the
    chance to meet about everybody once: (n - 1) / l rounds, rounded up, and at most T1.
    """
    return min(settings.t1, -(-(settings.n - 1) // settings.l))
