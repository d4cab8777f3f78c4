"""Keeps a device findable: reservations at two relays, a dial-back, and its routes on the board.

A relay says at which host it sees the device. When that changes, or the device's own address does,
all connections are dead: the device publishes new routes and dials again.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import secrets
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from peer.base import traffic
from peer.base.tasks import wait_at_most
from peer.errors import StateError, UnreachableError, UserError
from peer.network.reach import calls
from peer.network.reach.board import RESERVATIONS, Board, Routes
from peer.network.reach.calls import Tasks, Verb
from peer.network.reach.gateway import Gateway
from peer.network.reach.relay import HEARTBEAT, NOTICE_BYTES, RESTING_HEARTBEAT, SILENCE, Notice
from peer.network.security.identity import IdentityKey
from peer.network.transport.activity import Activity
from peer.network.wire.address import (
    HostPort,
    is_ip,
    is_loopback,
    parse_address,
    source_for,
    unmapped,
)

log = logging.getLogger(__name__)

RETRY: Final = 1.0
SLOWEST: Final = 8.0
"""Seconds until a relay that failed is called again: at first, and at most."""
RECHECK: Final = 600.0
"""Seconds between two dial-backs while the address stays."""
MAX_ANSWERING: Final = 256
"""Notices that are followed at a time."""
SETTLED: Final = 60.0
"""[choice] Seconds after which a process outlasts a new one, whatever their clocks say."""
ANSWERS_TO_LATER: Final = 3
ANSWERS_TO_NEW: Final = 8
ANSWERS_TO_SETTLED: Final = 16
"""[choice] A process ends at so many answers of its rival, which hears about as many."""


@dataclass(frozen=True)
class _Held:
    """A reservation: the relay's IP address, this device's own, and the one that the relay sees."""

    relay: HostPort
    local: str
    seen_at: str


async def dial_back(
    gateway: Gateway,
    key: IdentityKey,
    own: str,
    helper: tuple[str, HostPort],
    port: int,
    *,
    verb: Verb = Verb.DIAL_BACK,
) -> tuple[str, bool]:
    """Ask a helper (its id and address) to dial `port` of the gateway of the node `own`.

    Returns the host at which the helper sees this machine, and whether its call arrived. The nonce
    proves that, so a helper cannot make it up. Raises UnreachableError.
    """
    with gateway.listening_for_echo() as (nonce, echo):
        told = await calls.ask(key, helper[0], [helper[1]], verb, str(port), nonce, own)
    return _host_in(told), echo.is_set()


def _host_in(values: list[str]) -> str:
    if not values or not is_ip(values[0]) or values[0].strip("0123456789abcdef:."):
        raise UnreachableError("the gateway names no address")
    return values[0]


def _with_port(places: tuple[str, ...], port: int) -> tuple[str, ...]:
    return tuple(str(HostPort(parse_address(place).host, port)) for place in places)


class Beacon:
    """One device's beacon.

    `advertised`: an address that its owner gave. `life`: its incarnation. `on_move` ends all of the
    device's connections. `activity` tells when it rests.
    """

    def __init__(
        self,
        board: Board,
        gateway: Gateway,
        *,
        advertised: HostPort | None,
        is_relay: bool,
        life: int,
        on_move: Callable[[], None],
        activity: Activity,
    ) -> None:
        self.is_copy = False
        """Whether an older process has this device's key, too."""
        self._board, self._gateway, self._key = board, gateway, board.credentials.key
        self._advertised, self._is_relay, self._on_move = advertised, is_relay, on_move
        self._life = life, secrets.token_hex(16)
        self._serial = 0
        self._started = time.monotonic()
        self._answers: Counter[tuple[int, str]] = Counter()
        """How often the last other life of this device was on the board."""
        self._tasks, self._answering = Tasks(), Tasks()
        self._wanted: dict[str, asyncio.Task[None]] = {}
        self._held: dict[str, _Held] = {}
        self._failed: dict[str, tuple[float, float]] = {}
        self._homes: dict[str, _Held] = {}
        self._home: _Held | None = None
        self._dialled: tuple[str, ...] | None = None
        self._stored = Routes()
        """The last process's routes. They stand in until a relay has said where this one is."""
        self._check = asyncio.Event()
        self._activity = activity
        self._look_again = asyncio.Event()
        board.listeners.append(lambda *_: self._look_again.set())
        board.on_own = self._outbid

    async def run(self) -> None:
        """Never returns. Raises UserError when this process runs with a copied state."""
        self._tasks.start(self._keep_checking())
        try:
            while not self.is_copy:
                self._notice_move()
                self._reserve()
                is_complete = len(self._held) >= min(RESERVATIONS, len(self._relays()))
                resting = RESTING_HEARTBEAT if is_complete else SLOWEST
                await self._activity.back_off(RETRY / 2, resting, SLOWEST, self._look_again)
        finally:
            await self._tasks.close()
            await self._answering.close()
        raise UserError(
            "this device's state directory is a copy of that of a device that runs",
            "delete this copy, and start again with the image's ticket if that has uses left, or "
            "else with a new one; make images of a device before its first start",
        )

    def _outbid(self, routes: Routes) -> None:
        """Go above routes in this device's name. An earlier process does not answer; a copy does.

        [choice] Of two processes the later one ends.
        """
        answers = self._answers[routes.life] + 1
        if self._gives_way(routes.life, answers):
            self.is_copy = True
            self._look_again.set()
            return
        self._answers = Counter({routes.life: answers} if self._gateway.port else {})
        self._serial = max(self._serial, routes.serial)
        if self._gateway.port:
            self._publish(anew=True)
        else:  # the stored board comes before the gateway listens
            self._stored = routes

    def _gives_way(self, rival: tuple[int, str], answers: int) -> bool:
        """Tell whether this process is the later one, when a rival has answered so often.

        A life is only as right as its clock, and a cloned board may boot at the time of its image.
        So a new process also ends if its rival insists, and a settled one insists for longest.
        """
        seems_later = rival < self._life
        if time.monotonic() < self._started + SETTLED:
            return answers >= (ANSWERS_TO_LATER if seems_later else ANSWERS_TO_NEW)
        return seems_later and answers >= ANSWERS_TO_SETTLED

    def _publish(self, *, anew: bool = False) -> None:
        home, port = self._home, self._gateway.port
        given = self._advertised
        direct = [] if given is None else [str(HostPort(given.host, given.port or port))]
        before = self._board.routes_of(self._key.peer)
        routes = Routes(
            serial=self._serial,
            life=self._life,
            direct=tuple(dict.fromkeys((*direct, *(self._dialled or ()))))[:6],
            nearby=before.nearby if home is None else (str(HostPort(home.local, port)),),
            seen_at=before.seen_at if home is None else home.seen_at,
            relays=tuple(self._held)[:RESERVATIONS],
            is_relay=self._is_relay,
        )
        if self._stored.seen_at:
            routes = self._at_stored_hosts(routes)
        if anew or routes != before:
            self._serial = max(self._serial + 1, time.time_ns() // 1_000_000)
            self._board.publish(routes.model_copy(update={"serial": self._serial}))

    def _at_stored_hosts(self, routes: Routes) -> Routes:
        """Add the last process's hosts. A stale one only costs a call: gateways prove their key."""
        direct = (*routes.direct, *_with_port(self._stored.direct, self._outer_port()))
        places = {
            "direct": tuple(dict.fromkeys(direct))[:6],
            "nearby": _with_port(self._stored.nearby, self._gateway.port),
            "seen_at": self._stored.seen_at,
        }
        return routes.model_copy(update=places)

    def _outer_port(self) -> int:
        return (self._advertised and self._advertised.port) or self._gateway.port

    def _relays(self) -> list[str]:
        """Return the bootstrap node, then the other relays in an order that spreads the load."""
        others = [
            peer for peer, own in self._board.members().items() if own.is_relay and own.direct
        ]
        others.sort(key=lambda peer: hashlib.sha256((peer + self._key.peer).encode()).digest())
        return [self._board.credentials.node.peer, *others]

    def _reserve(self) -> None:
        now, relays = time.monotonic(), self._relays()
        for relay in self._wanted.keys() - {*relays}:
            self._wanted[relay].cancel()
        for relay in relays:
            is_due = self._failed.get(relay, (0.0, 0.0))[0] <= now
            if len(self._wanted) < RESERVATIONS and relay not in self._wanted and is_due:
                self._wanted[relay] = task = self._tasks.start(self._hold(relay))
                task.add_done_callback(lambda _, relay=relay: self._wanted.pop(relay))  # type: ignore[misc]

    async def _hold(self, relay: str) -> None:
        """Keep a reservation until it fails."""
        try:
            addresses = self._board.addresses_of(relay)
            connection, told = await calls.call(self._key, relay, addresses, Verb.RESERVE)
            with connection:
                there, here = HostPort(*connection.getpeername()[:2]), connection.getsockname()[0]
                self._arrive(relay, _Held(there, unmapped(here.partition("%")[0]), _host_in(told)))
                await self._follow_notices(connection)
        except (UnreachableError, OSError, StateError):  # a full disk ends the device elsewhere
            pause = min(SLOWEST, 2 * self._failed.get(relay, (0.0, RETRY / 2))[1])
            self._failed[relay] = time.monotonic() + (0 if relay in self._held else pause), pause
        finally:
            if self._held.pop(relay, None) is not None or self._stored.seen_at:
                self._publish()

    def _arrive(self, relay: str, held: _Held) -> None:
        """Note a new reservation. Only the same relay at the same address proves a move: others
        may see this device in another network or family."""
        before = self._homes.get(relay)
        has_moved = before is not None and before.relay == held.relay and before != held
        if has_moved:
            self._leave_home()
        self._held[relay] = self._homes[relay] = held
        self._failed.pop(relay, None)
        if self._home is None:
            if self._board.routes_of(self._key.peer).seen_at not in ("", held.seen_at):
                log.info("this device is now seen at %s", held.seen_at)
            self._home = held
            self._stored = Routes()
            self._check.set()
        self._publish()

    def _notice_move(self) -> None:
        """Give up the reservations at once if the kernel routes from another address now."""
        if self._home is None:
            return
        try:
            has_moved = source_for(self._home.relay).partition("%")[0] != self._home.local
        except OSError:
            has_moved = True
        if has_moved:
            self._leave_home()

    def _leave_home(self) -> None:
        self._home = self._dialled = None
        self._homes.clear()
        self._failed.clear()
        for task in self._wanted.values():
            if task is not asyncio.current_task():
                task.cancel()
        self._activity.stir()
        self._on_move()

    async def _follow_notices(self, connection: socket.socket) -> None:
        """Beat, and answer notices. Raises OSError if the relay is gone or silent."""

        async def beat(limit: asyncio.Timeout) -> None:
            with suppress(OSError):
                while True:
                    if limit.when() is None:
                        patience = SILENCE - HEARTBEAT + 2 * self._activity.strain.allowance
                        limit.reschedule(asyncio.get_running_loop().time() + patience)
                    connection.send(b"\0")
                    traffic.count(1)
                    await self._activity.pause(HEARTBEAT, RESTING_HEARTBEAT)

        async with asyncio.timeout(None) as limit:
            beating = self._tasks.start(beat(limit))
            try:
                while True:
                    notice = Notice.unpack(await calls.read(connection, NOTICE_BYTES))
                    limit.reschedule(None)
                    if notice.channel and len(self._answering) < MAX_ANSWERING:
                        self._answering.start(self._answer(notice))
                    await asyncio.sleep(0)
            finally:
                beating.cancel()

    async def _answer(self, notice: Notice) -> None:
        if not self._board.credentials.is_member(notice.caller):
            return
        addresses = self._board.addresses_of(notice.host)
        with suppress(UnreachableError):
            accepted = await calls.call(
                self._key, notice.host, addresses, Verb.ACCEPT, notice.token
            )
            await self._gateway.serve(accepted.connection, notice.caller, notice.channel)

    async def _keep_checking(self) -> None:
        """Find out where this device can be dialled, whenever it has a new address."""
        while True:
            await wait_at_most(self._check, RECHECK)
            self._check.clear()
            home, dialled = self._home, await self._dial_backs()
            if home is None or home is not self._home or dialled is None:
                continue
            if dialled != self._dialled:
                self._report(dialled)
            self._dialled = dialled
            self._publish()

    async def _dial_backs(self) -> tuple[str, ...] | None:
        """Return the addresses at which two other nodes reach this one; None if neither answers."""
        port = self._outer_port()
        others = [peer for peer, routes in self._board.members().items() if routes.direct]
        helpers = [
            (peer, address)
            for peer in (self._board.credentials.node.peer, *others[:1])
            for address in (await calls.resolved(self._board.addresses_of(peer)))[:4]
        ]

        async def ask(helper: tuple[str, HostPort]) -> tuple[str, bool] | None:
            with suppress(UnreachableError):
                return await dial_back(self._gateway, self._key, self._key.peer, helper, port)
            return None

        answers = [found for found in await asyncio.gather(*map(ask, helpers)) if found]
        hosts = sorted({host for host, arrived in answers if arrived})
        return tuple(str(HostPort(host, port)) for host in hosts) if answers else None

    def _report(self, dialled: tuple[str, ...]) -> None:
        if dialled:
            log.info("others can dial this device at %s", ", ".join(dialled))
        elif self._is_relay and self._advertised is None:
            log.warning(
                "--relay has no effect: nobody can dial this device; open or forward TCP port %d, "
                "and keep it with --listen",
                self._gateway.port,
            )
        elif self._home is not None and not is_loopback(self._home.seen_at):
            log.info("others cannot dial this device; it dials them, or a relay carries its bytes")
