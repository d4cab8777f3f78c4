"""The failure detector of SWIM: it answers pings, and sends those that `Membership` asks for.

At rest a peer only *knocks* at its successor now and then, by a ping without gossip. So each is
watched by one other. A knock decides nothing: if it fails, the rest ends, and the probes decide.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto

from peer.base.tasks import Start
from peer.errors import (
    MisdirectedError,
    ProtocolError,
    RefusedError,
    UnreachableError,
    VersionError,
)
from peer.network.security.offences import Offence
from peer.network.swarm.view import GOSSIP, View
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT
from peer.network.wire.address import Answer, deserted, is_key_address
from peer.network.wire.fields import PeerRecord, Reason, Update
from peer.network.wire.messages import Done, Leave, Ping, PingRequest, Pong

KNOCK = 30.0
"""Seconds between two knocks."""


class _Contact(Enum):
    """The outcome of a ping."""

    ANSWER = auto()
    REFUSAL = auto()
    ANOTHER = auto()
    SILENCE = auto()


class Detector:
    """Finds out who of a view is alive, directly and through helpers."""

    def __init__(self, view: View) -> None:
        self._view, self._membership, self._transport = view, view.membership, view.transport

    def serve(self) -> None:
        """Answer pings and farewells from now on."""
        self._transport.router.add(Ping, self._answer_ping)
        self._transport.router.add(PingRequest, self._ping_for)
        self._transport.router.add(Leave, self._see_off)

    def _answer_ping(self, request: Ping) -> Pong:
        self._admit(request.sender, request.updates)
        return Pong(
            updates=self._membership.gossip(GOSSIP, to=request.sender),
            unanswered=self._membership.unanswered(request.sender),
        )

    def _admit(self, sender: str, updates: Sequence[Update]) -> None:
        """Take in a ping: the sender's update first, then rumours; none from a bootstrap node.

        Raises RefusedError.
        """
        if not updates:
            return
        if updates[0].record.peer != sender:
            raise RefusedError(Reason.BAD_REQUEST, "the first update must be the sender's own")
        record = updates[0].record
        objection = self._membership.objection(record)
        if objection is not None and sender != self._view.own.record.peer:
            # The holder of the index may be gone without anyone having noticed yet.
            self._view.doubt(record.index)
            if objection is Reason.INDEX_CLASH and record.index == self._view.own.record.index:
                objection = Reason.INDEX_HELD
            raise RefusedError(
                objection,
                f"the caller has index {record.index}, model {record.model} and schema "
                f"{record.schema_digest or 'none'}",
            )
        self._view.hear(updates, sender, liable=record if self._transport.proves_senders else None)
        self._membership.spoke(record, time.monotonic())

    async def _see_off(self, request: Leave) -> Done:
        """Ask a peer whether it leaves, as a message says: while it leaves it still answers.

        Raises RefusedError when the request speaks for another.
        """
        if request.update.record.peer != request.sender:
            raise RefusedError(Reason.BAD_REQUEST, "the update must be the sender's own")
        if self._view.is_crowd:  # silence then confirms it, if the sender is gone too soon
            self._view.hear([request.update], request.sender)
        for record in self._membership.living():
            if record.peer != request.sender:
                continue
            if await self._contact(record) is not _Contact.ANSWER:
                self._view.doubt(record.index)
            elif self._membership.is_present(request.sender):
                raise RefusedError(Reason.BAD_REQUEST, "it has not left")
        return Done()

    async def _ping_for(self, request: PingRequest) -> Pong:
        """Ping a member for another. Raises RefusedError when it is unknown or does not answer."""
        target = request.target
        found = [m for m in self._view.members() if m.record.control == target]
        if not found:
            raise RefusedError(Reason.UNREACHABLE, "not known here")
        # Where several say that they are at one address, whoever answers is passed on.
        of = found[0].record.peer if len(found) == 1 else None
        try:
            return await self._view.ping(
                target, (self._view.own,), self._view.settings.probe_timeout, of=of
            )
        except (UnreachableError, ProtocolError):
            if of in self._slow_members():  # its bytes arrive here, and perhaps nowhere else
                return Pong(updates=(found[0],))
            raise RefusedError(Reason.UNREACHABLE) from None

    async def run(self, start: Start, last_address: str | None) -> None:
        """Probe the members, and look for a copy of this peer at its `last_address`."""
        if last_address is not None:
            start(self._look_for_double(last_address, None, named=True), "look-for-copy")
        checked, credentials = 0, self._transport.credentials
        while True:
            if credentials is not None and credentials.version != checked:
                checked = credentials.version
                self._membership.expel()
            for peer in self._slow_members():
                self._membership.reprieve(peer, time.monotonic())
            resting = self._transport.activity.is_resting
            slowdown = self._transport.activity.strain.slowdown
            for target in self._membership.tick(
                time.monotonic(), resting=resting, slowdown=slowdown
            ):
                start(self._probe(target), f"probe-{target.index}")
            for address, double in self._view.duplicates.due():
                looking = self._look_for_double(address, double.update, named=double.named)
                start(looking, "look-for-copy")
            self._view.notify()
            if self._transport.activity.is_resting:
                await self._rest(start)
            else:
                await self._transport.activity.sleep(self._membership.tick_interval)

    def _slow_members(self) -> list[str]:
        """Return the ids of those whose bytes arrive, although their answers are late."""
        slow = self._transport.arrivals.slow(time.monotonic())
        living = self._membership.living() if slow else []
        return [record.peer for record in living if record.control in slow or record.data in slow]

    async def _rest(self, start: Start) -> None:
        """Sleep until the rest ends, or until a knock is due, and start that."""
        seconds = max(KNOCK, self._view.settings.probe_interval)
        due = time.monotonic() + seconds
        await self._transport.activity.pause(0.0, seconds)
        self._membership.rested(min(due, time.monotonic()))
        # A handshake through a relay would outlast the first probe of the next round.
        for record in self._view.watched():
            self._transport.keep(record.control)
        successor = self._membership.successor()
        if successor is not None and self._transport.activity.is_resting:
            start(self._knock(successor), "knock")

    async def _knock(self, target: PeerRecord) -> None:
        """Have a member probed unless it answers, and still knows this peer."""
        patience = max(RENDEZVOUS_TIMEOUT, self._membership.probe_timeout)
        with suppress(UnreachableError, RefusedError, ProtocolError):
            pong = await self._view.ping(target.control, (), patience, of=target.peer)
            if any(update.record.peer == self._view.own.record.peer for update in pong.updates):
                return
        self._view.doubt(target.index)

    async def _probe(self, target: PeerRecord) -> None:
        """Ping a member, directly and then through helpers, and report the outcome."""
        contact = await self._contact(target)
        if contact is _Contact.ANSWER:
            self._membership.ping_ok(target.peer)
            await self._probe_data(target)
            self._view.notify()
            return
        if contact is _Contact.SILENCE and target.peer in self._slow_members():
            self._membership.ping_ok(target.peer)
            self._membership.slow(target.peer, target.control)
            self._membership.slow(target.peer, target.data)
            return
        self._view.stir()
        if self._membership.rumoured_elsewhere(target.peer) and (
            contact is _Contact.ANOTHER
            or await deserted(target.control, self._view.settings.probe_timeout)
        ):
            self._membership.vacated(target.peer, time.monotonic())
            self._view.notify()
            return
        helpers = self._membership.ping_failed(target.peer, time.monotonic())
        is_deserted, *heard = await asyncio.gather(
            self._look(target, target.control, contact),
            *(self._ask_helper(helper, target) for helper in helpers),
        )
        if any(heard):
            self._membership.ping_ok(target.peer)
            self._membership.spoke(target, time.monotonic())
        elif helpers and self._is_own_link_full(heard):
            self._membership.ping_ok(target.peer)
        elif helpers:
            answered = any(answer is not None for answer in heard)
            self._membership.helpers_failed(target.peer, time.monotonic(), answered=answered)
        if is_deserted and not any(heard):
            self._membership.deserted(target.peer)
        self._view.notify()

    def _is_own_link_full(self, heard: Sequence[bool | None]) -> bool:
        """Tell whether no helper has answered in time, while a large reply trickles in."""
        is_alone = all(answer is None for answer in heard)
        return is_alone and self._transport.arrivals.is_trickling(time.monotonic())

    async def _contact(self, target: PeerRecord) -> _Contact:
        """Ping a member where it is, and return what came back."""
        updates = self._membership.gossip(GOSSIP, to=target.peer)
        patience = self._membership.probe_timeout
        try:
            await self._view.ping(target.control, updates, patience, of=target.peer)
        except RefusedError as refusal:
            passing = refusal.reason in (Reason.BUSY, Reason.NOT_YET)
            return _Contact.ANSWER if passing else _Contact.REFUSAL
        except VersionError:  # no offence, which would outlast its upgrade
            return _Contact.REFUSAL
        except ProtocolError as error:
            self._view.reputation.misbehaved(target, str(error), Offence.MALFORMED)
            return _Contact.REFUSAL
        except MisdirectedError as error:
            self._view.misdirected(target, target.control, error)
            return _Contact.ANOTHER
        except UnreachableError:
            return _Contact.SILENCE
        return _Contact.ANSWER

    async def _probe_data(self, target: PeerRecord) -> None:
        """Ping a member's data address, if a request there has failed."""
        if target.data == target.control or not self._membership.doubts(target.peer, target.data):
            return
        self._membership.spoke(target, time.monotonic())
        contact = _Contact.ANSWER
        try:
            await self._transport.request(
                target.data,
                Ping(updates=()),
                timeout=self._membership.probe_timeout,
                of=target.peer,
            )
        except (RefusedError, ProtocolError):
            pass
        except MisdirectedError as error:
            self._view.misdirected(target, target.data, error)
            contact = _Contact.ANOTHER
        except UnreachableError:
            contact = _Contact.SILENCE
        if contact is _Contact.ANSWER:
            self._membership.answered(target.peer, target.data)
        else:
            await self._look(target, target.data, contact)

    async def _look(self, target: PeerRecord, address: str, contact: _Contact) -> bool:
        """Find out whether a member that did not answer at an address exists there at all.

        Returns whether its host says that it does not.
        """
        silent = contact is _Contact.SILENCE
        patience = self._view.settings.probe_timeout
        answer = await self._transport.what_answers(address, patience) if silent else None
        arrivals = self._transport.arrivals
        now = time.monotonic()
        is_full = any(arrivals.may_be_full(own, now) for own in (target.control, target.data))
        # Of a key address the answer may be old, and an emulated network does not hinder it.
        runs = answer is Answer.ZEROMQ and not (is_key_address(address) or self._transport.shaper)
        if runs and self._membership.excuses_silence(target.peer, now):
            arrivals.note_slow(address, now)
        if answer is Answer.ZEROMQ or (silent and is_full):
            self._membership.slow(target.peer, address)
        elif silent or contact is _Contact.ANOTHER:
            self._membership.absent(target.peer, address, now)
        return answer is Answer.REFUSED

    async def _ask_helper(self, helper: PeerRecord, target: PeerRecord) -> bool | None:
        """Return whether a helper heard the target; None when the helper did not answer itself."""
        patience = self._view.settings.probe_timeout + self._membership.probe_timeout
        try:
            pong, _ = await self._transport.request(
                helper.control, PingRequest(target=target.control), timeout=patience, of=helper.peer
            )
        except RefusedError:
            return False
        except ProtocolError as error:
            # No offence: what is wrong may be the target's, as the helper passed it on.
            self._view.reputation.misbehaved(helper, str(error))
            return None
        except UnreachableError:
            return None
        if not pong.updates:
            return None
        if pong.updates[0].record.peer != target.peer:
            return False
        self._view.hear(pong.updates, helper.peer)
        return True

    async def _look_for_double(self, address: str, update: Update | None, *, named: bool) -> None:
        """Look whether another process of this peer is at an address; take in `update` if none is.

        Raises UserError when this process has to end.
        """
        gone = await self._view.duplicates.ask(address, update, named=named)
        if gone and update is not None:
            self._membership.hear([update], time.monotonic())
            self._view.notify()
