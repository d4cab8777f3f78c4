"""The assignment of a coordinated federation after a round: every peer's model, and who trained."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from peer.errors import ProtocolError
from peer.plan import Plan
from peer.plan.methods import traits_of
from peer.plan.tables.common import MAX_PEERS
from peer.rounds.coordinated_task import idle

if TYPE_CHECKING:
    from peer.network.wire.fields import Buffer

NOBODY: Final = -1


@dataclass(frozen=True)
class ClusterAssignment:
    """Whose model is which, and who took part with which; both by peer, and of those known."""

    places: Mapping[int, int]
    trained: Mapping[int, int] = field(default_factory=dict)

    def bag(self, peer: int) -> frozenset[int]:
        """Return the others that have the model that `peer` has."""
        return self._used_by.get(self.places.get(peer), frozenset()) - {peer}

    def members(self, peer: int, clusters: Sequence[int]) -> Counter[int]:
        """Return how many have the model that `peer` has, itself included, by true cluster."""
        model = self.places[peer]
        if model not in self._counts:
            self._counts[model] = Counter(clusters[j] for j in self._used_by[model])
        return self._counts[model]

    def neighbours(self, peer: int, method: str) -> list[int]:
        """Return the peers that `peer` was averaged with, none if it did not take part.

        With `cfl`: its cluster after the round; else the peers that trained the same model.
        """
        if peer not in self.trained:
            return []
        if traits_of(method).sends_updates:
            return sorted(self.bag(peer))
        return sorted(self._trained_by[self.trained[peer]] - {peer})

    def notes(self, peer: int, plan: Plan) -> dict[str, Any]:
        """Return the notes for the row of `peer`: its model (cfl: its node), whether it took part,
        and with ifca the models without peers."""
        notes: dict[str, Any] = {
            "node" if plan.traits.sends_updates else "model": self.places[peer],
            "took_part": peer in self.trained,
        }
        if plan.c > 1:
            notes["idle"] = idle(self._trained_by, plan.c)
        return notes

    @cached_property
    def _counts(self) -> dict[int, Counter[int]]:
        return {}

    @cached_property
    def _used_by(self) -> dict[Any, frozenset[int]]:
        """The peers of each model."""
        return _by_model(self.places)

    @cached_property
    def _trained_by(self) -> dict[Any, frozenset[int]]:
        """Those who trained each model."""
        return _by_model(self.trained)

    def encode(self, n: int) -> bytes:
        """Return 8 n bytes for the plan's n peers: int32, places, then trained; -1 is none."""
        rows = np.full((2, n), NOBODY, dtype="<i4")
        for row, models in zip(rows, (self.places, self.trained), strict=True):
            row[list(models)] = list(models.values())
        return rows.tobytes()

    @classmethod
    def decode(cls, chunks: Sequence[Buffer], n: int) -> ClusterAssignment:
        """Return what `encode` made of n peers. Raises ProtocolError for any other bytes."""
        content = b"".join(chunks)
        if len(content) != 8 * n:
            raise ProtocolError(f"an assignment of {len(content)} bytes, not {8 * n}")
        rows = np.frombuffer(content, dtype="<i4").reshape(2, n)
        if rows.min() < NOBODY or rows.max() >= 2 * MAX_PEERS:
            raise ProtocolError("an assignment with numbers out of range")
        places, trained = (
            {int(j): int(row[j]) for j in np.flatnonzero(row != NOBODY)} for row in rows
        )
        return cls(places, trained)


def _by_model(models: Mapping[int, int]) -> dict[Any, frozenset[int]]:
    """Return the peers of each model, from the model of each peer."""
    groups: dict[int, set[int]] = {}
    for peer, model in models.items():
        groups.setdefault(model, set()).add(peer)
    return {model: frozenset(peers) for model, peers in groups.items()}
