"""The federation as one peer sees it: whom it knows, and how it takes in what others say."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, TypeVar

from peer.base.tasks import wait_at_most
from peer.errors import GivenUpError, MisdirectedError, ProtocolError, UnreachableError
from peer.network.security.offences import Offence
from peer.network.swarm.duplicates import Duplicates
from peer.network.swarm.member import PRESENT, Change
from peer.network.swarm.member_log import MemberLog
from peer.network.swarm.membership import Membership
from peer.network.swarm.reputation import Reputation
from peer.network.swarm.rings import FEW
from peer.network.transport.transport import Transport
from peer.network.wire.address import is_key_address, place, remedy_for
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord, Status, Update
from peer.network.wire.messages import Ping, Pong
from peer.plan import Plan

if TYPE_CHECKING:
    import numpy as np


Item = TypeVar("Item")

GOSSIP = 10
"""Updates that ride on a ping."""
PING_REPEATS = 3
"""[choice] How often a ping is sent again that this peer has cut off itself. Without a bound, a
member could hold it for ever by saying again and again that it has restarted."""
LAST_ANSWER = 1.0
"""Seconds for which the connections stay open to a member of a crowd that has left at the end."""
LEAST_SAMPLE = 3
"""With fewer peers, a single one could decide their median."""

_BREAKS = (
    Change.DEAD,
    Change.LEFT,
    Change.MOVED,
    Change.RESTARTED,
    Change.EXPELLED,
    Change.UNREACHABLE,
)
"""Changes after which nothing comes any more by the connections there are."""


class View:
    """The base of `Swarm`, whose docstring explains the arguments. Its loops keep it up to date."""

    def __init__(
        self,
        transport: Transport,
        plan: Plan,
        own: PeerRecord,
        *,
        duplicates: Duplicates,
        rng: np.random.Generator,
        reach: frozenset[int] | None,
    ) -> None:
        self.transport, self.settings, self.duplicates = transport, plan.network, duplicates
        self.membership = Membership(
            own,
            settings=plan.network,
            n=plan.n,
            rounds=plan.horizon,
            rng=rng,
            now=time.monotonic(),
            credentials=transport.credentials,
            reach=reach,
        )
        self.reputation = Reputation(transport, plan.network.ban_score)
        self.given: set[str] = set()
        """The addresses of the peers that a person named."""
        self.has_joined = False
        self.may_agree_again = False
        """Whether this peer gives up its encoding for that of a bootstrap node's members."""
        self.passed_over: frozenset[int] = frozenset()
        """The peers that this one's rounds do not wait for, because they are late."""
        self.dependants: set[str] = set()
        """The ids of those that may wait for this peer's end, and must get its farewell."""
        self._waits: dict[asyncio.Timeout, int] = {}
        self._seen = self.membership.version
        self._seen_roll = self.membership.roll
        self._log = MemberLog()
        self._seen_own = self.membership.own
        self._changed = asyncio.Event()

    @property
    def own(self) -> Update:
        """This peer's own record and status."""
        return self.membership.own

    @property
    def is_double(self) -> bool:
        """Whether this peer's state directory is a copy of that of another, running process."""
        return self.duplicates.found

    @property
    def is_crowd(self) -> bool:
        """Whether there are too many others to ask each, or to stay connected to each."""
        return self.membership.is_crowd

    def watched(self) -> list[PeerRecord]:
        """Return the records of those that this peer probes by turns, by index."""
        return [own.record for own in map(self.member, self.membership.watched()) if own]

    def sample(self, indices: list[int]) -> list[int]:
        """Return those of some members by which to judge how far they all are.

        In a crowd these are the watched, because only their status is fresh.
        """
        if not self.is_crowd:
            return indices
        watched = sorted(set(self.membership.watched()).intersection(indices))
        return watched if len(watched) >= LEAST_SAMPLE else indices[:FEW]

    def known(self, t: int) -> list[int]:
        """Return the sorted indices of the others in round `t`: alive or suspect, reachable."""
        return self.membership.known(t)

    def met(self, t: int, needed: int = 0) -> list[int]:
        """Return those of `known` that have answered at their addresses; the others are asked.

        In a crowd, only the watched must have answered. They change with every join, so they are
        not asked before the `needed` number of peers is there.
        """
        unreached = self.membership.unreached()
        if needed <= max(FEW, len(self.known(t))) + 1:
            for index in unreached:
                self.doubt(index)
        return [index for index in self.known(t) if index not in unreached]

    def is_unreachable(self, index: int) -> bool:
        """Return whether a peer lives, but nobody answers where it says that it is."""
        return self.membership.is_unreachable(index)

    def trusted(self, t: int) -> list[int]:
        """Return `known` but for those that are left out of exchanges, because of offences."""
        left_out = self.left_out()
        return [index for index in self.known(t) if index not in left_out]

    def left_out(self) -> list[int]:
        """Return the sorted indices of those that are left out of exchanges now."""
        if not self.reputation.has_left_out:
            return []
        return [m.record.index for m in self.members() if self.reputation.left_out(m.record)]

    def member(self, index: int) -> Update | None:
        """Return what is believed of the peer of an index, None when it was never heard of."""
        return self.membership.member(index)

    def members(self) -> list[Update]:
        """Return what is believed of all others, the dead and departed included, by index."""
        return self.membership.members()

    def index_of(self, who: str) -> int | None:
        """Return the index of a peer by its id or one of its addresses, None if it is unknown."""
        return self.membership.index_of(who)

    async def changed(self, timeout: float) -> None:  # noqa: ASYNC109 - a time-out is no error here
        """Wait until the membership or anyone's status changes, for at most `timeout` seconds."""
        await wait_at_most(self._changed, timeout)

    def set_status(self, status: Status) -> None:
        """Set this peer's status; the others get it with the next messages."""
        self.membership.set_status(status)
        self.notify()

    def set_first_round(self, t: int) -> None:
        """Set the first round in which this peer takes part."""
        self.membership.set_first_round(t)
        self.notify()

    def note_status(self, index: int, status: Status) -> None:
        """Note the status that a peer has sent of itself."""
        self.membership.note_status(index, status)
        self.notify()

    def hear(
        self,
        updates: Sequence[Update],
        teller: str,
        *,
        liable: PeerRecord | None = None,
        named: bool = False,
    ) -> None:
        """Take in what somebody believes of others, as a rumour.

        What no honest peer passes on is an offence of the `liable` sender, if one is certain.
        `named`: a person named the sender.
        """
        self._report_fabrication(updates, liable)
        updates = [update for update in updates if not self.duplicates.note(update, named)]
        self._note_lies(self.membership.hear(updates, time.monotonic()), teller)
        self.has_joined = self.has_joined or bool(self.membership.living())
        self.notify()

    def unreachable(self, index: int, address: str, error: UnreachableError) -> None:
        """Report that a request to a peer at `address` failed: it is probed next, there as well."""
        member = self.member(index)
        if member is not None and isinstance(error, MisdirectedError):
            self.misdirected(member.record, address, error)
        self.membership.unreachable(index, address)
        self.stir()

    def doubt(self, index: int) -> None:
        """Report that a peer may be gone: it is probed next."""
        self.membership.unreachable(index)
        self.stir()

    def stir(self) -> None:
        """End the rest for as long as news take to spread."""
        self.transport.activity.stir(self.membership.spreading)

    def answered(self, index: int, address: str) -> None:
        """Report that a peer itself answered at `address`."""
        member = self.member(index)
        if member is not None:
            self.membership.answered(member.record.peer, address)
        if self.membership.version != self._seen:
            self.notify()

    def misbehaved(self, index: int, detail: str, offence: Offence | None = None) -> None:
        """Count a bad answer of a peer, log it once, and note its `offence`, if it is one.

        A peer with too many offences is left out of exchanges for a while.
        """
        member = self.member(index)
        if member is not None:
            self.reputation.misbehaved(member.record, detail, offence)

    def overdue(self, index: int, detail: str) -> None:
        """Report that a peer lives but does not deliver: counted, and logged once."""
        self.transport.blame(Fault.OVERDUE, ("overdue", index), f"peer {index} {detail}")

    def pass_over(self, indices: Iterable[int]) -> None:
        """Replace `passed_over`, and end the waits for those peers."""
        self.passed_over = frozenset(indices)
        for wait, index in self._waits.items():
            if index in self.passed_over and wait.when() is None:
                wait.reschedule(0)

    def awaited(self) -> set[int]:
        """Return the indices of those for which `unless_passed_over` waits at the moment."""
        return set(self._waits.values())

    async def unless_passed_over(
        self, index: int, fetch: Callable[[int], Awaitable[Item]]
    ) -> Item | None:
        """Return what `fetch` gets of a peer, or None as soon as that peer is passed over."""
        if index in self.passed_over:
            return None
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits[wait] = index
                return await fetch(index)
        except TimeoutError:
            if not wait.expired():
                raise
            return None
        finally:
            del self._waits[wait]

    async def ping(
        self, address: str, updates: Sequence[Update], patience: float, *, of: str | None
    ) -> Pong:
        """Ping an address; take in and return the answer's updates, its sender's first.

        Raises UnreachableError, RefusedError or ProtocolError.
        """
        pong = await self._send_ping(address, Ping(updates=tuple(updates)), patience, of)
        if not pong.updates or pong.plan != self.transport.plan:
            raise ProtocolError(f"{address} answers a ping by an empty or foreign pong")
        own, *others = pong.updates
        if own.record.peer != pong.sender:
            raise ProtocolError(f"{address} answers a ping in the name of another")
        self.warn_if_unanswered(pong.unanswered, f"peer {own.record.index}")
        if pong.unanswered:  # only its own pings keep an unreachable peer alive
            self.stir()
        named = address in self.given
        if own.record.peer == self.own.record.peer:
            self.duplicates.note(own, named)
            return pong
        self._report_fabrication(pong.updates, self.living_at(address))
        self._note_lies(self.membership.confirm(own, address, time.monotonic()), own.record.peer)
        self.hear(others, own.record.peer, named=named)
        return pong

    async def _send_ping(self, address: str, ping: Ping, patience: float, of: str | None) -> Pong:
        """Send a ping, and send it again if this peer cuts it off while a member answers there.

        The news of a restart closes the connections to a member, and comes with an answer of that
        member. Another ping that is under way at that moment must not count as its silence.
        """
        repeats = 0
        while True:
            try:
                pong, _ = await self.transport.request(address, ping, timeout=patience, of=of)
            except GivenUpError:
                member = self.living_at(address)
                if member is None or self.is_unreachable(member.index) or repeats == PING_REPEATS:
                    raise
                repeats += 1
            else:
                return pong

    def living_at(self, address: str) -> PeerRecord | None:
        """Return the live peer that is believed to answer at an address."""
        member = self.member(self.membership.roll.by_address.get(address, -1))
        if member is None or member.state not in PRESENT or member.record.control != address:
            return None
        return member.record

    def misdirected(self, target: PeerRecord, address: str, error: MisdirectedError) -> None:
        """Count, and log once a peer, that another answers at the address of a member.

        [choice] No offence: ports are given up and taken by others without anybody's fault.
        """
        where = f"peer {target.index}'s address {place(address)}"
        index = self.index_of(error.answered_by)
        if error.answered_by == self.own.record.peer:
            told = f"{where} is this peer's own"
        elif index is not None:
            told = f"who answers at {where} is peer {index}"
        elif error.answered_by:
            told = f"who answers at {where} is another, {error.answered_by}"
        else:
            told = f"who answers at {where} is no peer: a bootstrap node"
        self.transport.blame(
            Fault.MISDIRECTED, ("misdirected", target.peer), f"{told}: check its --advertise"
        )

    def warn_if_unanswered(self, addresses: Sequence[str], teller: str) -> None:
        """Log, once an address, that another finds nobody where this peer says that it is."""
        for address in {self.own.record.control, self.own.record.data}.intersection(addresses):
            remedy = remedy_for(address, is_own=True)
            self.transport.blame(
                Fault.UNREACHABLE, ("unanswered", address),
                f"others cannot reach this peer at {place(address)}, says {teller}: {remedy}",
            )  # fmt: skip

    def notify(self) -> None:
        """Log the membership's events, and wake the tasks that wait for a change."""
        self._log.sum_up(time.monotonic())
        for change, record in self.membership.drain_events():
            if change is Change.UNREACHABLE:
                where = " and ".join(map(place, self.membership.unanswered(record.peer)))
                fault = f"is alive, but nobody answers at {where}"
                if is_key_address(record.control):  # such an address is only the device's name
                    fault = "seems to run, but cannot be reached from here at the moment"
                self.transport.blame(
                    Fault.UNREACHABLE, ("unreachable", record.peer),
                    f"{self._title(record)} {fault}: {remedy_for(record.control)}",
                )  # fmt: skip
            else:
                self._log.note(self._title(record), change, time.monotonic())
            # Whoever waits for an answer from there waits in vain.
            if change in _BREAKS and not self._has_ended(record.index):
                self._break(record)
            elif change in _BREAKS:
                self.transport.spawn(self._break_after_last_answer(record), "last-answer")
        is_doubtful = self.transport.activity.is_resting and not self.membership.is_settled
        if is_doubtful or self.own != self._seen_own:
            self._seen_own = self.own
            self.stir()
        if self.membership.version != self._seen:
            # In a crowd there is always news of somebody's round, and nobody would come to rest.
            if not self.is_crowd or self.membership.roll is not self._seen_roll:
                self.stir()
            self._seen_roll = self.membership.roll
            self._seen = self.membership.version
            self._changed.set()
            self._changed = asyncio.Event()

    def _report_fabrication(self, updates: Sequence[Update], liable: PeerRecord | None) -> None:
        """Report an offence of the sender for updates that no honest peer would send."""
        fabrications = filter(None, map(self.membership.fabrication, updates))
        if liable is not None and (lie := next(fabrications, "")):
            self.reputation.misbehaved(liable, lie, Offence.LIED)

    def _note_lies(self, lies: Sequence[str], teller: str) -> None:
        for lie in lies:
            self.transport.blame(Fault.CONTENT, ("teller", teller), f"{teller}: {lie}")

    def _has_ended(self, index: int) -> bool:
        member = self.member(index)
        return member is not None and self.membership.is_expected_end(member)

    async def _break_after_last_answer(self, record: PeerRecord) -> None:
        """Its farewell may have overtaken the answer that all have finished."""
        await asyncio.sleep(LAST_ANSWER + self.transport.activity.strain.allowance)
        if self._has_ended(record.index):
            self._break(record)

    def _break(self, record: PeerRecord) -> None:
        """Close the connections to a peer, but for those to an address that another has as well."""
        others = [other for other in self.membership.living() if other.peer != record.peer]
        for address in (record.control, record.data):
            if all(address not in (other.control, other.data) for other in others):
                self.transport.forget(address)

    def _title(self, record: PeerRecord) -> str:
        credentials = self.transport.credentials
        name = "" if credentials is None else credentials.name_of(record.peer)
        return name or f"peer {record.index}"
