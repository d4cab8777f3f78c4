"""A relay: it splices two members' connections, and sees only who, when and how much.

A node that may be sought keeps a *reservation*, a connection on which the relay sends notices. A
notice asks it to dial a gateway and accept a one-time token: the relay's own gateway (`carry`), or
that of the node that seeks it (`summon`), which needs no relay afterwards.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from peer.base import traffic
from peer.errors import DeniedError
from peer.network.reach import calls
from peer.network.reach.calls import PATIENCE, Denial, Verb
from peer.network.reach.gateway import Gateway, Visit, channel_of
from peer.network.reach.splice import BLOCK, Splice
from peer.network.security.limits import TokenBucket
from peer.network.security.member_list import ListedCredentials
from peer.network.security.zap import Blame
from peer.network.transport.strain import time_limit
from peer.network.wire.counters import Fault

HEARTBEAT: Final = 2.0
"""Seconds between two bytes of a reservation's holder; the relay answers each."""
SILENCE: Final = 6.0
"""Seconds without an answer after which the holder gives its reservation up."""
RESTING_HEARTBEAT: Final = 30.0
RESTING_SILENCE: Final = 45.0
"""The `HEARTBEAT` of a holder at rest, and the seconds without one after which a relay drops it."""
NOTICE_BYTES: Final = 49


@dataclass(frozen=True)
class RelayLimits:
    """What a relay carries at most: bytes per second in both directions, and sessions.

    A session is charged to the member that asked for it, which may use half of the rate.
    """

    rate: float = 100e6
    sessions: int = 4096
    sessions_per_member: int = 256


class Notice(NamedTuple):
    """Dial the node `host` and accept `token` there: `caller` wants a `channel`.

    Channel 0 answers a heartbeat. Ids and token are 32 hexadecimal digits.
    """

    channel: int = 0
    host: str = "0" * 32
    caller: str = "0" * 32
    token: str = "0" * 32

    def pack(self) -> bytes:
        """Return its `NOTICE_BYTES` bytes."""
        return bytes([self.channel]) + bytes.fromhex(self.host + self.caller + self.token)

    @classmethod
    def unpack(cls, content: bytes) -> Self:
        """Return what `pack` made."""
        return cls(content[0], content[1:17].hex(), content[17:33].hex(), content[33:].hex())


class _Reservation(NamedTuple):
    connection: socket.socket
    host: str


class Relay:
    """Adds the verbs of a relay to a gateway."""

    def __init__(
        self, gateway: Gateway, credentials: ListedCredentials, limits: RelayLimits, blame: Blame
    ) -> None:
        self._gateway, self._credentials = gateway, credentials
        self._limits, self._blame = limits, blame
        self._reservations: dict[str, _Reservation] = {}
        self._sessions: dict[Splice, tuple[str, str]] = {}
        self._charged: Counter[str] = Counter()
        self._buckets: dict[str, TokenBucket] = {}
        gateway.handlers |= {
            Verb.RESERVE: self._reserve,
            Verb.CARRY: self._carry,
            Verb.SUMMON: self._summon,
        }

    def has(self, peer: str) -> bool:
        """Tell whether a member has a reservation here."""
        return peer in self._reservations

    def notify(self, peer: str, notice: Notice) -> None:
        """Send a notice to the holder of a reservation. Raises DeniedError without one."""
        reservation = self._reservations.get(peer)
        traffic.count(NOTICE_BYTES)
        try:
            if reservation is None or reservation.connection.send(notice.pack()) < NOTICE_BYTES:
                raise BlockingIOError
        except OSError:  # it does not read its notices
            self._end_reservation(peer)
            raise DeniedError(Denial.ABSENT) from None

    def cut(self, peer: str | None = None) -> None:
        """End the sessions of a member; of all without one."""
        for splice in [own for own, ends in self._sessions.items() if peer in (None, *ends)]:
            splice.close()

    def expel(self, peer: str) -> None:
        """End the reservation and the sessions of a revoked device."""
        self._end_reservation(peer)
        self.cut(peer)
        self._buckets.pop(peer, None)

    def _end_reservation(self, peer: str) -> None:
        if (reservation := self._reservations.pop(peer, None)) is not None:
            with suppress(OSError):
                reservation.connection.shutdown(socket.SHUT_RDWR)  # its task closes it

    async def _reserve(self, visit: Visit) -> None:
        peer, own = visit.call.caller, _Reservation(visit.connection, visit.host)
        await self._gateway.answer(visit, visit.host)
        self._end_reservation(peer)
        self._reservations[peer] = own
        try:
            while self._reservations.get(peer) is own:
                async with time_limit(RESTING_SILENCE):
                    await calls.read(visit.connection, 1)
                if self._reservations.get(peer) is own:
                    self.notify(peer, Notice())
                await asyncio.sleep(HEARTBEAT / 4)  # a flood of heartbeats gets no more answers
        finally:
            if self._reservations.get(peer) is own:
                del self._reservations[peer]

    async def _summon(self, visit: Visit) -> None:
        peer, channel, token = visit.arguments(3)
        if len(token) != 32 or token.strip("0123456789abcdef"):
            raise DeniedError(Denial.UNKNOWN)
        caller = visit.call.caller
        self.notify(peer, Notice(channel_of(channel), caller, caller, token))
        await self._gateway.answer(visit)

    async def _carry(self, visit: Visit) -> None:
        peer, channel = visit.arguments(2)
        caller, limits = visit.call.caller, self._limits
        if (
            self._charged.total() >= limits.sessions
            or self._charged[caller] >= limits.sessions_per_member
        ):
            name = self._credentials.name_of(caller) or visit.host
            self._blame(Fault.LIMITED, ("relay", caller), f"{name}: the relay is at its limit")
            raise DeniedError(Denial.BUSY)
        self._charged[caller] += 1
        try:
            with self._gateway.expecting(peer) as (token, arrival):
                own = self._credentials.key.peer
                self.notify(peer, Notice(channel_of(channel), own, caller, token))
                with suppress(TimeoutError):
                    async with time_limit(PATIENCE):
                        await asyncio.wait([arrival])
                if not arrival.done():
                    raise DeniedError(Denial.ABSENT)
                await self._gateway.answer(visit)
        except BaseException:
            self._charged -= Counter([caller])
            raise
        buckets = self._bucket("", limits.rate), self._bucket(caller, limits.rate / 2)
        splice = Splice(visit.take(), arrival.result(), self._end, buckets, is_relayed=True)
        self._sessions[splice] = caller, peer

    def _bucket(self, member: str, rate: float) -> TokenBucket:
        if member not in self._buckets:
            now = asyncio.get_running_loop().time()
            self._buckets[member] = TokenBucket(rate, max(rate / 4, BLOCK), now)
        return self._buckets[member]

    def _end(self, splice: Splice) -> None:
        self._charged -= Counter(self._sessions.pop(splice)[:1])
