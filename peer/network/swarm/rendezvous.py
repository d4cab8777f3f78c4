"""How a peer finds the others, and says that it finishes or leaves.

One loop for each bootstrap node announces this peer there. Another exchanges the whole membership
with a watched peer, and with a random peer that a person named, that this peer remembers, or
that it declared dead: else the halves of a healed partition would never meet again.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.base.tasks import Start
from peer.errors import (
    NotAdmittedError,
    ProtocolError,
    RefusedError,
    UnreachableError,
    UserError,
    VersionError,
)
from peer.network.security.offences import Offence
from peer.network.swarm.mismatches import Mismatches
from peer.network.swarm.rings import FEW
from peer.network.swarm.view import View
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT
from peer.network.wire.address import dial_address, node_title
from peer.network.wire.coding import fitting
from peer.network.wire.counters import Fault
from peer.network.wire.fields import MAX_UPDATES, PeerRecord, Reason, State
from peer.network.wire.messages import Announce, Leave, Members

if TYPE_CHECKING:
    import numpy as np

log = logging.getLogger(__name__)

GROWTH = 1.6
"""By which the pause grows after a failure."""
NOT_ADMITTED = (
    "%s not admit this peer: its key was revoked, or its federation file differs from theirs; "
    "retrying"
)
QUICK = 1.0
"""Seconds between rendezvous while others are still turning up."""
ANNOUNCEMENTS = 50
"""[choice] What a node gets in a second from all peers together, while these are turning up."""
STEADY = 5.0
"""Seconds between rendezvous otherwise."""
RESTING = 14.0
"""Seconds between announcements at rest. A bootstrap node waits for 20."""
STARVED = 10.0
"""The most seconds between the announcements of a starved peer, which may be late on their way."""
COMPARE = 600.0
"""Seconds between two exchanges with live peers at rest, when no view is likely to differ."""
SLOWEST = 30.0
"""Seconds that the growing pauses between failures end at."""
SEEK_AT_ONCE = 4
"""Addresses tried at a time at rest, or while nobody is known."""
LAST_WORD = 5.0
"""Seconds for which a peer tries to tell a bootstrap node that it has finished."""
WITNESSES = 24
"""[choice] Peers that get a farewell beside the watched, who may be leaving at the same time."""
FAREWELLS = 64
"""Peers that are told of a departure at most; gossip tells the others."""


class Rendezvous:
    """Meets the others of a view; the docstring of `Swarm` explains the arguments."""

    def __init__(
        self,
        view: View,
        mismatches: Mismatches,
        bootstrap: Sequence[str],
        remembered: Sequence[PeerRecord],
        rng: np.random.Generator,
    ) -> None:
        self._view, self._membership, self._transport = view, view.membership, view.transport
        self._mismatches, self._rng = mismatches, rng
        self.nodes = [dial_address(address) for address in bootstrap]
        self._remembered = {record.index: record.control for record in remembered}
        self._lost: set[str] = set()
        """The bootstrap nodes that have not answered the last two announcements."""
        self._is_back = {address: asyncio.Event() for address in self.nodes}
        self._activity = view.transport.activity
        self._sought: dict[str, float] = {}
        """When each address without a live peer was last tried."""

    def begin(self, start: Start) -> None:
        """Start the loops. They raise UserError when this peer does not fit the federation."""
        start(self._seek(), "seek-peers")
        for address in self._is_back:
            start(self._announce(address), f"announce-{address}")

    def announce_soon(self) -> None:
        """Cut short the pause before the next announcement: a lost bootstrap node is back."""
        for is_back in self._is_back.values():
            is_back.set()

    async def learn_of_all(self) -> None:
        """Ask the bootstrap nodes and watched peers whom they know, until that brings no news."""
        while not self._membership.is_complete:
            before = len(self._view.members())
            watched = [record.control for record in self._view.watched()]
            for address in [*self._draw(watched, 2), *self.nodes]:
                if address not in self._lost:
                    await self._ask_for_members(address)
            if len(self._view.members()) <= before:
                return

    async def _ask_for_members(self, address: str) -> None:
        if not self._membership.is_complete:
            with suppress(UnreachableError, RefusedError, ProtocolError):
                known, _ = await self._transport.request(
                    address, Members(), timeout=RENDEZVOUS_TIMEOUT
                )
                self._view.hear(known.updates, address)

    async def report(self) -> None:
        """Announce this peer's last status until the bootstrap nodes have it, or count as lost.

        `leave` tries only once, and a node that misses the end shows the peer as left or dead.
        """

        async def tell(address: str) -> None:
            while address not in self._lost:
                with suppress(UnreachableError):
                    message = Announce(update=self._view.own)
                    await self._transport.request(address, message, timeout=RENDEZVOUS_TIMEOUT)
                    return
                await asyncio.sleep(QUICK / 4)

        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_WORD):
                await asyncio.gather(*map(tell, self.nodes), return_exceptions=True)

    async def leave(self, *, has_failed: bool = False) -> None:
        """Tell the others that this peer leaves, or that it `has_failed`; takes a second at most.

        A copy of a running peer says nothing: the original stays.
        """
        if self._view.duplicates.found:
            return
        self._membership.leave(has_failed=has_failed)
        message = Leave(update=self._view.own)
        told = self._view.dependants | {record.peer for record in self._view.watched()}
        living = self._membership.living()
        near = [record.control for record in living if record.peer in told]
        if self._membership.is_expected_end(self._view.own):
            patience = 0.2  # those who do not answer at once have just left themselves
        else:
            patience = 1.0
            further = [record.control for record in living if record.peer not in told]
            near += self._draw(further, round(WITNESSES / self._activity.strain.slowdown))
        limits = dict.fromkeys(self._draw(near, FAREWELLS), patience)
        limits |= dict.fromkeys(self.nodes, 1.0)
        await asyncio.gather(
            *(self._transport.request(to, message, timeout=limit) for to, limit in limits.items()),
            return_exceptions=True,
        )

    @property
    def _node_timeout(self) -> float:
        """Seconds that a bootstrap node has to answer. A whole crowd may be in its queue."""
        return STARVED if self._view.is_crowd else RENDEZVOUS_TIMEOUT

    async def _announce(self, address: str) -> None:
        """Announce this peer to a bootstrap node at intervals, and take in whom the node knows."""
        pause, present, lost, refused = QUICK, 0, False, False
        node = node_title(address)
        while self._view.own.state is State.ALIVE:
            was_lost = lost
            began = time.monotonic()
            try:
                known, _ = await self._transport.request(
                    address, Announce(update=self._view.own), timeout=self._node_timeout
                )
            except NotAdmittedError as error:
                self._check_own_file()
                # A node that was lost may refuse this peer once it is back: a person must act.
                if not refused:
                    log.error("%s lost (%s); retrying", node, error)
                lost, refused, pause = True, True, min(SLOWEST, pause * GROWTH)
            except (UnreachableError, ProtocolError) as error:
                if not lost:
                    log.warning("%s lost (%s); retrying", node, error)
                    # The fault may be this peer's own link, and the node does not wait for long.
                    self._view.stir()
                pause = min(SLOWEST, pause * GROWTH) if lost else QUICK
                lost = True
            except RefusedError as refusal:
                if refusal.reason == Reason.DISPLACED:
                    raise UserError(
                        f"this peer is out of the federation: {refusal.detail}",
                        "its model stays usable; a plan without n, or tickets, keep every place",
                    ) from None
                if not await self._mismatches.gives_way(refusal, address):
                    await self._mismatches.judge(refusal, f"the {node}", address)
                pause = min(SLOWEST, pause * GROWTH)
            else:
                self._view.has_joined = True
                self._view.warn_if_unanswered(known.unanswered, "the bootstrap node")
                self._view.hear(known.updates, address, named=True)
                if lost:
                    log.info("%s found again", node)
                if lost and self._view.is_crowd:  # a lost answer may have had news
                    await self._ask_for_members(address)
                before, present = present, len(self._membership.living())
                pause = self._pause_after_answer(pause, before, present)
                lost = refused = False
            # After one broken connection, the node must still get this peer's last status.
            (self._lost.add if lost and was_lost else self._lost.discard)(address)
            resting = 0.0 if lost else began + RESTING - time.monotonic()
            longest = began + STARVED - time.monotonic()
            await self._activity.back_off(
                self._jittered(pause), resting, longest, self._is_back[address]
            )

    def _pause_after_answer(self, last: float, before: int, present: int) -> float:
        """Return the seconds until the next announcement, by the `last` pause and by how many
        others were present `before` and after it."""
        if self._view.is_crowd and self._membership.is_complete:
            return STEADY
        if present > before and not self._membership.is_complete:
            return min(STEADY, max(QUICK / 4, present / ANNOUNCEMENTS))
        if 0 < present == before:
            return min(STEADY, 3 * last)
        return QUICK

    async def _seek(self) -> None:
        """Exchange the membership with live peers, and look for those named, remembered or lost."""
        pause, complained = QUICK, False
        compared = time.monotonic()
        while self._view.own.state is State.ALIVE:
            await self._mismatches.check_foreign()
            living = [record.control for record in self._membership.living()]
            # The membership forgets the dead; a partition may last for longer than that.
            self._remembered |= {m.record.index: m.record.control for m in self._view.members()}
            # Where a person says that others are, this peer itself may be by mistake only.
            lost = {*self._remembered.values()} - {self._view.own.record.control} | self._view.given
            lost -= {*living}
            is_resting = self._activity.is_resting
            chosen = self._next_sought(lost, SEEK_AT_ONCE if is_resting or not living else 1)
            if time.monotonic() >= compared + (COMPARE if is_resting else self._between_views()):
                compared = time.monotonic()
                chosen += self._draw([record.control for record in self._view.watched()], 1)
            admitted = await asyncio.gather(*(self._exchange_views(a) for a in chosen))
            if chosen and not living and not any(admitted) and not complained:
                log.error(NOT_ADMITTED, "the known peers do")
                complained = True
            if living:
                pause, complained = STEADY, False
            else:
                pause = QUICK if self._membership.living() else min(SLOWEST, pause * GROWTH)
            resting = self._jittered(SLOWEST if lost else COMPARE) if living else 0.0
            await self._activity.back_off(self._jittered(pause), resting, SLOWEST)

    def _between_views(self) -> float:
        """Return the fewest seconds between two exchanges of views with live peers.

        The longer a crowd's views are, the rarer they travel. Before the start they are urgent,
        unless a bootstrap node tells who comes.
        """
        has_node = len(self._lost) < len(self.nodes)
        if not self._view.is_crowd or not (has_node or self._view.own.status.reached):
            return 0.0
        size = min(len(self._membership.living()), MAX_UPDATES)
        return STEADY * size / FEW * self._activity.strain.slowdown

    def _next_sought(self, lost: set[str], size: int) -> list[str]:
        """Return up to `size` addresses, by turns: those gone for good must not hide the others."""
        shuffled = self._draw(sorted(lost), len(lost))
        self._sought = {address: self._sought.get(address, 0.0) for address in shuffled}
        chosen = sorted(shuffled, key=self._sought.__getitem__)[:size]
        self._sought |= dict.fromkeys(chosen, time.monotonic())
        return chosen

    async def _exchange_views(self, address: str) -> bool:
        """Exchange the whole membership with another peer.

        Returns False when the other peer says that it does not admit this one.
        """
        holder = next(
            (m.record.peer for m in self._view.members() if m.record.control == address), ""
        )
        try:
            pong = await self._view.ping(
                address, fitting(self._membership.everyone(to=holder)), RENDEZVOUS_TIMEOUT, of=None
            )
            if pong.updates[0].record.peer == self._view.own.record.peer:
                if not self._view.duplicates.is_elsewhere(pong.updates[0].record):
                    self._view.given.discard(address)
                self._remembered = {i: a for i, a in self._remembered.items() if a != address}
                return True
            known, _ = await self._transport.request(
                address, Members(), timeout=RENDEZVOUS_TIMEOUT, of=pong.sender
            )
            self._view.hear(known.updates, address, liable=self._view.living_at(address))
        except RefusedError as refusal:
            fatal = address in self._view.given
            # Where there is a bootstrap node, its members' weights count.
            may_round = refusal.reason == Reason.MODEL_MISMATCH and (fatal or not self.nodes)
            if may_round and await self._mismatches.gives_way_to_peer(address):
                return True
            await self._mismatches.judge(refusal, f"the peer at {address}", address, fatal=fatal)
        except VersionError:
            pass  # the transport has named it
        except ProtocolError as error:
            if (record := self._view.living_at(address)) is not None:
                self._view.reputation.misbehaved(record, str(error), Offence.MALFORMED)
            else:
                self._transport.blame(Fault.CONTENT, address, f"{address}: {error}")
        except NotAdmittedError:
            self._check_own_file()
            return False
        except UnreachableError:
            pass
        return True

    def _check_own_file(self) -> None:
        """Raise UserError if this peer's file explains a refusal: others may have read it first."""
        if self._transport.credentials is not None:
            self._transport.credentials.refresh()
            self._transport.credentials.check()

    def _draw(self, addresses: Sequence[str], size: int) -> list[str]:
        chosen = self._rng.permutation(len(addresses))[:size]
        return [addresses[int(i)] for i in chosen]

    def _jittered(self, pause: float) -> float:
        """Return about `pause` seconds, so that peers do not synchronise."""
        return pause * float(self._rng.uniform(0.5, 1.5))
