"""How peers fix one encoding: a two-phase commit that the waiting peer of the lowest index leads.

1. A peer that finds a fixed encoding at any node takes it.
2. Otherwise the leader waits for the quorum, downloads the summaries and proposes their merge.
3. Each follower encodes its table by the proposal and accepts it, or exits with the reason.
4. The leader fixes the proposal when all have accepted. If a peer comes, goes or changes its
   summary before that, the leader merges again. So a table that does not fit leaves no trace.

Quorums below n need not overlap. There is one encoding all the same, because a leader needs every
waiting peer that it can find, and a peer follows one leader. Groups that cannot reach each other
may fix two. The swarm's check of the schema then keeps them apart, and the one that a bootstrap
node refuses begins anew. Nothing here is stored, so a restarted peer simply starts again.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TypeVar

from pydantic import BaseModel, ValidationError

from peer.base.names import shown
from peer.base.quorum import Quorum
from peer.data.encoding.summary import Summary, merge
from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError
from peer.joining.agreement.contacts import Contact, Contacts
from peer.joining.agreement.requests import digest_of, download
from peer.network.transport.router import refuse_for_now
from peer.network.wire.address import is_key_address, place
from peer.network.wire.coding import shared
from peer.network.wire.counters import Fault
from peer.network.wire.fields import MAX_SHARED, Reason, Stage
from peer.network.wire.messages import Meet, Met, Ping, Reply, Response, Share
from peer.plan.tables.data import Encoding
from peer.wording import option

log = logging.getLogger(__name__)

SETTLE = 3.0
"""Seconds without a newcomer after which a quorum of fewer than n peers goes on."""
PATIENCE = 60.0
"""Seconds for which a quorum waits for further peers that live but do not take part."""
FIRST_LOOK = 0.3
"""Seconds for which a peer without a table waits for first answers."""
STEP = 0.2
"""Seconds between two looks at the clock."""
QUIET, REMINDER = 2.0, 15.0
"""Seconds until the first line about waiting, and between further lines."""

Content = TypeVar("Content", bound=BaseModel)
Check = Callable[[Encoding], Awaitable[object]]
"""Raises UserError when this peer's table does not fit an encoding."""


class Agreement:
    """One peer's part in the agreement. `contacts.run` must run beside `reach` and `give_way`."""

    subject = "columns"
    outcome = "columns and scales"

    def __init__(self, contacts: Contacts) -> None:
        self.contacts = contacts
        self._plan = contacts.plan
        self._own = contacts.own.record
        self._summary = self._content = b""
        self._encoding: Encoding | None = None
        self._summaries: dict[str, Summary | None] = {}
        """The leader's downloads by digest; None for an invalid one."""
        self._merged: dict[int, str] = {}
        self._present: set[int] = set()
        self._started = self._last_arrival = time.monotonic()
        self._steps_aside_at = math.inf
        self._has_stepped_aside = False

    def offer(self, summary: Summary) -> None:
        """Take part with a summary. Raises UserError for one that is too large."""
        self._summary = _packed(summary)
        digest = digest_of(self._summary)
        self._summaries[digest] = summary
        self.contacts.publish(stage=Stage.WAITING, summary=digest)

    def fix(self, encoding: Encoding | None) -> None:
        """Serve an encoding from now on; None says that tables are read without one."""
        self._summary, self._summaries = b"", {}
        self._hold(encoding)
        stage = Stage.NO_ENCODING if encoding is None else Stage.FIXED
        self.contacts.publish(stage=stage, summary="", leader="")

    async def reach(self, check: Check) -> Encoding | None:
        """After `offer`, wait for the federation's encoding, and return it.

        Returns None where the others run without one. Raises UserError.
        """
        due = time.monotonic() + QUIET
        while True:
            # The contact's own task finds out what has become of a node that fails here.
            with suppress(RefusedError, UnreachableError):
                await self._step(check)
            if self.contacts.standing.stage is not Stage.WAITING:
                return self._encoding
            if time.monotonic() >= due:
                due = time.monotonic() + REMINDER
                self._log_waiting()
            await self._await_news()

    async def give_way(self) -> None:
        """Let peers with tables that are already waiting join before this peer, which has none.

        The first member sets the schema: this peer would overtake them, and all would be refused.
        """
        due = time.monotonic() + QUIET
        while any(
            (c.pending and time.monotonic() < self._started + FIRST_LOOK)
            or (c.standing and c.stage in (Stage.WAITING, Stage.FIXED) and not c.standing.joined)
            for c in self.contacts.all()
        ):
            if time.monotonic() >= due:
                due = time.monotonic() + REMINDER
                log.warning("waiting for the start: other peers have tables, this peer has none")
            await self._await_news()

    async def _await_news(self) -> None:
        activity = self.contacts.transport.activity
        await activity.wait(self.contacts.changed, STEP * activity.strain.slowdown)

    def serve(self) -> None:
        """Answer the requests of the agreement from now on. The swarm takes over the pings."""
        transport = self.contacts.transport
        transport.introduce(sender=self._own.peer, plan=self._plan.digest)
        transport.router.add(Meet, self._meet)
        transport.router.add(Share, self._share)
        transport.router.add(Ping, self._hear_ping)

    def _meet(self, request: Meet) -> Met:
        """Answer, unless this peer's check hangs and the others are a quorum without it."""
        if time.monotonic() >= self._steps_aside_at:
            self._has_stepped_aside |= self.contacts.present() > self._plan.quorum
            if self._has_stepped_aside:
                raise RefusedError(Reason.GONE, "this device waits for the end of its training")
        return self.contacts.meet(request)

    async def _check_proposal(self, check: Check, proposal: Encoding) -> None:
        """Check a proposal. That queues behind the training of a model alone, which may hang.

        [choice] After `PATIENCE`, a paced peer lets another one lead. It does so only once, because
        all may be as slow.
        """
        if self._plan.pace and not self._has_stepped_aside:
            self._steps_aside_at = time.monotonic() + PATIENCE
        try:
            await check(proposal)
        finally:
            self._steps_aside_at = math.inf

    def _share(self, request: Share) -> Response:
        standing = self.contacts.standing
        if request.digest == standing.encoding:
            return shared(self._content)
        leads = standing.leader and request.sender == standing.leader
        if leads and request.digest == standing.summary:
            return shared(self._summary)
        raise RefusedError(Reason.GONE, "nothing to share")

    def _hear_ping(self, request: Ping) -> Reply:
        if request.updates:  # a peer that knows no address finds members so
            self.contacts.hear(request.updates[0].record)
        return refuse_for_now(request)

    async def _step(self, check: Check) -> None:
        contacts = self.contacts.all()
        if fixed := [c for c in contacts if c.stage is Stage.FIXED]:
            # One of them may never deliver. If they differ, the bootstrap node decides.
            member = min(fixed, key=lambda c: (c.attempts, not c.is_bootstrap))
            member.attempts += 1
            if (encoding := await self._encoding_of(member)) is not None:
                self.fix(encoding)
                log.info(
                    "got the federation's %s from %s", self.outcome, _name(member, self.contacts)
                )
        elif without := [c for c in contacts if c.stage is Stage.NO_ENCODING]:
            self.fix(None)
            log.warning(
                "%s runs without a shared encoding; so does this peer",
                _name(without[0], self.contacts),
            )
        elif (leader := self.contacts.leader()) is not None:
            await self._follow(leader, check)
        else:
            await self._lead(check)

    async def _follow(self, leader: Contact, check: Check) -> None:
        assert leader.record is not None
        assert leader.standing is not None
        self._merged = {}
        self.contacts.publish(leader=leader.record.peer)
        is_new = leader.standing.encoding not in ("", self.contacts.standing.encoding)
        if is_new and (proposal := await self._encoding_of(leader)) is not None:
            await self._check_proposal(check, proposal)
            self._hold(proposal)

    async def _lead(self, check: Check) -> None:
        contacts = self.contacts
        contacts.publish(leader="")
        peers = contacts.answering()
        if peers.keys() - self._present:
            self._last_arrival = time.monotonic()
        self._present = set(peers)
        followers = {
            index: contact.standing
            for index, contact in peers.items()
            if contact.standing and contact.standing.leader == self._own.peer
        }
        digests = {index: standing.summary for index, standing in followers.items()}
        digests[self._own.index] = contacts.standing.summary
        if digests != self._merged:
            # A peer that returns with a mended table must not meet the old proposal.
            self._merged = {}
            self._hold(None)
            if self._suffice(len(followers)):
                await self._propose(digests, peers, check)
                contacts.changed.set()
        elif self._suffice(
            sum(standing.encoding == contacts.standing.encoding for standing in followers.values())
        ):
            self.fix(self._encoding)
            log.info(
                "agreed on the federation's %s, from the data of %d sites",
                self.outcome,
                len(digests),
            )

    def _suffice(self, followers: int) -> bool:
        """Return whether the leader may go on with so many followers."""
        peers = self.contacts.answering().values()
        without = [c.standing for c in peers if c.standing and c.stage is Stage.NO_TABLE]
        count = 1 + followers + len(without)
        # Where members have no tables, no quorum helps: the swarm says how the schemas differ.
        least = 1 if any(standing.binding for standing in without) else self._plan.quorum
        complete = count > len(peers) and not any(c.pending for c in self.contacts.all())
        quorum = Quorum(least, self._plan.places, SETTLE if complete else PATIENCE)
        return quorum.is_met(count, time.monotonic() - self._last_arrival)

    async def _propose(
        self, digests: dict[int, str], peers: dict[int, Contact], check: Check
    ) -> None:
        """Download the followers' summaries and propose their merge, unless a download fails."""
        wanted = set(digests.values())
        known = self._summaries = {d: s for d, s in self._summaries.items() if d in wanted}
        slots = asyncio.Semaphore(8)

        async def fetch(contact: Contact, digest: str) -> None:
            async with slots:
                with suppress(RefusedError, UnreachableError):
                    known[digest] = await self._download(contact, digest, Summary)

        await asyncio.gather(*(fetch(peers[i], d) for i, d in digests.items() if d not in known))
        if wanted - known.keys() and time.monotonic() < self._last_arrival + PATIENCE:
            raise UnreachableError("a summary is missing")
        valid = {i: s for i, d in sorted(digests.items()) if (s := known.get(d)) is not None}
        proposal = await self._merge(valid, peers)
        await self._check_proposal(check, proposal)
        self._hold(proposal)
        self._merged = digests

    async def _merge(self, summaries: Mapping[int, Summary], peers: dict[int, Contact]) -> Encoding:  # noqa: ARG002
        """Return the encoding of the summaries of this peer and of some `peers`, by index."""
        return await asyncio.to_thread(merge, summaries, self._plan)

    def _hold(self, encoding: Encoding | None) -> None:
        if encoding is not self._encoding:
            self._encoding = encoding
            self._content = b"" if encoding is None else _packed(encoding)
            self.contacts.publish(encoding=digest_of(self._content) if self._content else "")

    async def _encoding_of(self, contact: Contact) -> Encoding | None:
        """Return the encoding that a contact names; None for an invalid one."""
        standing = contact.standing
        assert standing is not None
        if standing.encoding and standing.encoding == self.contacts.standing.encoding:
            return self._encoding
        encoding = await self._download(contact, standing.encoding, Encoding)
        if encoding is None:
            contact.standing, contact.rejected = None, standing
        return encoding

    async def _download(self, contact: Contact, digest: str, form: type[Content]) -> Content | None:
        """Return a summary or an encoding; count an invalid one and return None.

        Raises RefusedError or UnreachableError.
        """
        transport = self.contacts.transport
        try:
            content = await download(transport, contact.address, digest)
            return await asyncio.to_thread(form.model_validate_json, content)
        except (ProtocolError, ValidationError):
            detail = f"{_name(contact, self.contacts)} sent no valid {form.__name__.lower()}"
            transport.blame(Fault.CONTENT, ("shared", contact.address), detail)
            return None

    def _log_waiting(self) -> None:
        contacts = self.contacts
        silent = [place(c.address) for c in contacts.all() if not (c.standing or c.pending)]
        log.info(
            "waiting for the start: %d of %d present to agree on the %s%s",
            contacts.present(),
            max(contacts.present(), self._plan.quorum),
            self.subject,
            f"; no peer of this federation answers at {shown(silent, 3)}" if silent else "",
        )


def _name(contact: Contact, contacts: Contacts) -> str:
    credentials = contacts.transport.credentials
    if contact.record is not None:
        name = "" if credentials is None else credentials.name_of(contact.record.peer)
        return name or f"peer {contact.record.index}"
    if contact.is_bootstrap and is_key_address(contact.address):
        return "the bootstrap node"
    return f"the {'bootstrap node' if contact.is_bootstrap else 'peer at'} {place(contact.address)}"


def _packed(content: Summary | Encoding) -> bytes:
    """Return a summary or an encoding as it travels. Raises UserError when it is too large."""
    packed = content.model_dump_json(exclude_defaults=True).encode()
    if len(packed) > MAX_SHARED:
        raise UserError(
            f"the table's {type(content).__name__.lower()} has {len(packed)} bytes, and can be "
            f"sent with {MAX_SHARED} at most",
            "leave out columns with many categories: " + option("omit", "COLUMN"),
        )
    return packed
