"""Checks whether peers answer at the addresses that they announce.

A peer that announces itself lives, but others may not reach it. The node tries at once, and tells
its log and the peer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from peer.errors import MisdirectedError, ProtocolError, RefusedError, UnreachableError
from peer.network.transport.transport import Transport
from peer.network.wire.address import Answer, is_key_address, place, remedy_for
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord
from peer.network.wire.messages import Ping

TIMEOUT = 2.0
"""Seconds that a peer has to answer."""
PATIENCE = 3.0
"""Seconds for which nobody must have been found at an address before that is told."""
AGAIN = 5.0
"""Seconds until an address is tried again at which nobody was found."""
AT_ONCE = 16
"""Peers that are tried at a time."""


@dataclass
class _Trial:
    """Checks of a peer at `addresses`: those left to ask, since when nobody is at which, and the
    next time."""

    addresses: frozenset[str]
    open: set[str]
    absent: dict[str, float] = field(default_factory=dict)
    told: bool = False
    due: float = 0.0


class Reachability:
    """Asks peers at the addresses that they announced, until each has answered there once.

    Args:
        transport: asks, and counts. clock: monotonic seconds.
    """

    def __init__(self, transport: Transport, clock: Callable[[], float]) -> None:
        self._transport = transport
        self._clock = clock
        self._trials: dict[str, _Trial] = {}

    def unanswered(self, peer: str) -> tuple[str, ...]:
        """Return the addresses of a peer at which nobody is found, once that is sure."""
        trial = self._trials.get(peer)
        return tuple(trial.absent) if trial is not None and trial.told else ()

    async def look(self, present: Iterable[PeerRecord]) -> None:
        """Ask a few of those present that have not answered yet."""
        if self._is_starved:
            return
        now = self._clock()
        records = {record.peer: record for record in present}
        self._trials = {peer: t for peer, t in self._trials.items() if peer in records}
        chosen: list[tuple[PeerRecord, _Trial]] = []
        for record in records.values():
            addresses = frozenset({record.control, record.data})
            trial = self._trials.get(record.peer)
            if trial is None or trial.addresses != addresses:
                trial = self._trials[record.peer] = _Trial(addresses, set(addresses))
            if trial.open and trial.due <= now and len(chosen) < AT_ONCE:
                trial.due = now + (AGAIN if trial.told else 0.0)
                chosen.append((record, trial))
        async with asyncio.TaskGroup() as tasks:
            for record, trial in chosen:
                for address in sorted(trial.open):
                    tasks.create_task(self._ask(record, trial, address))

    @property
    def _is_starved(self) -> bool:
        """Whether this node has more urgent work, and would be to blame for any silence."""
        return self._transport.activity.strain.allowance > TIMEOUT

    async def _ask(self, record: PeerRecord, trial: _Trial, address: str) -> None:
        """Ask a peer at one address, and note what comes of it."""
        try:
            await self._transport.request(
                address, Ping(updates=()), timeout=TIMEOUT, of=record.peer
            )
        except (RefusedError, ProtocolError):
            pass  # it is there
        except MisdirectedError as error:
            self._absent(record, trial, address, answered_by=error.answered_by)
            return
        except UnreachableError:
            answer = await self._transport.what_answers(address, TIMEOUT)
            if answer is not Answer.ZEROMQ and not self._is_starved:
                self._absent(record, trial, address)
            return
        trial.open.discard(address)
        trial.absent.pop(address, None)
        trial.told = trial.told and bool(trial.absent)

    def _absent(
        self, record: PeerRecord, trial: _Trial, address: str, *, answered_by: str | None = None
    ) -> None:
        """Note that nobody, or another, is found at an address, and tell it when that is sure."""
        now = self._clock()
        if now - trial.absent.setdefault(address, now) < PATIENCE or trial.told:
            return
        trial.told = True
        trial.due = now + AGAIN
        where = " and ".join(dict.fromkeys(map(place, sorted(trial.absent))))
        told = f"peer {record.index} is alive, but nobody answers at {where} from here"
        if is_key_address(address):  # such an address is only the device's name
            told = f"{where} seems to run, but cannot be reached from here at the moment"
        if answered_by is not None:
            told = f"who answers at peer {record.index}'s address {place(address)} is another"
        self._transport.blame(
            Fault.UNREACHABLE, ("unreachable", record.peer), f"{told}: {remedy_for(address)}"
        )
