"""The reputation of peers: offences are counted, logged, and lead to exclusion.

Only certain offenders get points. With keys that is the id that a message's connection proves.
Without keys anyone can claim any id: points belong to an id *at its addresses*, where the peer
answered itself. A liar with another's id earns no points for it.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from peer.network.security.offences import Offence, OffenceScores
from peer.network.transport.transport import Transport
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord


class Reputation:
    """What one node holds against others.

    Takes the offences of which its transport alone knows (`Transport.judge`), too.

    Args:
        transport: where faults are counted. limit: points from which a peer is left out. clock:
            monotonic seconds.
    """

    def __init__(
        self, transport: Transport, limit: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._transport = transport
        self._scores = OffenceScores(limit)
        self._clock = clock
        transport.judge = self._offend
        self.has_left_out = False
        """Whether anybody has ever been left out."""

    def misbehaved(self, record: PeerRecord, detail: str, offence: Offence | None = None) -> None:
        """Count a peer's fault, log it once, and add the points of an `offence`."""
        name = f"peer {record.index}"
        self._transport.blame(Fault.CONTENT, ("peer", record.peer), f"{name}: {detail}")
        if offence is not None:
            self._report_offence(self._culprit(record), name, detail, offence)

    def left_out(self, record: PeerRecord) -> bool:
        """Return whether a peer is to be left out now."""
        return self._scores.left_out(self._culprit(record), self._clock())

    def _culprit(self, record: PeerRecord) -> str:
        if self._transport.proves_senders:
            return record.peer
        return f"{record.peer} {record.control} {record.data}"

    def _offend(self, sender: str, detail: str) -> None:
        """Hold a malformed message against the proved id of its sender."""
        self._report_offence(sender, f"peer {sender}", detail, Offence.MALFORMED)

    def _report_offence(self, culprit: str, name: str, detail: str, offence: Offence) -> None:
        seconds = self._scores.offend(culprit, offence, self._clock())
        if seconds:
            self.has_left_out = True
            told = f"{name} is left out of exchanges for {seconds:.0f} s: {detail}"
            self._transport.blame(Fault.LEFT_OUT, ("left-out", culprit), told)
