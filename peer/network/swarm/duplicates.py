"""Detects another process with the same identity, from a copied state directory."""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.address import deserted, place
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord, Reason, State, Update
from peer.network.wire.messages import Ping, Pong
from peer.wording import flag

DOUBLE_PATIENCE = 60.0
"""Seconds of its life in which a peer without keys ends when it finds that it is a copy."""
DOUBLE_RECHECK = 5.0
"""Seconds between two looks for a double at one address."""
MAX_DOUBLES = 16
"""Addresses at which this peer is said to be, too, that are looked at."""


@dataclass
class _Duplicate:
    """A report that this peer is at another address, and when to look there."""

    update: Update
    named: bool
    due: float = -math.inf


class Duplicates:
    """Checks reports that this peer is at another address, too.

    Args:
        transport: of this peer. own: returns its current update.
        told: whether a bootstrap node reports duplicates. probe_timeout: seconds to find a port
            closed.
    """

    def __init__(
        self, transport: Transport, own: Callable[[], Update], *, told: bool, probe_timeout: float
    ) -> None:
        self._transport = transport
        self._own = own
        self._published = told
        self._probe_timeout = probe_timeout
        self._started = time.monotonic()
        self._doubles: OrderedDict[str, _Duplicate] = OrderedDict()
        self.found = False
        """Whether this peer's state is a copy of that of another process, which stays."""

    def is_elsewhere(self, record: PeerRecord) -> bool:
        """Return whether a record is this peer's, but not of this process."""
        own = self._own().record
        return record.peer == own.peer and record.control != own.control

    def note(self, update: Update, named: bool) -> bool:
        """Note a report of this peer at another address; return whether it is one."""
        gone = update.state not in (State.ALIVE, State.SUSPECT)
        if gone or not self.is_elsewhere(update.record):
            return False
        address = update.record.control
        if address in self._doubles:
            double = self._doubles[address]
            double.update = update
            if named and not double.named:
                double.named, double.due = True, -math.inf
        elif len(self._doubles) < MAX_DOUBLES:
            self._doubles[address] = _Duplicate(update, named)
            self._transport.activity.stir()
        return True

    def due(self) -> list[tuple[str, _Duplicate]]:
        """Return where to look now whether this peer is there, too."""
        now = time.monotonic()
        due = [(address, double) for address, double in self._doubles.items() if double.due <= now]
        for _, double in due:
            double.due = now + DOUBLE_RECHECK
        return due

    async def ask(self, address: str, update: Update | None, *, named: bool) -> bool:
        """Return whether certainly no other process of this peer is at an address: the report
        (`update`) is then of an earlier process.

        Raises UserError when there is one, and this process must end.
        """
        pong: Pong | None = None
        try:
            if not await deserted(address, self._probe_timeout):
                pong, _ = await self._transport.request(
                    address, Ping(updates=(self._own(),)), timeout=RENDEZVOUS_TIMEOUT
                )
        except RefusedError as refusal:
            if refusal.reason in (Reason.BUSY, Reason.NOT_YET):
                return False  # it is starting, and will be asked again
        except (UnreachableError, ProtocolError):
            pass
        if pong is not None and pong.updates and self.is_elsewhere(pong.updates[0].record):
            # Where no bootstrap node tells either of them: who lost its ports has come later.
            moved = update is None and not self._published
            self._meet(pong.updates[0].record, named=named, moved=moved)
            return False
        self._doubles.pop(address, None)
        return True

    def _meet(self, other: PeerRecord, *, named: bool, moved: bool) -> None:
        """Decide which of two processes of one peer ends. Raises UserError in that one.

        [choice] The later one, by its higher incarnation, as both see alike; of two from the same
        second the one that has `moved`, or with the greater address. Without keys anybody may claim
        to be this peer: it ends only while it is new, and only by a node that a person named.
        """
        own = self._own().record
        mine = (own.incarnation, moved, own.control)
        later = mine > (other.incarnation, False, other.control)
        new = time.monotonic() - self._started < DOUBLE_PATIENCE
        where = place(other.control)
        if later and (self._transport.proves_senders or (named and new)):
            self.found = True
            raise UserError(
                f"this peer's state directory is a copy of that of a peer that runs at {where}",
                "give it its own " + flag("state") + "; a new one makes a new peer",
            )
        self._transport.blame(
            Fault.CONTENT,
            ("double", other.control),
            f"a process at {where} says to be this very peer; does it run with a copy of this "
            "peer's --state?",
        )
