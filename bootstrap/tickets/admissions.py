"""A bootstrap node's part in a federation with tickets: it redeems them, signs the member list,
serves the model to start from, and relays."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from pydantic import ValidationError
from safetensors import SafetensorError, safe_open

from bootstrap.registry.device_log import DeviceLog
from bootstrap.registry.entrance import Entrance
from bootstrap.tickets.directory import Addresses, FederationDirectory
from bootstrap.tickets.fleets import check_open, redeem_fleet, ticket_line
from bootstrap.tickets.guesses import Guesses
from bootstrap.tickets.invitations import Invitation, with_invitations
from bootstrap.tickets.recovery import recover
from peer.base.files.looking import pause_since
from peer.base.tasks import background
from peer.errors import DeniedError, ProtocolError, RefusedError, StateError, UserError
from peer.network.reach.board import Routes
from peer.network.reach.calls import Denial, Verb
from peer.network.reach.gateway import DIAL_BACKS, Visit
from peer.network.reach.overlay import Listening, Overlay
from peer.network.reach.relay import RelayLimits
from peer.network.reach.sealed import answer_sealed, hear_sealed
from peer.network.security.identity import SignedPurpose
from peer.network.security.limits import Limiter
from peer.network.security.member_list import MemberList, Statement
from peer.network.security.membership_file import Card
from peer.network.transport.transport import Transport
from peer.network.wire.address import CONTROL, DATA
from peer.network.wire.coding import shared
from peer.network.wire.counters import Fault
from peer.network.wire.devices import DeviceReport
from peer.network.wire.fields import MAX_SHARED, PROTOCOL, Reason
from peer.network.wire.messages import FetchStart, Guess, Response
from peer.plan import Plan
from peer.storage.admission import Admission
from peer.storage.run_directory import PLAN, START, panmesh_version

log = logging.getLogger(__name__)

LOOK: Final = 0.2
"""Seconds between two looks whether a command has changed the invitations, at least."""
MAX_LIST: Final = 2 * 1024 * 1024
"""Bytes of a member list that a device hands back."""
MAX_REMINDERS: Final = 16
MAX_REMINDERS_PER_HOST: Final = 2
"""Lists that are received at a time. Anybody may send one, since any member may be forgotten."""

Decision = TypeVar("Decision")


class Admissions(Entrance):
    """The entrance of a federation with tickets.

    `addresses` and `plan_file` replace those of the directory. Raises UserError or StateError for a
    directory that cannot be used.
    """

    keeps_places = True
    overlay: Overlay

    def __init__(
        self,
        directory: FederationDirectory,
        addresses: Addresses | None = None,
        limits: RelayLimits | None = None,
        plan_file: Path | None = None,
    ) -> None:
        self._plan_file = plan_file or directory.path / PLAN
        self.directory = directory
        self.addresses = addresses or directory.addresses()
        self.saved = directory.invitations.read()
        self._limits = limits or RelayLimits()
        self._key = directory.key()
        self._card = Card.of(self._key)
        self._admission = Admission(node=self._card, addresses=(str(self.addresses.local()),))
        self._previews = Limiter(DIAL_BACKS)
        self._stamp: tuple[int, int] | None = None
        self._changed = time.monotonic()
        self._serials: set[str] = set()  # of the lists of which nothing is forgotten
        self._reminding: Counter[str] = Counter()  # the lists under way, by host

    def open(self, **options: Any) -> Transport:
        """Of the `options` only `data` counts: the directory has the addresses and the key."""
        listening = Listening(self.addresses.listening, relay=self._limits)
        self.overlay = self._admission.overlay(self._key, listening, data=options["data"])
        self.overlay.gateway.guest_handlers |= {
            Verb.REDEEM: self._redeem,
            Verb.CHECK: self._check,
            Verb.LEAVE: self._let_go,
            Verb.REMIND: self._take_reminder,
        }
        self.overlay.gateway.screen = self._screen
        self.overlay.transport.router.add(FetchStart, self._send_start)
        return self.overlay.transport

    @asynccontextmanager
    async def connected(self, toml: str) -> AsyncIterator[None]:
        guesses = Guesses(Plan.from_toml(toml), self._plan_file)
        # Devices go on guessing until they hear of the next plan, which is no fault.
        self.overlay.transport.router.add(Guess, guesses.take, any_plan=True)
        async with self.overlay:
            self._serve_plan(toml)
            yield

    @property
    def address(self) -> str:
        return self.addresses.listening.url

    @property
    def advertised(self) -> str:
        return " and ".join(map(str, self.addresses.advertised()))

    def _serve_plan(self, toml: str) -> None:
        """Put a plan into the member list, and this node's addresses on the board."""
        if self.addresses != self.directory.addresses():  # tickets must name where it listens
            self.directory.keep(self.addresses)
        self.directory.invitations.serve(toml)
        self._follow()
        direct = tuple(map(str, self.addresses.advertised()))
        serial = time.time_ns() // 1_000_000
        self.overlay.board.publish(Routes(serial=serial, direct=direct, is_relay=True))
        self._stored().keep(self.directory.path)

    def _stored(self) -> Admission:
        return self._admission.model_copy(update={"board": self.overlay.board.news()})

    async def run(self) -> None:
        """Follow the invitations, and store the board for observers on this machine."""
        board, stored = self.overlay.board, -1
        async with background() as start:
            start(self.overlay.run(), "overlay")
            while True:
                try:
                    self._follow()
                    if stored != (stored := board.version):
                        await asyncio.to_thread(self._stored().keep, self.directory.path)
                except StateError as error:
                    self.overlay.transport.blame(Fault.CONTENT, str(error), str(error))
                await asyncio.sleep(pause_since(self._changed, LOOK))

    def index_of(self, peer: str) -> int | None:
        device = self.overlay.credentials.device(peer)
        return None if device is None or device.revoked else device.index

    def allows(self, peer: str, index: int) -> bool:
        return self.index_of(peer) == index

    def reports(self, devices: DeviceLog) -> list[DeviceReport]:
        return with_invitations(devices, self.saved.invitations, self.path_of)

    def path_of(self, invitation: Invitation) -> str:
        """Return `DeviceReport.path` of a device; empty while it has no reservation here."""
        card, relay = invitation.card, self.overlay.relay
        if card is None or relay is None or not relay.has(card.peer):
            return ""
        routes = self.overlay.board.routes_of(card.peer)
        return "direct" if routes.direct else "relayed" if routes.seen_at else ""

    async def _send_start(self, request: FetchStart) -> Response:
        """Answer a `FetchStart`. Raises RefusedError."""

        def read() -> bytes:
            with (self.directory.path / START).open("rb") as file:
                file.seek(request.offset)
                return file.read(MAX_SHARED)

        try:
            return shared(await asyncio.to_thread(read))
        except OSError:
            raise RefusedError(Reason.GONE, f"no {START} here") from None

    def _follow(self) -> None:
        """Sign and publish the member list if the invitations have changed. Raises StateError."""
        stamp = None
        with suppress(OSError):  # reading says what is wrong
            status = self.directory.invitations.path.stat()
            stamp = status.st_ino, status.st_mtime_ns
        if stamp is not None and stamp == self._stamp:
            return
        self.saved = self.directory.invitations.read()
        self._stamp = stamp
        self._changed = time.monotonic()
        self._serials = {*map(str, (*self.saved.signed, self.saved.serial))}
        members = Statement.of(self.saved.member_list(), self._key, SignedPurpose.MEMBERS)
        self.overlay.board.take_members(members)

    def _screen(self, visit: Visit) -> None:
        """Raise DeniedError for a device that this node has forgotten, or whose list it has."""
        call = visit.call
        credentials = self.overlay.credentials
        opens = call.verb == Verb.OPEN and call.arguments[:1] in ([str(CONTROL)], [str(DATA)])
        if not opens or credentials.is_revoked(call.caller):
            return
        if not credentials.is_member(call.caller):
            told = f"{visit.host} is no member, so it was refused"
            told += "; a member that a restored node has forgotten gets back in by itself"
            self.overlay.transport.blame(Fault.UNLISTED, ("gateway", visit.host, ""), told)
            raise DeniedError(Denial.STRANGER)
        if not self._serials.issuperset(call.arguments[1:2]):
            raise DeniedError(Denial.BEHIND)

    async def _take_reminder(self, visit: Visit) -> None:
        """Take back a member list. This node's own signature vouches for it, whoever brings it."""
        is_full = self._reminding.total() >= MAX_REMINDERS
        if is_full or self._reminding[visit.host] >= MAX_REMINDERS_PER_HOST:
            raise DeniedError(Denial.BUSY)
        self._reminding[visit.host] += 1
        try:
            content = await hear_sealed(self.overlay.gateway, visit, MAX_LIST)
            lost = MemberList.signed_by(self._key.peer, Statement.model_validate_json(content))
        except ValidationError:
            raise ProtocolError("a member list that cannot be read") from None
        finally:
            self._reminding -= Counter([visit.host])
        try:
            if str(lost.serial) not in self._serials:
                recover(self.directory, self._plan_file, lost)
                self._follow()
        except (UserError, StateError) as error:
            told = f"this node is behind its devices, and cannot recover: {error}"
            self.overlay.transport.blame(Fault.CONTENT, told, told)

    def _decided(self, visit: Visit, decide: Callable[[], Decision]) -> Decision:
        """Return what `decide` does about a ticket, and log a refusal. Raises DeniedError."""
        try:
            # Anybody can make up a ticket, which must cost no look at the disk.
            self._follow()
            if not self.saved.has_ticket(visit.call.caller):
                raise DeniedError(Denial.NO_TICKET)
            decision = decide()
            self._follow()
        except StateError as error:
            log.error("%s", error)
            raise DeniedError(Denial.BUSY) from None
        except DeniedError as error:
            named = f" ({error.detail})" if error.detail else ""
            told = f"refused a device at {visit.host}: {error.denial}{named}"
            self.overlay.transport.blame(Fault.UNLISTED, told, told)
            raise
        return decision

    async def _redeem(self, visit: Visit) -> None:
        try:
            card = Card.parse(*visit.arguments(1))
        except UserError:
            raise DeniedError(Denial.UNKNOWN) from None
        invitation = self._decided(visit, partial(self._admit, visit, card))
        if invitation is None:
            raise DeniedError(Denial.NAME_WANTED)
        log.info("%s has redeemed its ticket, from %s", invitation.name, visit.host)
        if (fleet := self.saved.fleet_of(visit.call.caller)) is not None:
            log.info("%s", ticket_line(fleet))
        await self.overlay.gateway.answer(visit, str(self._card), invitation.name)

    def _admit(self, visit: Visit, card: Card) -> Invitation | None:
        """List a card by the caller's ticket; return None if the device must say its name."""
        invitations = self.directory.invitations
        ticket = visit.call.caller
        if self.saved.fleet_of(ticket) is None:
            return invitations.redeem(ticket, card, self._card)
        name = "".join(visit.call.arguments[1:2])
        return redeem_fleet(invitations, ticket, card, self._card, name) if name else None

    async def _let_go(self, visit: Visit) -> None:
        """End the caller's membership. A revoked caller is answered too: it may be trying again."""
        credentials, caller = self.overlay.credentials, visit.call.caller
        name = credentials.name_of(caller)
        if not (name or credentials.is_revoked(caller)):
            raise DeniedError(Denial.STRANGER)
        if credentials.is_member(caller):
            try:
                self.directory.invitations.let_go(caller)
                self._follow()
            except StateError as error:
                log.error("%s", error)
                raise DeniedError(Denial.BUSY) from None
            log.info("%s has left the federation for good, by peer leave", name)
        await self.overlay.gateway.answer(visit)

    async def _check(self, visit: Visit) -> None:
        """Answer `peer doctor`, for a member or a valid ticket: without arguments by its name, with
        one by a preview, and with more by a dial-back."""
        credentials, caller = self.overlay.credentials, visit.call.caller
        with suppress(StateError):  # `run` tells of it
            self._follow()
        name = credentials.name_of(caller)
        is_ticket = self.saved.has_ticket(caller) and not name
        if credentials.is_revoked(caller) and not is_ticket:
            raise DeniedError(Denial.REVOKED, name)
        uses_left = "-"
        if (fleet := self.saved.fleet_of(caller)) is not None:
            name = self._decided(visit, partial(check_open, fleet)).name
            uses_left = str(fleet.uses_left)
        elif not name:
            name = self._decided(visit, lambda: self.directory.invitations.check(caller)).name
        if len(visit.call.arguments) == 1:
            await self._send_preview(visit, name)
        elif visit.call.arguments:
            await self.overlay.gateway.dial_back(visit)
        else:
            facts = name, panmesh_version(), uses_left, str(PROTOCOL)
            await self.overlay.gateway.answer(visit, *facts)

    async def _send_preview(self, visit: Visit, name: str) -> None:
        """Show a device what its data must fit. It would get all of this by joining."""
        if not self._previews.admits(visit.call.caller.encode(), time.monotonic()):
            raise DeniedError(Denial.BUSY)
        log.info("%s checks its data against the federation, from %s", name, visit.host)
        preview, invitation = await self.preview(), self.saved.named(name)
        preview.index = None if invitation is None else invitation.index
        preview.members = self.overlay.credentials.members.present()
        if Plan.from_toml(preview.plan).start is not None:
            with (
                suppress(OSError, SafetensorError),
                safe_open(self.directory.path / START, framework="numpy") as file,
            ):
                preview.card = (file.metadata() or {}).get("card", "")
        await answer_sealed(self.overlay.gateway, visit, preview.model_dump_json().encode())
