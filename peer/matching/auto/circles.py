"""Whom a peer averages with: the others of its circle, which is drawn anew in every round.

All members of a circle take the same mean. If nobody is left over, the mean of the whole fleet thus
stays that of a server, while the squared distances from it shrink by about the circle's size.
Partners that each peer draws for itself would move that mean at random. This is the averaging of
M. Ryabinin et al., "Moshpit SGD", 2021, in which a common seed takes the place of the matchmaking.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.base.rng import Purpose, generator
from peer.matching.base import MatcherSettings


def circle(settings: MatcherSettings, t: int, peers: Sequence[int], size: int) -> list[int]:
    """Return `size` of the other `peers`, sorted; all if there are fewer.

    Everybody shuffles the peers alike, and cuts them into circles. Those who are left over take the
    last ones. Peers that know of different members get different circles, which is only slower.
    """
    if len(peers) <= size:
        return sorted(peers)
    lots = generator(settings.seed, Purpose.CIRCLES, t=t).random(settings.n)
    order = sorted([settings.index, *peers], key=lots.__getitem__)
    place = order.index(settings.index)
    first = min(place - place % (size + 1), len(order) - size - 1)
    return sorted(j for j in order[first : first + size + 1] if j != settings.index)
