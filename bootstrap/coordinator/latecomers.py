"""Under a pace, when the coordinator runs rounds at once for a peer without a usable model."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from peer.network.wire.fields import PeerRecord
from peer.plan import Plan
from peer.rounds.live.pace import Pace


class Latecomers:
    """Shortens the rests of `pace` for peers that have missed rounds.

    `present` returns the id of the present peer of an index, and `finished` the last round that
    the coordinator has finished.
    """

    def __init__(
        self,
        plan: Plan,
        pace: Pace,
        present: Callable[[int], str | None],
        finished: Callable[[], int],
    ) -> None:
        self._plan = plan
        self._pace = pace
        self._present = present
        self._finished = finished
        self._peers_with_models: set[int] = set()
        self._begun = 0  # the last round that has begun
        self._begun_with: Mapping[int, PeerRecord] = {}

    def note_round(self, t: int, peers: Mapping[int, PeerRecord]) -> None:
        """Note that round t has begun with these peers, by index."""
        self._begun, self._begun_with = t, peers

    def hurry_for(self, record: PeerRecord, finished: int) -> None:
        """Run a round at once for a peer that has missed some, and may have no usable model.
        It then makes up the last renewal."""
        index = record.index
        # A late round proves no model: a newcomer begins there. Only a finished renewal does.
        if self._plan.periods.ends(finished):
            self._peers_with_models.add(index)
        elif finished < self._plan.rounds:
            self._peers_with_models.discard(index)
        has_missed_rounds = not finished or finished < self._finished() - 1
        if index in self._peers_with_models or not has_missed_rounds:
            return
        # A restart changes the record, and may have cost the peer its part in that round.
        if self._present(index) == record.peer and self._begun_with.get(index) != record:
            self.hurry_one_round()

    def hurry_one_round(self) -> None:
        """Do not rest before the first round that has not begun."""
        self._pace.hurry_to(max(self._begun, self._finished()) + 1)
