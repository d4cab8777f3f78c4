"""The nodes that a peer knows before it has a model, and their standing in the agreement.

The swarm cannot do this: it admits peers by the digest of their model. Each address has a task
that asks it by `Meet`. Only an answer counts; a rumour or a request is a reason to ask at once.
A follower asks its leader and the addresses that the user named, and only the leader asks all.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from peer.base.tasks import wait_and_clear
from peer.errors import (
    ProtocolError,
    RefusedError,
    SilentError,
    UnreachableError,
    UserError,
    VersionError,
)
from peer.joining.agreement.requests import PRESENT_FOR, Roster, introduction
from peer.network.swarm import mismatches
from peer.network.swarm.swarm import Swarm
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.address import Answer, dial_address, place, shown_address
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord, Reason, Stage, Standing, State, Status, Update
from peer.network.wire.messages import Meet, Met
from peer.plan import Plan

POLL = 1.0
"""Seconds between two requests to one address while nothing changes."""
RETRY = 0.1
"""Seconds until a node that is still starting is asked again."""
FORGET_AFTER = 30.0
"""Seconds after which a silent address is dropped, unless the user named it."""
SAMPLE = 4
"""Peers that a peer without a table asks whether they have one."""


@dataclass(eq=False)
class Contact:
    """An address, and what is known of the node there."""

    address: str
    record: PeerRecord | None = None
    named: bool = False
    is_bootstrap: bool = False
    standing: Standing | None = None
    """Its last answer; None if it gave none."""
    pending: bool = True
    """Whether an answer is still expected: it was not asked yet, or it is starting."""
    rejected: Standing | None = None
    """The standing in which it sent an invalid encoding; it counts as absent until that changes."""
    attempts: int = 0
    """How often it was asked for its fixed encoding."""
    present: int = 0
    mentioned: float = field(default_factory=time.monotonic)
    answered: float = field(default_factory=time.monotonic)
    clash_since: float | None = None
    wake: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def stage(self) -> Stage | None:
        """The stage of its last answer."""
        return None if self.standing is None else self.standing.stage

    def is_enough(self, patience: float) -> bool:
        """Return whether it leads, has the encoding, or may say so within `patience` seconds.

        No higher index need be asked then: n * n requests would delay that answer.
        """
        if self.standing is None:
            return self.pending and time.monotonic() < self.answered + patience
        return self.stage is Stage.WAITING or (self.stage is Stage.FIXED and self.attempts < 3)


class Contacts:
    """Exchanges this peer's `standing` with other nodes, while `run` runs.

    `own` is this peer's record without a model, and with a `first_round` of 0. `bootstrap` and
    `peers` are addresses as people write them. Raises UserError when one cannot be dialled.
    """

    def __init__(
        self,
        transport: Transport,
        plan: Plan,
        own: PeerRecord,
        *,
        bootstrap: Sequence[str] = (),
        peers: Sequence[str] = (),
    ) -> None:
        credentials = transport.credentials
        record = own if credentials is None else credentials.sign(own)
        self.own = Update(record=record, state=State.ALIVE, status=Status())
        self.standing = Standing()
        self.changed = asyncio.Event()
        self.roster = Roster(plan.places)
        self.transport = transport
        self.plan = plan
        self.limit = 4 * plan.places + 64
        """Addresses that are kept at most."""
        # A leader's queue grows with n, and a false time-out makes its followers ask each other.
        self._slack = min(10.0, max(1.0, plan.n / 16))
        self._strain = transport.activity.strain
        self._credentials = credentials
        self._swarm: Swarm | None = None
        self._contacts: dict[str, Contact] = {}
        self._new: asyncio.Queue[Contact] = asyncio.Queue()
        for address in (*bootstrap, *peers):
            self._add(Contact(dial_address(address), named=True, is_bootstrap=address in bootstrap))

    @property
    def is_about_classes(self) -> bool:
        """Whether this peer takes part in an agreement on classes alone."""
        return self.standing.is_about_classes

    def all(self) -> list[Contact]:
        """Return every contact, the silent ones included."""
        return list(self._contacts.values())

    def answering(self) -> dict[int, Contact]:
        """Return the other peers that answer, by index."""
        return {c.record.index: c for c in self.all() if c.record and c.standing}

    def present(self) -> int:
        """Return how many peers are present, this one included; a follower's leader counts."""
        leader = self.leader()
        return max(len(self.answering()) + 1, 0 if leader is None else leader.present)

    def leader(self) -> Contact | None:
        """Return the waiting peer of the lowest index; None if that is this peer."""
        waiting = {i: c for i, c in self.answering().items() if c.stage is Stage.WAITING}
        return waiting.get(min([*waiting, self.own.record.index]))

    def publish(self, **changes: object) -> None:
        """Change fields of this peer's standing, and tell the others at once."""
        standing = self.standing.model_copy(update=changes)
        if standing != self.standing:
            self.standing = standing
            for contact in filter(self._is_wanted, self.all()):
                contact.wake.set()

    def leave_classes(self) -> None:
        """Go on as a peer that has nothing to agree on."""
        for contact in self.all():
            contact.standing = contact.standing and contact.standing.for_tables()
        self.publish(
            stage=Stage.NO_TABLE, summary="", leader="", encoding="", is_about_classes=False
        )

    def _as_seen_here(self, standing: Standing) -> Standing:
        return standing if self.is_about_classes else standing.for_tables()

    def join(self, joined: Swarm) -> None:
        """Leave the search for peers to the swarm, and name its members to those who ask."""
        self._swarm = joined
        self.publish(joined=True)

    def hear(self, record: PeerRecord) -> None:
        """Take in a rumour of where a peer is."""
        if self.standing.joined or record.control == self.own.record.control:
            return
        if objection := self._objection(record):
            self.transport.blame(Fault.CONTENT, ("record", record.peer), objection)
        elif (contact := self._contacts.get(record.control)) is not None:
            contact.mentioned = time.monotonic()
        elif len(self._contacts) < self.limit:
            self._add(Contact(record.control, record))

    def recall(self, records: Sequence[PeerRecord]) -> None:
        """Take in stored records. One with an outdated signature is nobody's fault."""
        for record in records:
            if not self._objection(record):
                self.hear(record)

    def meet(self, request: Meet) -> Met:
        """Answer a `Meet`. Raises RefusedError."""
        members = [] if self._swarm is None else self._swarm.members()
        others = [*self.roster.present(), *(m for m in members if m.state is State.ALIVE)]
        if request.update is not None:
            record = request.update.record
            if record.peer != request.sender or self._objection(record):
                raise RefusedError(Reason.BAD_REQUEST, "the update must be the sender's own")
            self._note(request.update)
            self.hear(record)
            theirs = self._as_seen_here(request.standing)
            for contact in self.all():
                same = contact.address == record.control or contact.record == record
                if same and theirs not in (contact.standing, contact.rejected):
                    contact.wake.set()
        own = (self._swarm or self).own
        binding = bool(own.record.schema_digest or own.status.reached)
        standing = self.standing.model_copy(update={"binding": binding})
        return introduction(request, standing, [self.own, *others])

    async def run(self) -> None:
        """Ask the contacts; never returns. A UserError ends it when plan or index do not fit."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                contact = await self._new.get()
                tasks.create_task(self._watch(contact), name=f"meet-{place(contact.address)}")

    def _add(self, contact: Contact) -> None:
        if self._contacts.setdefault(contact.address, contact) is contact:
            self._new.put_nowait(contact)

    def _objection(self, record: PeerRecord) -> str:
        if record.index >= self.plan.places:
            return f"a record of peer {record.index}, and the plan has {self.plan.places} peers"
        objection = "" if self._credentials is None else self._credentials.objection(record)
        return objection and f"record of peer {record.index}: {objection}"

    def _note(self, update: Update) -> None:
        """Note a peer in the roster. Raises RefusedError when its index is not free."""
        record, own = update.record, self.own.record
        if record.peer == own.peer:
            return
        if record.index == own.index:
            raise RefusedError(Reason.INDEX_HELD, f"index {own.index}")
        self.roster.note(update)

    def _is_wanted(self, contact: Contact) -> bool:
        """Return whether this peer has a reason to ask a contact now."""
        stage = self.standing.stage
        if self.standing.joined:
            # Peers that start there later may be a quorum that knows no address of this one.
            sought = contact.named and not contact.is_bootstrap and contact.standing is None
            return sought and stage is Stage.FIXED and self.plan.quorum < self.plan.places
        if contact.named or contact.record is None:
            return True
        if stage is Stage.NO_TABLE:
            return contact in [c for c in self.all() if not c.named][:SAMPLE]
        if stage is not Stage.WAITING:
            return contact.stage is Stage.WAITING
        index, own = contact.record.index, self.own.record.index
        return index == own or not any(
            other.record
            and other.record.index < min(index, own)
            and other.is_enough(PRESENT_FOR * max(self._slack, self._strain.slowdown))
            for other in self._contacts.values()
        )

    async def _watch(self, contact: Contact) -> None:
        while contact.named or time.monotonic() < contact.mentioned + FORGET_AFTER:
            pause = POLL * self._slack
            if self._is_wanted(contact):
                contact.wake.clear()
                before, started = (contact.standing, contact.pending), time.monotonic()
                contact.standing, contact.pending = await self._ask(contact)
                if before != (contact.standing, contact.pending):
                    self.changed.set()
                # No answer takes longer, unless this machine has slept meanwhile.
                took = min(time.monotonic() - started, 3 * RENDEZVOUS_TIMEOUT * self._slack)
                # A slow node gets a rest. A silent address is dialled without a gap.
                rest = (RETRY if contact.pending else POLL) + took
                pause = rest if contact.standing or contact.pending else POLL - took
            elif self.standing.joined:
                break
            else:  # an old answer must not count when this peer leads again
                contact.standing, contact.pending = None, True
            # A starved peer asks less often, but stays in the others' rosters.
            pause += min(self._strain.allowance, PRESENT_FOR / 2)
            await wait_and_clear(contact.wake, pause)
        del self._contacts[contact.address]

    async def _ask(self, contact: Contact) -> tuple[Standing | None, bool]:
        """Return a contact's standing and, without one, whether to expect it. Raises UserError."""
        address, patience = contact.address, RENDEZVOUS_TIMEOUT * self._slack
        try:
            request = Meet(update=self.own, standing=self.standing)
            met, _ = await self.transport.request(address, request, timeout=patience)
            return self._take(contact, met), False
        except RefusedError as refusal:
            self._misfit(contact, refusal)
            return None, refusal.reason in (Reason.NOT_YET, Reason.BUSY)
        except VersionError:
            pass  # the transport has named it
        except ProtocolError as error:
            self.transport.blame(Fault.CONTENT, address, f"{place(address)}: {error}")
        except UnreachableError as error:
            if self._strain.allowance > POLL and self.standing.stage is Stage.WAITING:
                return None, True  # the fault may well be this peer's
            if isinstance(error, SilentError) and self.standing.stage is Stage.WAITING:
                if await self.transport.what_answers(address, POLL * self._slack) is Answer.ZEROMQ:
                    return None, True
                self.transport.forget(address)  # ends a download from a killed peer
        return None, False

    def _take(self, contact: Contact, met: Met) -> Standing | None:
        """Take in an answer; return its standing if that counts. Raises ProtocolError."""
        contact.mentioned = contact.answered = time.monotonic()
        contact.clash_since = None
        if not contact.is_bootstrap:
            if not met.updates or (record := met.updates[0].record).peer != met.sender:
                raise ProtocolError("it answers in the name of another")
            if objection := self._objection(record):
                raise ProtocolError(objection)
            if record.peer == self.own.record.peer:
                if record.control != self.own.record.control:
                    raise ProtocolError("it runs with a copy of this peer's --state")
                return None
            try:
                self._note(met.updates[0])
            except RefusedError as clash:
                raise ProtocolError(str(clash)) from None
            contact.record = record
        contact.present = met.present
        for update in met.updates:
            self.hear(update.record)
        has_table = met.standing.for_tables().stage in (Stage.WAITING, Stage.FIXED)
        if self.is_about_classes and has_table:
            self.leave_classes()  # tables come first
        standing = self._as_seen_here(met.standing)
        return None if standing == contact.rejected else standing

    def _misfit(self, contact: Contact, refusal: RefusedError) -> None:
        """Report a refusal of plan or index. Raises UserError where the swarm would."""
        if refusal.reason not in mismatches.MISFITS or self.standing.stage is not Stage.WAITING:
            return
        address = shown_address(contact.address)
        who = f"the {'bootstrap node' if contact.is_bootstrap else 'peer at'} {address}"
        complaint = f"{who} {mismatches.MISFITS[Reason(refusal.reason)]} ({refusal.detail})"
        fatal = contact.named and not any(c.standing for c in self.all() if c is not contact)
        if refusal.reason in (Reason.INDEX_CLASH, Reason.DISPLACED):
            contact.clash_since = contact.clash_since or time.monotonic()
            fatal = fatal and time.monotonic() >= contact.clash_since + mismatches.CLASH_PATIENCE
        if fatal:
            raise UserError(complaint, mismatches.MISFIT_HINT)
        level = self.transport.level_of(refusal.reason)
        self.transport.blame(Fault.CONTENT, ("misfit", who), complaint, level=level)
