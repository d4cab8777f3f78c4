"""Whom a peer watches in a *crowd*, where it cannot keep a connection to every other one.

The members stand in a few rings, and each watches the two beside it in every ring. Watching is
thus mutual, and a join or a death changes it only for those beside that member. Rings in random
orders make an expander, on which news reach everybody in O(log n) steps: Law and Siu, "Distributed
Construction of Random Expander Networks" (INFOCOM 2003).

In a crowd, the few that a peer watches stand for all. It pings only them by turns, judges by them
how far the rounds are, and needs only their answers to begin round 1. So a peer with a wrong
address is left out there, and not waited for. No peer calls another dead before it has pinged that
one itself. `peer.rounds.live.barrier` tells how a crowd learns that all have finished a round.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from functools import cache, partial
from typing import Final

FEW: Final = 16
"""[choice] The most others that a peer deals with one by one. More of them are a crowd."""
RINGS: Final = 3


def beside(own: int, others: Collection[int]) -> list[int]:
    """Return the sorted indices of those `others` that stand next to index `own` in any ring."""
    found = set()
    for ring in range(RINGS):
        order = sorted([own, *others], key=partial(_place, ring))
        at = order.index(own)
        found |= {order[at - 1], order[(at + 1) % len(order)]}
    return sorted(found - {own})


@cache
def _place(ring: int, index: int) -> int:
    """Return where an index stands. The first ring is that by index, in which peers knock."""
    if not ring:
        return index
    return int.from_bytes(hashlib.sha256(f"{ring} {index}".encode()).digest()[:6])
