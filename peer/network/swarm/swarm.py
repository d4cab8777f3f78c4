"""The driver of `Membership`: sends and answers its pings and announcements over a `Transport`.

Three kinds of loops run as long as the peer. One drives the failure detector. One for each
bootstrap node announces this peer there. One exchanges the whole membership with a random live
peer, and with a random peer that a person named, that this peer remembers, or that it declared
dead: else the halves of a healed partition would never meet again.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import TYPE_CHECKING

from peer.base.tasks import wait_at_most
from peer.errors import (
    MisdirectedError,
    ModelMismatchError,
    NotAdmittedError,
    ProtocolError,
    RefusedError,
    UnreachableError,
    UserError,
)
from peer.network.security.offences import Offence
from peer.network.swarm.duplicates import Duplicates
from peer.network.swarm.membership import Change, Membership
from peer.network.swarm.reputation import Reputation
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.address import (
    Answer,
    deserted,
    dial_address,
    node_title,
    parse_address,
    place,
)
from peer.network.wire.counters import Fault
from peer.network.wire.description import describe, open_description, parting
from peer.network.wire.messages import (
    DISPLACED,
    GREETING,
    MAX_DESCRIPTION,
    Announce,
    Describe,
    Description,
    Done,
    Known,
    Leave,
    Members,
    PeerRecord,
    Ping,
    PingRequest,
    Pong,
    Reason,
    Response,
    State,
    Status,
    Update,
    fitting,
    split,
)
from peer.plan import NetworkPlan

if TYPE_CHECKING:
    import numpy as np

    from peer.data.dataset.schema import Schema
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)
members_log = logging.getLogger("peer.network.swarm.members")
"""Who comes and goes: n lines at each of n peers, which not everybody wants to see."""

GROWTH = 1.6
"""By which the pause grows after a failure."""
NOT_ADMITTED = (
    "%s not admit this peer: its key was revoked, or its federation file differs from theirs; "
    "retrying"
)
GOSSIP = 10
"""Updates that ride on a ping."""
QUICK = 1.0
"""Seconds between rendezvous while others are still turning up."""
STEADY = 5.0
"""Seconds between rendezvous otherwise."""
SLOWEST = 60.0
"""Seconds that the growing pauses between failures end at."""
SEEK_AT_ONCE = 4
"""Addresses tried at a time while nobody is known."""
SCHEMA_PATIENCE = 5.0
"""Seconds for which a peer waits for one with its schema, where all present ones have another."""
CLASH_PATIENCE = 30.0
"""Seconds for which another may hold a new peer's index: its former self, not yet declared dead."""
MEET_AT_ONCE = 64
"""Peers that have not answered yet that are asked at a time, before the start."""
LAST_WORD = 5.0
"""Seconds for which a peer tries to tell a bootstrap node that it has finished."""
FAREWELLS = 64
"""Peers that are told of a departure at most; gossip tells the others."""

_LEVELS = {
    Change.DEAD: logging.WARNING,
    # A rumour of a departure is a suspicion until the peer itself is heard or asked.
    Change.SUSPECTED: logging.DEBUG,
    Change.REFUTED: logging.DEBUG,
}
_BREAKS = (
    Change.DEAD,
    Change.LEFT,
    Change.MOVED,
    Change.RESTARTED,
    Change.EXPELLED,
    Change.UNREACHABLE,
)
"""Changes after which nothing comes any more by the connections there are."""
MISFITS = {
    Reason.PLAN_MISMATCH: "follows another plan",
    Reason.SCHEMA_MISMATCH: "means something else by inputs or classes",
    Reason.MODEL_MISMATCH: "has another model, or the same with other initial weights",
    Reason.INDEX_CLASH: "knows another peer by this peer's index",
    Reason.INDEX_HELD: "has this peer's index itself",
}
MISFIT_HINT = "plan, model and index must fit those of the federation"


_SCHEMA_HINT = (
    "column names, class names, image size and colour mode, vocabulary and scale must be the same "
    "at every peer"
)


class _Contact(Enum):
    """The outcome of a ping."""

    ANSWER = auto()
    REFUSAL = auto()
    ANOTHER = auto()
    SILENCE = auto()


class Swarm:
    """The federation as one peer sees it, kept up to date by `run`.

    Args:
        transport: of this peer; its messages are stamped with this peer's id and plan from now on.
        plan_digest: digest of the plan; messages of another are refused.
        own: this peer's record.
        n: of the plan. rounds: its `horizon`. settings: its numbers for the network.
        bootstrap, peers: addresses as people write them. remembered: records of an earlier run.
        formerly: where this peer was in its last life, if it is elsewhere now.
        schema: what inputs and classes mean here, None where that is not known.
        credentials: in a federation with keys, the same as the transport's.
        rng: of probe order, helpers, jitter. reach: see Membership. clock: monotonic seconds.

    Raises UserError when an address cannot be dialled.
    """

    def __init__(
        self,
        *,
        transport: Transport,
        plan_digest: str,
        own: PeerRecord,
        n: int,
        rounds: int,
        settings: NetworkPlan,
        bootstrap: Sequence[str] = (),
        peers: Sequence[str] = (),
        remembered: Sequence[PeerRecord] = (),
        formerly: str | None = None,
        schema: Schema | None = None,
        credentials: Credentials | None = None,
        rng: np.random.Generator,
        reach: frozenset[int] | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        parse_address(own.control)
        self._transport = transport
        self._plan = plan_digest
        self._bootstrap = [dial_address(address) for address in bootstrap]
        self._given = {dial_address(address) for address in peers}
        self._remembered = {record.index: record.control for record in remembered}
        self._settings = settings
        self._rng = rng
        self._clock = clock
        self._membership = Membership(
            own,
            settings=settings,
            n=n,
            rounds=rounds,
            rng=rng,
            now=clock(),
            credentials=credentials,
            reach=reach,
        )
        self._reputation = Reputation(transport, settings.ban_score, clock)
        self._credentials = credentials
        self._formerly = formerly
        self._doubles = Duplicates(
            transport,
            lambda: self.own,
            told=bool(bootstrap),
            probe_timeout=settings.probe_timeout,
            clock=clock,
        )
        self._schema = schema
        self._description = None if schema is None else describe(schema)
        self._joined = False
        self._lost: set[str] = set()
        """The bootstrap nodes that have not answered the last announcement."""
        self._foreign: dict[str, str] = {}
        """Where those are that a broker tells of, and that have another schema, by peer id."""
        self._clash_since: float | None = None
        self._parted_since: float | None = None
        self._seen = self._membership.version
        self._changed = asyncio.Event()
        self._is_back = asyncio.Event()
        transport.introduce(sender=own.peer, plan=plan_digest)

    # What the owner asks and tells.

    @property
    def own(self) -> Update:
        """This peer's own record and status."""
        return self._membership.own

    @property
    def is_double(self) -> bool:
        """Whether this peer's state directory is a copy of that of another, running process."""
        return self._doubles.found

    def known(self, t: int) -> list[int]:
        """Return the sorted indices of the others in round `t`: alive or suspect, reachable."""
        return self._membership.known(t)

    def met(self, t: int) -> list[int]:
        """Return those of `known` that have answered at their addresses; some others are asked."""
        unreached = self._membership.unreached()
        for index in unreached[:MEET_AT_ONCE]:
            self._membership.unreachable(index)
        return [index for index in self.known(t) if index not in unreached]

    def is_unreachable(self, index: int) -> bool:
        """Return whether a peer lives, but nobody answers where it says that it is."""
        return self._membership.is_unreachable(index)

    def trusted(self, t: int) -> list[int]:
        """Return `known` but for those that are left out of exchanges, because of offences."""
        left_out = self.left_out()
        return [index for index in self.known(t) if index not in left_out]

    def left_out(self) -> list[int]:
        """Return the sorted indices of those that are left out of exchanges now."""
        return [m.record.index for m in self.members() if self._reputation.left_out(m.record)]

    def member(self, index: int) -> Update | None:
        """Return what is believed of the peer of an index, None when it was never heard of."""
        return self._membership.member(index)

    def members(self) -> list[Update]:
        """Return what is believed of all others, the dead and departed included, by index."""
        return self._membership.members()

    def index_of(self, who: str) -> int | None:
        """Return the index of a peer by its id or one of its addresses, None if it is unknown."""
        for update in self._membership.members():
            record = update.record
            if who in (record.peer, record.control, record.data):
                return record.index
        return None

    async def changed(self, timeout: float) -> None:  # noqa: ASYNC109 - a time-out is no error here
        """Wait until the membership or anyone's status changes, for at most `timeout` seconds."""
        await wait_at_most(self._changed, timeout)

    def set_status(self, status: Status) -> None:
        """Set this peer's status; the others get it with the next messages."""
        self._membership.set_status(status)

    def set_first_round(self, t: int) -> None:
        """Set the first round in which this peer takes part."""
        self._membership.set_first_round(t)

    def note_status(self, index: int, status: Status) -> None:
        """Note the status that a peer has sent of itself."""
        self._membership.note_status(index, status)
        self._notify()

    def introduce(self, update: Update) -> None:
        """Take in the record that a peer has published at a broker."""
        record = update.record
        if self._membership.objection(record) is Reason.SCHEMA_MISMATCH:
            self._foreign[record.peer] = record.control
        self.hear([update], record.peer)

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
        updates = [update for update in updates if not self._doubles.note(update, named)]
        self._note_lies(self._membership.hear(updates, self._clock()), teller)
        self._joined = self._joined or bool(self._membership.living())
        self._notify()

    def unreachable(self, index: int, address: str, error: UnreachableError) -> None:
        """Report that a request to a peer at `address` failed: it is probed next, there as well."""
        member = self.member(index)
        if member is not None and isinstance(error, MisdirectedError):
            self._misdirected(member.record, address, error)
        self._membership.unreachable(index, address)

    def doubt(self, index: int) -> None:
        """Report that a peer may be gone: it is probed next."""
        self._membership.unreachable(index)

    def answered(self, index: int, address: str) -> None:
        """Report that a peer itself answered at `address`."""
        member = self.member(index)
        if member is not None:
            self._membership.answered(member.record.peer, address)

    def misbehaved(self, index: int, detail: str, offence: Offence | None = None) -> None:
        """Count a bad answer of a peer, log it once, and note its `offence`, if it is one.

        A peer with too many offences is left out of exchanges for a while.
        """
        member = self.member(index)
        if member is not None:
            self._reputation.misbehaved(member.record, detail, offence)

    def overdue(self, index: int, detail: str) -> None:
        """Report that a peer lives but does not deliver: counted, and logged once."""
        self._transport.blame(Fault.OVERDUE, ("overdue", index), f"peer {index} {detail}")

    async def run(self) -> None:
        """Keep the membership; never returns.

        Raises UserError when this peer's plan, model or index does not fit the federation. After it
        has joined, such refusals are only counted and logged: one odd peer must not end others.
        """
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._detect(tasks), name="detect-failures")
                tasks.create_task(self._seek(), name="seek-peers")
                if self._formerly is not None:
                    tasks.create_task(self._look_for_double(self._formerly, None, named=True))
                for address in self._bootstrap:
                    tasks.create_task(self._announce(address), name=f"announce-{address}")
        except BaseExceptionGroup as group:
            for error in group.exceptions:
                if isinstance(error, UserError):
                    raise error from None
            raise

    async def report(self) -> None:
        """Announce this peer's last status until the bootstrap nodes have it, or count as lost.

        `leave` tries only once, and a node that misses the end shows the peer as left or dead.
        """

        async def tell(address: str) -> None:
            while address not in self._lost:
                with suppress(UnreachableError):
                    message = Announce(update=self.own)
                    await self._transport.request(address, message, timeout=RENDEZVOUS_TIMEOUT)
                    return
                await asyncio.sleep(QUICK / 4)

        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_WORD):
                await asyncio.gather(*map(tell, self._bootstrap), return_exceptions=True)

    async def leave(self) -> None:
        """Tell the others that this peer leaves; takes a second at most.

        A copy of a running peer says nothing: the original stays.
        """
        if self._doubles.found:
            return
        self._membership.leave()
        message = Leave(update=self.own)
        living = [record.control for record in self._membership.living()]
        addresses = self._draw(living, FAREWELLS) + self._bootstrap
        await asyncio.gather(
            *(self._transport.request(address, message, timeout=1.0) for address in addresses),
            return_exceptions=True,
        )

    # What others ask.

    def serve(self) -> None:
        """Answer the other peers from now on."""
        router = self._transport.router
        router.add(Ping, self._answer_ping)
        router.add(PingRequest, self._ping_for)
        router.add(Members, self._answer_members)
        router.add(Describe, self._describe)
        router.add(Leave, self._see_off)

    def _answer_ping(self, request: Ping) -> Pong:
        self._admit(request.sender, request.updates)
        return Pong(
            updates=self._membership.gossip(GOSSIP, to=request.sender),
            unanswered=self._membership.unanswered(request.sender),
        )

    def _answer_members(self, request: Members) -> Known:
        return Known(updates=fitting(self._membership.everyone(to=request.sender)))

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
        if objection is not None and sender != self.own.record.peer:
            # The holder of the index may be gone without anyone having noticed yet.
            self._membership.unreachable(record.index)
            if objection is Reason.INDEX_CLASH and record.index == self.own.record.index:
                objection = Reason.INDEX_HELD
            raise RefusedError(
                objection,
                f"index {record.index}, model {record.model}, schema {record.schema_digest}",
            )
        self.hear(updates, sender, liable=record if self._transport.proves_senders else None)
        self._membership.spoke(record, self._clock())

    def _describe(self, _: Describe) -> Response:
        if self._description is None:
            raise RefusedError(Reason.GONE, "no schema to show")
        reply = Description(index=self.own.record.index, size=len(self._description))
        return reply, split(self._description)

    async def _see_off(self, request: Leave) -> Done:
        """Ask a peer whether it leaves, as a message says: while it leaves it still answers.

        Raises RefusedError when the request speaks for another.
        """
        if request.update.record.peer != request.sender:
            raise RefusedError(Reason.BAD_REQUEST, "the update must be the sender's own")
        for record in self._membership.living():
            if record.peer != request.sender:
                continue
            if await self._contact(record) is not _Contact.ANSWER:
                self._membership.unreachable(record.index)
            elif self._membership.is_present(request.sender):
                raise RefusedError(Reason.BAD_REQUEST, "it has not left")
        return Done()

    async def _ping_for(self, request: PingRequest) -> Pong:
        """Ping a member for another. Raises RefusedError when it is unknown or does not answer."""
        if (target := request.target) == GREETING.target:
            return Pong(updates=())
        found = [m.record for m in self.members() if m.record.control == target]
        if not found:
            raise RefusedError(Reason.UNREACHABLE, "not known here")
        try:
            # Where several say that they are at one address, whoever answers is passed on.
            of = found[0].peer if len(found) == 1 else None
            return await self._ping(target, (self.own,), self._settings.probe_timeout, of=of)
        except (UnreachableError, ProtocolError):
            raise RefusedError(Reason.UNREACHABLE) from None

    # The failure detector.

    async def _detect(self, tasks: asyncio.TaskGroup) -> None:
        checked = 0
        while True:
            if self._credentials is not None and self._credentials.version != checked:
                checked = self._credentials.version
                self._membership.expel()
            for target in self._membership.tick(self._clock()):
                tasks.create_task(self._probe(target), name=f"probe-{target.index}")
            for address, double in self._doubles.due():
                tasks.create_task(self._look_for_double(address, double.update, named=double.named))
            self._notify()
            await asyncio.sleep(self._membership.tick_interval)

    async def _probe(self, target: PeerRecord) -> None:
        """Ping a member, directly and then through helpers, and report the outcome."""
        membership = self._membership
        contact = await self._contact(target)
        if contact is _Contact.ANSWER:
            membership.ping_ok(target.peer)
            await self._probe_data(target)
            self._notify()
            return
        if membership.rumoured_elsewhere(target.peer) and (
            contact is _Contact.ANOTHER
            or await deserted(target.control, self._settings.probe_timeout)
        ):
            membership.vacated(target.peer, self._clock())
            self._notify()
            return
        helpers = membership.ping_failed(target.peer, self._clock())
        _, *heard = await asyncio.gather(
            self._look(target, target.control, contact),
            *(self._ask_helper(helper, target) for helper in helpers),
        )
        if any(heard):
            membership.ping_ok(target.peer)
            membership.spoke(target, self._clock())
        elif helpers:
            answered = any(answer is not None for answer in heard)
            membership.helpers_failed(target.peer, self._clock(), answered=answered)
        self._notify()

    async def _contact(self, target: PeerRecord) -> _Contact:
        """Ping a member where it is, and return what came back."""
        updates = self._membership.gossip(GOSSIP, to=target.peer)
        patience = self._membership.probe_timeout
        try:
            await self._ping(target.control, updates, patience, of=target.peer)
        except RefusedError as refusal:
            passing = refusal.reason in (Reason.BUSY, Reason.NOT_YET)
            return _Contact.ANSWER if passing else _Contact.REFUSAL
        except ProtocolError as error:
            self._reputation.misbehaved(target, str(error), Offence.MALFORMED)
            return _Contact.REFUSAL
        except MisdirectedError as error:
            self._misdirected(target, target.control, error)
            return _Contact.ANOTHER
        except UnreachableError:
            return _Contact.SILENCE
        return _Contact.ANSWER

    async def _probe_data(self, target: PeerRecord) -> None:
        """Ping a member's data address, if a request there has failed."""
        membership = self._membership
        if target.data == target.control or not membership.doubts(target.peer, target.data):
            return
        membership.spoke(target, self._clock())
        contact = _Contact.ANSWER
        try:
            await self._transport.request(
                target.data, Ping(updates=()), timeout=membership.probe_timeout, of=target.peer
            )
        except (RefusedError, ProtocolError):
            pass
        except MisdirectedError as error:
            self._misdirected(target, target.data, error)
            contact = _Contact.ANOTHER
        except UnreachableError:
            contact = _Contact.SILENCE
        if contact is _Contact.ANSWER:
            membership.answered(target.peer, target.data)
        else:
            await self._look(target, target.data, contact)

    async def _look(self, target: PeerRecord, address: str, contact: _Contact) -> None:
        """Find out whether a member that did not answer at an address exists there at all."""
        silent = contact is _Contact.SILENCE
        patience = self._settings.probe_timeout
        answer = await self._transport.what_answers(address, patience) if silent else None
        if answer is Answer.ZEROMQ:
            self._membership.slow(target.peer, address)
        elif silent or contact is _Contact.ANOTHER:
            self._membership.absent(target.peer, address, self._clock())

    def _misdirected(self, target: PeerRecord, address: str, error: MisdirectedError) -> None:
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
        self._transport.blame(
            Fault.MISDIRECTED, ("misdirected", target.peer), f"{told}: check its --advertise"
        )

    async def _ask_helper(self, helper: PeerRecord, target: PeerRecord) -> bool | None:
        """Return whether a helper heard the target; None when the helper did not answer itself."""
        patience = self._settings.probe_timeout + self._membership.probe_timeout
        try:
            pong, _ = await self._transport.request(
                helper.control, PingRequest(target=target.control), timeout=patience, of=helper.peer
            )
        except RefusedError:
            return False
        except ProtocolError as error:
            # No offence: what is wrong may be the target's, as the helper passed it on.
            self._reputation.misbehaved(helper, str(error))
            return None
        except UnreachableError:
            return None
        if not pong.updates:
            return None
        if pong.updates[0].record.peer != target.peer:
            return False
        self.hear(pong.updates, helper.peer)
        return True

    async def _ping(
        self, address: str, updates: Sequence[Update], patience: float, *, of: str | None
    ) -> Pong:
        """Ping an address; take in and return the answer's updates, its sender's first.

        Raises UnreachableError, RefusedError or ProtocolError.
        """
        pong, _ = await self._transport.request(
            address, Ping(updates=tuple(updates)), timeout=patience, of=of
        )
        if not pong.updates or pong.plan != self._plan:
            raise ProtocolError(f"{address} answers a ping by an empty or foreign pong")
        own, *others = pong.updates
        if own.record.peer != pong.sender:
            raise ProtocolError(f"{address} answers a ping in the name of another")
        self._warn(pong.unanswered, f"peer {own.record.index}")
        named = address in self._given
        if own.record.peer == self.own.record.peer:
            self._doubles.note(own, named)
            return pong
        self._report_fabrication(pong.updates, self._living_at(address))
        self._note_lies(self._membership.confirm(own, address, self._clock()), own.record.peer)
        self.hear(others, own.record.peer, named=named)
        return pong

    def _living_at(self, address: str) -> PeerRecord | None:
        """Return the live peer that is believed to answer at an address."""
        return next((r for r in self._membership.living() if r.control == address), None)

    # Rendezvous.

    def announce_soon(self) -> None:
        """Cut short the pause before the next announcement: a lost bootstrap node is back."""
        self._is_back.set()

    async def _announce(self, address: str) -> None:
        """Announce this peer to a bootstrap node at intervals, and take in whom the node knows."""
        pause, present, lost, refused = QUICK, 0, False, False
        node = node_title(address)
        while self.own.state is not State.LEFT:
            try:
                known, _ = await self._transport.request(
                    address, Announce(update=self.own), timeout=RENDEZVOUS_TIMEOUT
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
                lost, pause = True, min(SLOWEST, pause * GROWTH)
            except RefusedError as refusal:
                if refusal.reason == Reason.INDEX_CLASH and refusal.detail.startswith(DISPLACED):
                    raise UserError(
                        f"this peer is out of the federation: {refusal.detail}",
                        "its model stays usable; a plan without n, or tickets, keep every place",
                    ) from None
                await self._misfit(refusal, f"the {node}", address)
                pause = min(SLOWEST, pause * GROWTH)
            else:
                self._joined = True
                self._warn(known.unanswered, "the bootstrap node")
                self.hear(known.updates, address, named=True)
                if lost:
                    log.info("%s found again", node)
                before, present = present, len(self._membership.living())
                pause = STEADY if 0 < present == before else QUICK
                lost = refused = False
            (self._lost.add if lost else self._lost.discard)(address)
            await wait_at_most(self._is_back, self._jittered(pause))
            self._is_back.clear()

    async def _seek(self) -> None:
        """Exchange the membership with live peers, and look for those named, remembered or lost."""
        pause, told = QUICK, False
        while self.own.state is not State.LEFT:
            await self._find_own_kind()
            living = [record.control for record in self._membership.living()]
            # The membership forgets the dead; a partition may last for longer than that.
            self._remembered |= {m.record.index: m.record.control for m in self.members()}
            # Where a person says that others are, this peer itself may be by mistake only.
            lost = {*self._remembered.values()} - {self.own.record.control} | self._given
            lost -= {*living}
            chosen = self._draw(living, 1) + self._draw(sorted(lost), 1 if living else SEEK_AT_ONCE)
            admitted = await asyncio.gather(*(self._exchange_views(a) for a in chosen))
            if chosen and not living and not any(admitted) and not told:
                log.error(NOT_ADMITTED, "the known peers do")
                told = True
            if living:
                pause, told = STEADY, False
            else:
                pause = QUICK if self._membership.living() else min(SLOWEST, pause * GROWTH)
            await asyncio.sleep(self._jittered(pause))

    async def _exchange_views(self, address: str) -> bool:
        """Exchange the whole membership with another peer.

        Returns False when the other peer says that it does not admit this one.
        """
        holder = next((m.record.peer for m in self.members() if m.record.control == address), "")
        try:
            pong = await self._ping(
                address, fitting(self._membership.everyone(to=holder)), RENDEZVOUS_TIMEOUT, of=None
            )
            if pong.updates[0].record.peer == self.own.record.peer:
                if not self._doubles.is_elsewhere(pong.updates[0].record):
                    self._given.discard(address)
                self._remembered = {i: a for i, a in self._remembered.items() if a != address}
                return True
            known, _ = await self._transport.request(
                address, Members(), timeout=RENDEZVOUS_TIMEOUT, of=pong.sender
            )
            self.hear(known.updates, address, liable=self._living_at(address))
        except RefusedError as refusal:
            fatal = address in self._given
            await self._misfit(refusal, f"the peer at {address}", address, fatal=fatal)
        except ProtocolError as error:
            if (record := self._living_at(address)) is not None:
                self._reputation.misbehaved(record, str(error), Offence.MALFORMED)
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
        if self._credentials is not None:
            self._credentials.refresh()
            self._credentials.check()

    async def _misfit(
        self, refusal: RefusedError, who: str, address: str, *, fatal: bool = True
    ) -> None:
        """Judge a refusal to a peer that wants to join. Raises UserError when a person must act.

        It is `fatal` only from a node that a person named: others may be odd, or hostile.
        """
        if refusal.reason not in MISFITS:
            return
        complaint = f"{who} {MISFITS[Reason(refusal.reason)]} ({refusal.detail})"
        if self._joined or not fatal:
            self._transport.blame(Fault.CONTENT, ("misfit", who), complaint)
            return
        if refusal.reason == Reason.SCHEMA_MISMATCH:
            await self._part(address, UserError(complaint, _SCHEMA_HINT))
            return
        if refusal.reason == Reason.INDEX_CLASH:
            if self._clash_since is None:
                self._clash_since = self._clock()
                log.warning("%s; waiting to see whether it goes away", complaint)
            if self._clock() - self._clash_since < CLASH_PATIENCE:
                return
        kind = ModelMismatchError if refusal.reason == Reason.MODEL_MISMATCH else UserError
        raise kind(complaint, MISFIT_HINT)

    async def _look_for_double(self, address: str, update: Update | None, *, named: bool) -> None:
        """Look whether another process of this peer is at an address; take in `update` if none is.

        Raises UserError when this process has to end.
        """
        gone = await self._doubles.ask(address, update, named=named)
        if gone and update is not None:
            self._membership.hear([update], self._clock())
            self._notify()

    async def _part(self, address: str, otherwise: UserError) -> None:
        """Raise a UserError: how this peer's schema differs from the one that an address describes.

        Without an answer for some time, raise `otherwise`.
        """
        if self._parted_since is None:
            self._parted_since = self._clock()
        with suppress(UnreachableError):
            if (parted := await self._parting_at(address)) is not None:
                raise parted
        if self._clock() >= self._parted_since + SCHEMA_PATIENCE:
            raise otherwise

    async def _parting_at(self, address: str) -> UserError | None:
        """Return how this peer's schema differs from the one that an address describes, None
        without one. Raises UnreachableError."""
        try:
            reply, chunks = await self._transport.request(
                address, Describe(), timeout=RENDEZVOUS_TIMEOUT, max_payload=MAX_DESCRIPTION
            )
            if self._schema is not None:
                theirs = await asyncio.to_thread(open_description, chunks)
                return parting(theirs, self._schema, reply.index)
        except ProtocolError as error:
            self._transport.blame(Fault.CONTENT, address, f"{address}: {error}")
        except RefusedError as refusal:
            log.debug("%s describes nothing: %s", address, refusal)
        return None

    async def _find_own_kind(self) -> None:
        """Raise a UserError where for some time a broker shows only peers with other schemas.

        [choice] A peer that has met one with its schema stays. Of two that differ, the first to
        look ends: a broker does not say which was there before.
        """
        if self._joined or not self._foreign:
            return
        if self._parted_since is None:
            self._parted_since = self._clock()
        if self._clock() < self._parted_since + SCHEMA_PATIENCE:
            return
        peer, address = min(self._foreign.items())
        try:
            told = await self._parting_at(address)
        except UnreachableError:
            del self._foreign[peer]  # gone
            self._parted_since = None
            return
        raise told or UserError(f"{peer}, who is present, has another schema", _SCHEMA_HINT)

    # Helpers of all.

    def _report_fabrication(self, updates: Sequence[Update], liable: PeerRecord | None) -> None:
        """Report an offence of the sender for updates that no honest peer would send."""
        fabrications = filter(None, map(self._membership.fabrication, updates))
        if liable is not None and (lie := next(fabrications, "")):
            self._reputation.misbehaved(liable, lie, Offence.LIED)

    def _note_lies(self, lies: Sequence[str], teller: str) -> None:
        for lie in lies:
            self._transport.blame(Fault.CONTENT, ("teller", teller), f"{teller}: {lie}")

    def _warn(self, addresses: Sequence[str], teller: str) -> None:
        """Log, once an address, that another finds nobody where this peer says that it is."""
        for address in {self.own.record.control, self.own.record.data}.intersection(addresses):
            self._transport.blame(
                Fault.UNREACHABLE, ("unanswered", address),
                f"others cannot reach this peer at {place(address)}, says {teller}: check "
                "--advertise",
            )  # fmt: skip

    def _notify(self) -> None:
        """Log the membership's events, and wake the tasks that wait for a change."""
        for change, record in self._membership.drain_events():
            if change is Change.UNREACHABLE:
                where = " and ".join(map(place, self._membership.unanswered(record.peer)))
                self._transport.blame(
                    Fault.UNREACHABLE, ("unreachable", record.peer),
                    f"{self._title(record)} is alive, but nobody answers at {where}: check its "
                    "--advertise",
                )  # fmt: skip
            else:
                level = _LEVELS.get(change, logging.INFO)
                members_log.log(level, "%s %s", self._title(record), change)
            # Whoever waits for an answer from there waits in vain.
            if change in _BREAKS:
                self._break(record)
        if self._membership.version != self._seen:
            self._seen = self._membership.version
            self._changed.set()
            self._changed = asyncio.Event()

    def _break(self, record: PeerRecord) -> None:
        """Close the connections to a peer, but for those to an address that another has as well."""
        others = [other for other in self._membership.living() if other.peer != record.peer]
        for address in {record.control, record.data}:
            if all(address not in (other.control, other.data) for other in others):
                self._transport.forget(address)

    def _draw(self, addresses: Sequence[str], size: int) -> list[str]:
        chosen = self._rng.permutation(len(addresses))[:size]
        return [addresses[int(i)] for i in chosen]

    def _jittered(self, pause: float) -> float:
        """Return about `pause` seconds, so that peers do not synchronise."""
        return pause * float(self._rng.uniform(0.5, 1.5))

    def _title(self, record: PeerRecord) -> str:
        name = "" if self._credentials is None else self._credentials.name_of(record.peer)
        return name or f"peer {record.index}"
