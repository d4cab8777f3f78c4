"""One node of a federation with tickets: its gateway, dialer, relay and board, kept up to date."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

from pydantic import ValidationError

from peer.base.tasks import background, wait_at_most
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.network.reach.beacon import Beacon
from peer.network.reach.board import LONGEST_WAIT, Board, Routes, SyncReply
from peer.network.reach.calls import PATIENCE
from peer.network.reach.dialer import Dialer
from peer.network.reach.gateway import Gateway
from peer.network.reach.relay import Relay, RelayLimits
from peer.network.security.member_list import ListedCredentials, revoked_error
from peer.network.security.membership_file import Card
from peer.network.transport.endpoint import Shaper
from peer.network.transport.transport import Transport
from peer.network.wire.address import HostPort, key_address
from peer.network.wire.coding import shared
from peer.network.wire.counters import Fault
from peer.network.wire.fields import MAX_SHARED, Reason
from peer.network.wire.messages import Response, Sync

log = logging.getLogger(__name__)

NODE: Final = "bootstrap"
"""The name of a bootstrap node in its key address."""
RETRY: Final = 1.0
"""Seconds between two requests to a silent bootstrap node, and to members meanwhile."""
SYNCS: Final = 100
"""[choice] Requests for news that a bootstrap node gets in a second, from all members together."""
RESTING_RETRY: Final = 30.0
"""The same at rest. A new reservation at the node ends that pause. It is also the pause after a
request that the node has not let wait."""


@dataclass(frozen=True)
class Listening:
    """How a node can be reached.

    `listen`: the address of its gateway; with port 0 it tries `port_before` first. `advertised`:
    an address that its owner gave. `relay`: its limits as a relay, if it is one. `life`: its
    incarnation.
    """

    listen: HostPort
    advertised: HostPort | None = None
    relay: RelayLimits | None = None
    port_before: int = 0
    life: int = 0


def address_of(card: Card) -> str:
    """Return the key address of a member's control socket."""
    return key_address(bytes.fromhex(card.curve), card.name or NODE)


class Overlay:
    """A `transport` that dials members by their keys; an async context manager. Keep `run` running.

    `node`: the addresses of the bootstrap node. Without a `listening` this node only observes, and
    nobody can reach it. `data` and `shaper` are those of `Transport`.
    `on_found` is called when a lost bootstrap node answers again. Entering raises UserError when
    the gateway cannot listen.
    """

    def __init__(
        self,
        credentials: ListedCredentials,
        node: Sequence[HostPort],
        listening: Listening | None,
        *,
        data: bool = True,
        shaper: Shaper | None = None,
    ) -> None:
        self.credentials, self._listening = credentials, listening
        self.node_address = address_of(credentials.node)
        self.on_found: Callable[[], None] = lambda: None
        self.trouble = ""
        """Why the bootstrap node does not answer; empty while it does."""
        self.board = Board(credentials, tuple(node))
        self.gateway = Gateway(credentials, self._blame)
        self.relay = None
        if listening is not None and listening.relay is not None:
            self.relay = Relay(self.gateway, credentials, listening.relay, self._blame)
        self.dialer = Dialer(self.board, self.gateway, self.relay)
        self.transport = Transport(
            data=data, shaper=shaper, credentials=credentials, dialer=self.dialer
        )
        self.transport.router.add(Sync, self._answer_sync, any_plan=True)
        self.beacon = None
        self._is_node = listening is not None and credentials.key.peer == credentials.node.peer
        if listening is not None and not self._is_node:
            self.beacon = Beacon(
                self.board,
                self.gateway,
                advertised=listening.advertised,
                is_relay=listening.relay is not None,
                life=listening.life,
                on_move=self._cut,
                activity=self.transport.activity,
            )
        self._positions: dict[str, tuple[str, int]] = {}
        self._asked, self._own_changed = asyncio.Event(), asyncio.Event()
        self._is_node_lost = asyncio.Event()
        # An observer has no reservation that would tell it of the node's end or return.
        self._longest_wait = PATIENCE if self.beacon is None else LONGEST_WAIT
        self._resting_retry = RETRY if self.beacon is None else RESTING_RETRY
        self.board.listeners.append(self._follow)

    async def __aenter__(self) -> Self:
        await self.transport.__aenter__()
        try:
            if self._listening is not None:
                self.gateway.bind(self._listening.listen, self._listening.port_before)
        except BaseException:
            await self.transport.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        try:
            await self.gateway.close()
            await self.dialer.close()
            self._cut()
        finally:
            await self.transport.__aexit__(None if error is None else type(error), error, None)

    async def run(self) -> None:
        """Never returns. Raises UserError when this device is revoked, or runs twice."""
        async with background() as start:
            start(self.dialer.run(), "retry-direct")
            if self.beacon is not None:
                start(self.beacon.run(), "beacon")
            if not self._is_node:
                start(self._follow_node(), "follow-node")
                start(self._follow_members(), "follow-members")
            await self._expel_the_revoked()

    async def asked(self) -> bool:
        """Wait for the first request to the bootstrap node to end; return whether it answered."""
        await self._asked.wait()
        return not self.trouble

    async def ask_for_news(self, seconds: float) -> None:
        """Ask the bootstrap node once for its member list; a silent node is no error."""
        with suppress(TimeoutError, UnreachableError, RefusedError, ProtocolError):
            async with asyncio.timeout(seconds):
                await self._sync(self.credentials.node, 0.0)

    def _blame(
        self, fault: Fault, culprit: object, detail: str, /, *, level: int = logging.WARNING
    ) -> None:
        self.transport.blame(fault, culprit, detail, level=level)

    def _cut(self, peer: str | None = None) -> None:
        """End the connections with a member; all without one."""
        self.dialer.cut(peer)
        self.gateway.cut(peer)
        if self.relay is not None:
            self.relay.cut(peer)

    def _follow(self, peer: str, before: Routes, routes: Routes) -> None:
        self.transport.activity.stir()
        if peer == self.credentials.key.peer:
            self._own_changed.set()
        elif routes.life == before.life and routes.has_moved(before):
            log.info("%s has moved to %s", self.credentials.name_of(peer), routes.seen_at)

    async def _expel_the_revoked(self) -> None:
        members: dict[str, str] = {}
        while True:
            self.credentials.check()
            before, members = members, {c.peer: c.name for c in self.credentials.federation.member}
            for peer in before.keys() - members.keys() - {self.credentials.key.peer}:
                if self._listening is not None:  # an observer shows it in its own way
                    log.info("%s is revoked, or has left for good", before[peer])
                self._cut(peer)
                self.transport.activity.stir()
                if self.relay is not None:
                    self.relay.expel(peer)
            await self.board.changed(LONGEST_WAIT)

    async def _answer_sync(self, request: Sync) -> Response:
        try:
            news = await self.board.answer(request, self.transport.waiting_room)
        except ProtocolError as error:
            raise RefusedError(Reason.BAD_REQUEST, str(error)) from None
        return shared(news.model_dump_json().encode())

    async def _sync(self, card: Card, wait: float) -> bool:
        """Exchange news with a node; return whether it had any. Raises as `Transport.request`."""
        base = self.credentials.statement
        news = await self._ask(card, self.credentials.members.serial, wait)
        if news.patches is not None:
            try:
                news = news.model_copy(update={"members": news.patches.applied_to(base)})
            except ProtocolError as error:
                # A node that is restarted signs its list anew, and an upgrade may reword it.
                log.debug("asking for the whole member list: %s", error)
                news = await self._ask(card, 0, 0.0)
        self.board.take(news)
        self._positions[card.peer] = news.epoch, news.position
        return news.has_news

    async def _ask(self, card: Card, serial: int, wait: float) -> SyncReply:
        """Return a node's news for the holder of a list's serial. Raises as `Transport.request`."""
        own = (
            None if self._listening is None else self.board.statement_of(self.credentials.key.peer)
        )
        epoch, position = self._positions.get(card.peer) or (self.board.fingerprint(), 0)
        request = Sync(
            serial=serial,
            epoch=epoch,
            position=position,
            routes="" if own is None else own.model_dump_json(),
            wait=wait,
        )
        _, chunks = await self.transport.request(
            address_of(card), request, timeout=wait + 2 * PATIENCE, max_payload=MAX_SHARED
        )
        try:
            return SyncReply.model_validate_json(b"".join(chunks))
        except ValidationError:
            raise ProtocolError("news that cannot be read") from None

    async def _follow_node(self) -> None:
        """Keep a request waiting at the bootstrap node; a change of own routes replaces it."""
        loop = asyncio.get_running_loop()
        while True:
            began = loop.time()
            # A lost reservation changes the routes. Only a quick answer shows that the node lives.
            is_calm = self._asked.is_set() and not self.trouble and not self._own_changed.is_set()
            self._own_changed.clear()
            wait = self._longest_wait if is_calm else 0.0
            syncing = asyncio.create_task(self._sync(self.credentials.node, wait))
            changing = asyncio.create_task(self._own_changed.wait())
            try:
                await asyncio.wait(
                    [syncing, changing][: 2 if wait else 1], return_when="FIRST_COMPLETED"
                )
                if not syncing.done():
                    continue
                had_news = syncing.result()
                if self.trouble:
                    self.on_found()
                self.trouble = ""
            except (UnreachableError, RefusedError, ProtocolError) as error:
                had_news, self.trouble = False, str(error)
            finally:
                syncing.cancel()
                changing.cancel()
                await asyncio.gather(syncing, changing, return_exceptions=True)
            self._asked.set()
            if self.dialer.is_revoked:
                raise revoked_error(self.credentials.name)
            pause = began + RETRY - loop.time()
            if self.trouble:
                self._is_node_lost.set()
                await self.transport.activity.pause(pause, self._resting_retry)
                continue
            self._is_node_lost.clear()
            # Observers with this device's key may have taken all its seats in the waiting room.
            was_turned_away = not had_news and loop.time() < began + min(wait, PATIENCE)
            if was_turned_away and not self._own_changed.is_set():
                await self.transport.activity.pause(pause, self._resting_retry)
                pause = 0.0
            await self._pause_between_syncs(0.05 if had_news or not wait else pause, began)

    async def _pause_between_syncs(self, seconds: float, began: float) -> None:
        """Sleep for `seconds`, and longer in a crowd, whose news are better fetched in bundles."""
        await asyncio.sleep(max(seconds, self.transport.activity.strain.allowance / 2))
        size = len(self.credentials.federation.member)
        now = asyncio.get_running_loop().time()
        if (left := began + min(size / SYNCS, RESTING_RETRY) - now) > 0:
            await wait_at_most(self._own_changed, left)

    async def _follow_members(self) -> None:
        """While the bootstrap node is silent, exchange news with a random member."""
        while True:
            await self._is_node_lost.wait()
            await self.transport.activity.pause(RETRY, self._resting_retry)
            known = self.board.members()
            # All members hold reservations at relays, so news meet there soonest.
            hubs = [peer for peer, routes in known.items() if routes.is_relay and routes.direct]
            for peers in (hubs, [*known]) if self.trouble else ():
                device = self.credentials.device(random.choice(peers)) if peers else None
                if device is not None:
                    with suppress(UnreachableError, RefusedError, ProtocolError):
                        await self._sync(device.card, 0.0)
