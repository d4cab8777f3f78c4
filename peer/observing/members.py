"""Follow the members of a federation over the network, found by a bootstrap node."""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from peer.base.condition import Ending
from peer.base.files.user_files import check_no_files
from peer.base.tasks import background
from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError, VersionError
from peer.metrics.formatting import peer_title
from peer.network.transport.transport import Transport
from peer.network.wire.address import dial_address, is_key_address, node_title, place
from peer.network.wire.conditions import ToldCondition
from peer.network.wire.devices import REPORTS, DeviceReport, DeviceState
from peer.network.wire.fields import MAX_SHARED, Reason, State
from peer.network.wire.messages import Members, Observe, ShowDevices, ShowPlan
from peer.observing.federation_log import FederationLog
from peer.observing.greeting import check_greeting
from peer.observing.presence import FAILED, GONE, NO_MEMBER, PAST_MEMBER, Presence
from peer.observing.stored import own_reports_in, presence_in, reports_in, with_own_groups
from peer.plan import Plan
from peer.storage.journal import PART, read_lines

if TYPE_CHECKING:
    from peer.network.reach.overlay import Overlay
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

INTERVAL = 1.0
"""Seconds between two looks at the membership, and at each peer's rows."""
TIMEOUT = 2.0
"""Seconds that an answer may take."""
PATIENCE = 30.0
"""Seconds in which the bootstrap node must have told the plan."""
BRIEF_PATIENCE = 5.0
AT_ONCE = 32
"""Peers asked at a time."""
RECENT = 20
"""Rounds of each peer that a brief observer asks for."""
_FAILURES = (UnreachableError, ProtocolError, RefusedError)


@dataclass
class _Contact:
    """Where a peer is asked, and how that went.

    `heard`: the round of its newest row. `answered`: Unix seconds of its last answer. `silences`:
    requests since then. `rumour`: what others say of it, unless they believe it alive.
    `protocol`: the version of its last answer, if that was another.
    """

    peer: str
    address: str
    incarnation: int = 0
    is_revoked: bool = False
    heard: int = 0
    answered: float | None = None
    silences: int = 0
    rumour: State | None = None
    oddity: str = ""
    has_other_plan: bool = False
    protocol: int | None = None

    def lost(self) -> Presence | None:
        """Return the state of a peer that is silent by two witnesses: this observer twice, or once
        and a rumour. None of any other."""
        if self.silences and self.rumour is not None:
            return Presence(self.rumour.value)
        return Presence.SUSPECT if self.silences > 1 else None


class FederationObserver:
    """Asks bootstrap nodes and peers; an async context manager, which raises UserError when no
    bootstrap node tells the plan."""

    log: FederationLog

    def __init__(
        self,
        bootstrap: Sequence[str],
        *,
        credentials: Credentials | None = None,
        brief: bool = False,
    ) -> None:
        """`bootstrap`: addresses as people write them. `credentials`: those of a member. `brief`:
        it is for one look, so it waits for no node to start, and asks for no old rounds."""
        check_no_files(bootstrap)
        if credentials is not None:
            bootstrap = [credentials.federation.at(address) for address in bootstrap]
        self._bootstrap = [dial_address(address) for address in bootstrap]
        self._sender = "" if credentials is None else credentials.key.peer
        self._brief = brief
        self._transport = Transport(data=False, credentials=credentials)
        self._make_overlay: Callable[[], Overlay] | None = None
        self._overlay: Overlay | None = None
        self._state: Path | None = None
        self._toml = ""
        self._contacts: dict[int, _Contact] = {}
        self._reports: dict[int, DeviceReport] = {}
        self._are_reports_current = False
        self._looks = 0

    @classmethod
    def of_state(cls, state: Path, *, brief: bool = False) -> FederationObserver:
        """Return an observer that has the key in the directory of an invited device, or of a
        bootstrap node with tickets. Raises UserError or StateError."""
        from peer.storage.admission import Admission, key_in

        if (admission := Admission.of(state)) is None:
            raise UserError(
                f"the federation in {state} has not run yet", f"bootstrap --state {state}"
            )
        key = key_in(state)
        observer = cls([], brief=brief)
        observer._sender = key.peer
        observer._make_overlay = partial(admission.overlay, key, None, data=False)
        observer._reports = {report.index: report for report in reports_in(state)}
        observer._state = state
        return observer

    async def __aenter__(self) -> FederationObserver:
        if self._make_overlay is not None:  # not earlier: an overlay starts tasks when it is made
            self._overlay = overlay = self._make_overlay()
            self._transport, self._bootstrap = overlay.transport, [overlay.node_address]
            self._toml = overlay.credentials.members.plan
        self._entered = AsyncExitStack()
        await self._entered.enter_async_context(self._overlay or self._transport)
        try:
            self._toml = self._toml or await self._find_plan()
            self.log = FederationLog(_plan_in(self._toml))
            self._transport.introduce(sender=self._sender, plan=self.log.plan.digest)
        except BaseException:
            await self._entered.aclose()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._entered.aclose()

    async def _find_plan(self) -> str:
        self._transport.introduce(sender=self._sender, plan="")
        loop = asyncio.get_running_loop()
        end, why = loop.time() + (BRIEF_PATIENCE if self._brief else PATIENCE), ""
        while loop.time() < end:
            deserted = 0
            for address in self._bootstrap:
                if not (
                    is_key_address(address)
                    or await check_greeting(address, has_key=bool(self._sender))
                ):
                    deserted, why = deserted + 1, f"nobody listens at {place(address)}"
                    continue
                try:
                    return await self._ask_for_plan(address)
                except VersionError as error:
                    raise UserError(f"the {node_title(address)} speaks {error}") from None
                except _FAILURES as error:
                    if isinstance(error, RefusedError) and error.reason == Reason.NOT_ADMITTED:
                        raise UserError(
                            f"the bootstrap node {place(address)} refuses: {error.detail}",
                            "start it and the peers with --observable, or use a federation file",
                        ) from None
                    why = str(error)
            if self._brief and deserted == len(self._bootstrap):
                break
            await asyncio.sleep(INTERVAL)
        raise UserError(
            f"no bootstrap node tells its plan: {why}", "is it running at this address?"
        )

    async def _ask_for_plan(self, address: str) -> str:
        reply, _ = await self._transport.request(address, ShowPlan(), timeout=TIMEOUT)
        return reply.toml

    async def run(self) -> None:
        """Follow the federation until cancelled."""
        async with background() as start:
            if self._overlay is not None:
                start(self._overlay.run(), "overlay")
            while True:
                await self.look()
                await asyncio.sleep(INTERVAL if self.log.is_settled else 0)

    async def look(self) -> None:
        """Ask the bootstrap nodes once, every peer for its new rows, and one for rumours."""
        self._are_reports_current = False
        troubles = [await self._ask_node(address) for address in self._bootstrap]
        if self._overlay is not None and self._overlay.dialer.is_revoked:
            from peer.network.security.member_list import revoked_error

            raise revoked_error(self._overlay.credentials.name)
        self._take_own_record(is_node_off=all(troubles))
        self._take_lists()
        if not self._looks:  # later a peer's last rows must be in before it counts as finished
            self._judge()
        at_once = asyncio.Semaphore(AT_ONCE)
        asked = {i: own for i, own in self._contacts.items() if self._is_worth_asking(i, own)}

        async def ask(index: int) -> None:
            async with at_once:
                await self._ask_for_rows(index, asked[index])

        async with asyncio.TaskGroup() as group:
            for index in asked:
                group.create_task(ask(index), name=f"observe-{index}")
        if living := [own.address for own in asked.values() if not own.silences]:
            try:
                await self._ask_for_members(random.choice(living))
            except _FAILURES as error:
                log.debug("no rumours: %s", error)
        why = f"the bootstrap node does not answer: {troubles[0]}"
        if any(contact.has_other_plan for contact in asked.values()):
            why += "; some members follow another plan, so what is known here may be out of date"
        self.log.set_trouble(why if all(troubles) else "")
        self._see_reports()
        self._judge()
        self.log.review()
        self._looks += 1
        # One silence decides nothing.
        has_silent = any(
            own.silences and self.log.presence(i) not in (*GONE, Presence.FINISHED)
            for i, own in asked.items()
        )
        # A member may just have named a peer that a restored node has never heard of.
        unasked = self._contacts.keys() - asked.keys()
        has_unknown = any(self.log.presence(i) is Presence.UNKNOWN for i in unasked)
        self.log.is_settled = self._looks > 1 or not (has_silent or has_unknown)

    def _take_own_record(self, *, is_node_off: bool) -> None:
        """Go by this device's own record where the node cannot know better."""
        for own in () if self._state is None else own_reports_in(self._state):
            report = self._reports.get(own.index)
            if is_node_off:
                self._reports[own.index] = own
            elif report is not None and _has_missed_end(report, own):
                # Its round and fit may be of an earlier plan than the node's.
                ending = ToldCondition(ending=own.ending)
                stop = {"state": own.state, "since": own.since, "condition": ending}
                certain = {"was_missed": None, "incarnation": None}  # no member knows better
                self._reports[own.index] = report.model_copy(update=stop | certain)
            elif report is not None:
                self._reports[own.index] = with_own_groups(report, own)

    async def _ask_node(self, address: str) -> str:
        """Take in a bootstrap node's plan, members and reports. Return why not; empty if it did."""
        try:
            self._follow(await self._ask_for_plan(address))
            await self._ask_for_members(address)
            if not self._are_reports_current:
                _, chunks = await self._transport.request(
                    address, ShowDevices(), timeout=TIMEOUT, max_payload=MAX_SHARED
                )
                reports = REPORTS.validate_json(b"".join(chunks))
                self._reports = {report.index: report for report in reports}
                self._are_reports_current = True
        except (*_FAILURES, ValueError) as error:
            return str(error).partition("\n")[0] or "no reason is given"
        return ""

    def _follow(self, toml: str) -> None:
        """Go by the plan that is served now. Raises ProtocolError."""
        if toml == self._toml:
            return
        try:
            plan = _plan_in(toml)
        except UserError as error:
            raise ProtocolError(error.message) from None
        if plan.digest != self.log.plan.digest:
            self._contacts, self._reports = {}, {}
            self._transport.introduce(sender=self._sender, plan=plan.digest)
        self._toml = toml
        self.log.follow(plan)

    def _take_lists(self) -> None:
        """Take in the member list, if there is one, and the reports."""
        if self._overlay is not None:
            from peer.network.reach.overlay import address_of

            members = self._overlay.credentials.members
            for device in members.devices:
                known, card = self._contacts.get(device.index), device.card
                if known is None or known.peer != card.peer:
                    if known is not None:
                        self.log.forget(device.index)
                    known = self._contacts[device.index] = _Contact(card.peer, address_of(card))
                known.is_revoked = device.revoked
            for index in self._contacts.keys() - {device.index for device in members.devices}:
                del self._contacts[index]  # the place of a revoked device has a new ticket
                self.log.forget(index)
            self.log.rename(dict(enumerate(members.names())))
        self.log.rename({index: report.name for index, report in self._reports.items()})
        self._see_reports()

    def _see_reports(self) -> None:
        for report in self._reports.values():
            self.log.see_report(self._with_members_word(report))

    def _with_members_word(self, report: DeviceReport) -> DeviceReport:
        """Return a node's report, with the end that members have seen while the node was off, or
        since its backup. They call a device left only if it has told them of a wanted stop."""
        contact = self._contacts.get(report.index)
        if contact is None or report.ending in FAILED:
            return report
        is_later = report.incarnation is not None and contact.incarnation > report.incarnation
        if contact.rumour is State.LEFT and report.state is DeviceState.DEAD:
            is_outdated = report.was_missed or self.log.sighting(report.index).round > report.round
            # A restored node knows no incarnation of a device that has joined since the backup.
            if is_outdated and (is_later or report.incarnation is None):
                return report.model_copy(update={"state": DeviceState.LEFT, "since": None})
        has_run_again = report.state is DeviceState.LEFT and is_later
        if contact.rumour is State.DEAD and (report.was_missed or has_run_again):
            condition = report.condition and report.condition.model_copy(update={"ending": None})
            death = {"state": DeviceState.DEAD, "since": None, "was_missed": None}
            return report.model_copy(update=death | {"condition": condition})
        return report

    async def _ask_for_members(self, address: str) -> None:
        """Take in whom a node knows, and what it believes of them. Raises as a request does."""
        reply, _ = await self._transport.request(address, Members(), timeout=TIMEOUT)
        for update in reply.updates:
            record, index = update.record, update.record.index
            known = self._contacts.get(index)
            if self._overlay is None and index < self.log.plan.places:
                known = self._contacts.setdefault(index, _Contact(record.peer, record.control))
                if record.incarnation >= known.incarnation:
                    known.peer, known.address = record.peer, record.control
            if known is None or known.peer != record.peer or record.incarnation < known.incarnation:
                continue
            if record.incarnation > known.incarnation:
                known.incarnation, known.rumour = record.incarnation, None
            if update.state is not State.ALIVE:
                known.rumour = update.state
            status = update.status
            self.log.see_round(index, status.finished, self.log.headline.of_status(status))

    def _reported(self, index: int) -> tuple[Presence | None, float | None]:
        if (report := self._reports.get(index)) is None:
            return None, None
        report = self._with_members_word(report)
        return presence_in(self.log.plan, report, is_current=self._are_reports_current)

    def _is_worth_asking(self, index: int, contact: _Contact) -> bool:
        """Tell whether a peer may answer; each that does not costs a timeout."""
        reported = self._reported(index)[0] if self._are_reports_current else None
        has_ended = reported is Presence.FINISHED and contact.silences
        return not (contact.is_revoked or reported in GONE or has_ended)

    def _judge(self) -> None:
        for index in sorted({*self._contacts, *self._reports}):
            self.log.see(index, *self._presence(index))
            self.log.see_protocol(index, self._protocol(index))

    def _protocol(self, index: int) -> int | None:
        """Return the other version of the protocol that a peer speaks, if it speaks another."""
        contact, report = self._contacts.get(index), self._reports.get(index)
        reported = None if report is None else report.protocol
        if contact is None or contact.answered is None or contact.silences:
            return reported
        # The peer may have been upgraded since the node has stored its report.
        return contact.protocol or (reported if self._are_reports_current else None)

    def _presence(self, index: int) -> tuple[Presence, float | None]:
        """Return a peer's state and its start: the node's word, unless more is known here."""
        contact, report = self._contacts.get(index), self._reports.get(index)
        reported, since = self._reported(index)
        if contact is None:
            return reported or Presence.UNKNOWN, since
        if contact.is_revoked:
            return (reported, since) if reported in PAST_MEMBER else (Presence.REVOKED, None)
        answers = contact.answered is not None and not contact.silences
        is_final = reported in (*GONE, *NO_MEMBER, Presence.FINISHED)
        if reported is not None and is_final and (self._are_reports_current or not answers):
            return reported, since
        # A device that is still reading its data may be slow to answer.
        if reported is Presence.JOINING or answers:
            is_new = reported is Presence.UNKNOWN and self._are_reports_current
            is_new |= reported is Presence.JOINING
            return Presence.JOINING if is_new else Presence.ALIVE, since
        if (lost := contact.lost()) is not None:  # the node needs 20 s to see that
            return lost, max(contact.answered or 0, (report.heard or 0) if report else 0) or None
        before = self.log.presence(index)
        is_new = before in (Presence.WAITED, Presence.INVITED)
        return (reported or Presence.UNKNOWN, since) if is_new else (before, None)

    async def _ask_for_rows(self, index: int, contact: _Contact) -> None:
        contact.has_other_plan, contact.protocol = False, None
        after = contact.heard
        if self._brief:
            after = max(after, self.log.sighting(index).round - RECENT)
        try:
            reply, chunks = await self._transport.request(
                contact.address,
                Observe(after=after),
                timeout=TIMEOUT,
                max_payload=PART,
                of=contact.peer,
            )
            rows = read_lines(b"".join(chunks))
        except UnreachableError:
            contact.silences += 1
            return
        except RefusedError as refusal:
            contact.has_other_plan = refusal.reason == Reason.PLAN_MISMATCH
            follows = contact.has_other_plan and self.log.plan.generation > 1
            self.log.see_refusal(index, refusal.detail if refusal.reason == Reason.GONE else "")
            if refusal.reason not in (Reason.NOT_YET, Reason.GONE) and not follows:
                self._note(index, contact, str(refusal))
        except VersionError as error:
            contact.protocol = error.version
        except (ProtocolError, ValueError) as error:
            self._note(index, contact, f"sends an invalid row: {str(error).splitlines()[0]}")
        else:
            self.log.see_refusal(index, "")
            self.log.see_left_out(index, reply.left_out)
            for metric, topology in rows:
                # A row beyond the plan's end is asked for again, once the new plan is known.
                if metric.index == topology.index == index and metric.t <= self.log.plan.horizon:
                    self.log.add(metric, topology)
                    contact.heard = max(contact.heard, metric.t)
        contact.answered, contact.silences, contact.rumour = time.time(), 0, None

    def _note(self, index: int, contact: _Contact, why: str) -> None:
        """Log what is odd about a peer, unless that was the last thing said of it."""
        if why != contact.oddity:
            contact.oddity = why
            log.warning("%s: %s", peer_title(self.log.plan, index), why)


def _has_missed_end(report: DeviceReport, own: DeviceReport) -> bool:
    """Tell whether a device's `own` record has an end that the node's `report` of it lacks."""
    has_failed_since_stop = report.ending is Ending.STOPPED and own.ending in FAILED
    return own.state is DeviceState.LEFT and (bool(report.was_missed) or has_failed_since_stop)


def _plan_in(toml: str) -> Plan:
    return Plan.from_toml(toml, source="the bootstrap node's plan")
