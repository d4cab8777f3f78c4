"""Hooks for experiments: a topology, an emulated network, a forged model."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from peer.learning.learner import Vector
from peer.matching.graphs import RoundGraphs
from peer.network.transport.endpoint import Shaper

Forge = Callable[[int, Vector, Vector], Vector]
"""Round t, w^{t-1} [e], w^{t-1/2} [e] -> what the peer gives out as its model [e]."""


@dataclass(frozen=True)
class Hooks:
    """An experiment's hooks into one peer.

    `reach`: indices of the peers that it can reach; it hears of no others. `quorum`: peers that
    must be present before round 1, itself included. `shaper`: emulates links. `forge`: replaces the
    models that it trained before they are sent. `graphs`: in each round, the peer chooses among
    that round's sources. `absences`: rounds that it leaves out, and does not make up for, if it
    starts in one of them.
    """

    reach: frozenset[int]
    quorum: int
    shaper: Shaper | None = None
    forge: Forge | None = None
    graphs: RoundGraphs | None = None
    absences: Sequence[range] = ()
