"""Joining by a ticket: a device redeems the ticket once, then follows the member list."""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from pydantic import ValidationError

from peer.base.condition import Cause
from peer.base.tasks import Start, background
from peer.errors import DeniedError, OtherNodeError, PlanChanged, UnreachableError, UserError
from peer.joining.enrolment import enrol
from peer.joining.joining import Joining
from peer.joining.leaving import check_not_left, end_on_leaving, joins_again, prepare_to_join_again
from peer.network.reach import calls
from peer.network.reach.board import News
from peer.network.reach.calls import Denial, Verb
from peer.network.reach.overlay import Listening
from peer.network.reach.relay import RelayLimits
from peer.network.reach.reminder import keep_reminding, remind
from peer.network.security.identity import IdentityKey
from peer.network.security.member_list import revoked_error, ticket_key
from peer.network.security.membership_file import Card
from peer.network.security.ticket import Ticket
from peer.network.swarm.swarm import Swarm
from peer.network.transport.endpoint import Shaper
from peer.network.wire.address import BOOTSTRAP_PORT, HostPort, is_loopback, parse_address
from peer.plan import Plan
from peer.plan.history import continued
from peer.settings import PeerSettings
from peer.storage.admission import Admission, key_in
from peer.storage.checkpoint import Checkpoint
from peer.storage.generations import end_membership
from peer.storage.runs.rows import holds_rows
from peer.wording import flag

if TYPE_CHECKING:
    from peer.storage.state import StateDirectory

log = logging.getLogger(__name__)

RETRY: Final = 2.0
FRESH_LIST: Final = 2.0
"""Seconds for which a starting device waits for news before it goes by its stored member list."""
_NEW_TICKET: Final = "ask the operator for a new one: bootstrap invite NAME"


def refusal_of(error: DeniedError, state: object) -> UserError:
    """Return what to tell of a refused ticket; `state` is the device's directory."""
    name = "".join(char for char in error.detail[:100] if char.isprintable())
    hint = _NEW_TICKET
    match error.denial:
        case Denial.REVOKED:
            return revoked_error(name)
        case Denial.USED:
            message = f"the ticket for {name} was used already: it admits no further device"
            hint = "start a member with its " + flag("state") + f" of before, or {hint}"
        case Denial.EXPIRED:
            message = f"the ticket for {name} has expired"
        case Denial.TAKEN:
            message = f"{state} is the state of the device {name}, and the ticket is for another"
            hint = "give every device its own " + flag("state") + "; the ticket stays valid"
        case Denial.FULL:
            message = "the federation's plan has no place left for this device"
            hint = "ask the operator to revoke another; the ticket stays valid"
        case Denial.NO_TICKET if name:
            message = f"the ticket for {name} was withdrawn"
        case Denial.NO_TICKET:
            message = (
                "the bootstrap node does not know this ticket: it was altered or replaced, or the "
                "node was restored from an older backup"
            )
            hint = f"a device that has joined only needs to be started; otherwise {hint}"
        case _:
            message = f"the bootstrap node refuses the ticket: {error.denial}"
    return UserError(message, hint)


async def redeem(
    ticket: Ticket, addresses: Sequence[HostPort], key: IdentityKey, name: str | None = None
) -> Admission:
    """Have the bootstrap node list a device's key. Raises UnreachableError, or DeniedError.

    The `name`, by default the host's, leaves the device only if the ticket is for several devices.
    """
    signer = ticket_key(ticket.secret)
    ask = partial(calls.ask, signer, ticket.node, addresses, Verb.REDEEM, str(Card.of(key)))
    try:
        told = await ask("")  # no name, until the node wants one
    except DeniedError as error:
        if error.denial != Denial.NAME_WANTED:
            raise
        name = name or socket.gethostname().partition(".")[0]
        name = "".join(filter(str.isprintable, name))[:100]
        told = await ask(name or "device")
    try:
        node = Card.parse(told[0])
        if node.peer == ticket.node:
            places = tuple(map(str, addresses))[:6]
            return Admission(node=node, addresses=places, name=told[1], ticket=signer.peer)
    except (IndexError, UserError, ValidationError):
        pass
    raise OtherNodeError("the bootstrap node's answer cannot be read")


def node_addresses(settings: PeerSettings, known: Sequence[HostPort]) -> list[HostPort]:
    """Return the bootstrap node's addresses: those of the settings come before the `known` ones."""
    given = (parse_address(own, default_port=BOOTSTRAP_PORT) for own in settings.bootstrap)
    return [*dict.fromkeys((*given, *known))][:6]


def listen_address(settings: PeerSettings, node: Sequence[HostPort]) -> HostPort:
    """Return where a device's gateway listens: by default everywhere, unless all is on loopback."""
    if "listen" in settings.model_fields_set:
        return parse_address(settings.listen, listening=True)
    return HostPort(node[0].host if all(is_loopback(own.host) for own in node) else "::", 0)


def check_state(state: Path, admission: Admission | None, ticket: Ticket | None) -> None:
    """Raise UserError when a state directory is of another federation than the ticket."""
    if ticket is not None and (
        holds_rows(state) if admission is None else admission.node.peer != ticket.node
    ):
        raise UserError(
            f"{state} is the state of another federation than the ticket's",
            "give another " + flag("state") + "; the ticket stays valid",
        )


async def admission_of(settings: PeerSettings, state: StateDirectory) -> Admission:
    """Return the stored admission, or redeem the settings' ticket for one.

    Waits for a silent bootstrap node. Raises UserError when the ticket is refused.
    """
    ticket = settings.given_ticket()
    if ticket is not None and await _is_back(ticket, settings):
        prepare_to_join_again(state)
    check_not_left(state.path)
    admission = Admission.of(state.path)
    check_state(state.path, admission, ticket)
    if ticket is not None and (
        admission is None or admission.ticket != ticket_key(ticket.secret).peer
    ):
        addresses = node_addresses(settings, ticket.addresses)
        board = News() if admission is None else admission.board  # it has the revocations
        admission = await _redeemed(ticket, addresses, state, settings.name)
        admission = admission.model_copy(update={"board": board})
        admission.keep(state.path)
        log.info(
            "joined as %s; a restart with --state %s needs no ticket", admission.name, state.path
        )
    assert admission is not None
    addresses = node_addresses(settings, [*map(parse_address, admission.addresses)])
    update = {"addresses": tuple(map(str, addresses))}
    return admission.model_copy(update=update)


async def _is_back(ticket: Ticket, settings: PeerSettings) -> bool:
    """Tell whether a past member has a new ticket. Raises UserError if the node refuses that, so
    that a bad ticket changes nothing in the state."""
    state, signer = settings.state, ticket_key(ticket.secret)
    admission = Admission.of(state)
    addresses = node_addresses(settings, ticket.addresses)
    is_back = joins_again(state, ticket)
    if not is_back and admission and admission.ticket != signer.peer:
        check_state(state, admission, ticket)
        key = key_in(state)
        await _await_node(key, ticket.node, addresses)
        with suppress(UnreachableError):  # a restored node would give the device a second place
            await remind(admission.overlay(key, None))
        # A device that was off does not know of its revocation.
        denied = await _denial_of(key, admission.node.peer, addresses)
        is_back = denied is not None and denied.denial == Denial.REVOKED
    if is_back and (denied := await _denial_of(signer, ticket.node, addresses)) is not None:
        raise refusal_of(denied, state)
    return is_back


async def _await_node(key: IdentityKey, node: str, addresses: Sequence[HostPort]) -> None:
    """Wait until there is any answer at the node's addresses."""
    told = ""
    while True:
        try:
            with suppress(DeniedError, OtherNodeError):
                await calls.ask(key, node, addresses, Verb.HELLO)
            return
        except UnreachableError as error:
            if told != (told := str(error)):
                log.warning("no bootstrap node yet: %s; retrying", error)
        await asyncio.sleep(RETRY)


async def _denial_of(
    key: IdentityKey, node: str, addresses: Sequence[HostPort]
) -> DeniedError | None:
    """Return why the node refuses a member's or a ticket's key; None if it does not, or is away."""
    try:
        await calls.ask(key, node, addresses, Verb.CHECK)
    except UnreachableError as error:
        if isinstance(error, DeniedError) and error.denial != Denial.BUSY:
            return error
    return None


async def _redeemed(
    ticket: Ticket, addresses: Sequence[HostPort], state: StateDirectory, name: str | None
) -> Admission:
    key, told = state.key(), ""
    while True:
        try:
            return await redeem(ticket, addresses, key, name)
        except DeniedError as error:
            if error.denial != Denial.BUSY:
                raise refusal_of(error, state.path) from None
        except OtherNodeError as error:
            raise UserError(
                f"the ticket does not fit its bootstrap node: {error}", _NEW_TICKET
            ) from None
        except UnreachableError as error:
            if told != (told := str(error)):
                log.warning("no bootstrap node yet: %s; retrying", error)
        await asyncio.sleep(RETRY)


class ByTicket(Joining):
    """An admitted device, which reaches the others by their keys. `shaper`: see `Transport`."""

    def __init__(
        self,
        admission: Admission,
        settings: PeerSettings,
        state: StateDirectory,
        shaper: Shaper | None,
    ) -> None:
        self._admission, self._state = admission, state
        self._served: str | None = None
        self._storing = threading.Lock()
        identity = state.identity(state.key().peer)
        advertised = None
        if settings.advertise not in (None, "auto"):
            advertised = parse_address(settings.advertise, default_port=0, listening=True)
        listening = Listening(
            listen_address(settings, [*map(parse_address, admission.addresses)]),
            advertised,
            RelayLimits(rate=1e6 * settings.relay_limit) if settings.relay else None,
            port_before=admission.port,
            life=identity.incarnation,
        )
        self.overlay = admission.overlay(state.key(), listening, shaper=shaper)
        if admission.is_revoked:  # a restored node might let it in
            raise revoked_error(admission.name)
        self._ticket = settings.given_ticket()
        self._index: int | None = None
        settings = settings.model_copy(update={"bootstrap": [self.overlay.node_address]})
        super().__init__(settings, identity, self.overlay.transport)

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Start]:
        async with self.overlay:
            try:
                async with background() as start:
                    start(self.overlay.run(), "overlay")
                    start(self._follow_members(), "follow-member-list")
                    start(keep_reminding(self.overlay, self._state.condition), "remind-node")
                    start(end_on_leaving(self._state.path), "end-on-leaving")
                    yield start
            except UserError:
                check_not_left(self._state.path)  # which is why the node has revoked it
                # The node's refusal of an outdated plan can come before the list with its new one.
                is_final = self.is_copy or self.overlay.dialer.is_revoked
                if self._served is not None and not is_final:
                    await self.overlay.ask_for_news(FRESH_LIST)
                    if self._is_outdated():
                        self._store(self.overlay.board.news())
                        raise PlanChanged from None
                raise

    def join(self, swarm: Swarm) -> None:
        self.overlay.on_found = swarm.rendezvous.announce_soon

    @property
    def is_copy(self) -> bool:
        return self.overlay.beacon is not None and self.overlay.beacon.is_copy

    @property
    def names(self) -> tuple[str, ...]:
        return self.overlay.credentials.members.names()

    async def place(self, given: Plan | None, checkpoint: Checkpoint | None) -> tuple[Plan, int]:  # noqa: ARG002
        """Return the served plan and this device's index, by the newest member list to be had."""
        overlay, credentials = self.overlay, self.overlay.credentials
        with suppress(TimeoutError):
            async with asyncio.timeout(FRESH_LIST):
                await overlay.asked()
        told = ""
        while (device := credentials.device(credentials.key.peer)) is None:
            if told != (told := overlay.trouble) and told:
                log.warning("no bootstrap node yet: %s; retrying", told)
            await self._redeem_again()
            await overlay.board.changed(RETRY)
        credentials.check()
        if self.settings.index not in (None, device.index):
            raise UserError(f"the ticket is for index {device.index}", "leave out " + flag("index"))
        if self.identity.index not in (None, device.index):
            self._move_to(device.index)
            raise PlanChanged
        self._index = device.index
        self._served = credentials.members.plan
        plan = Plan.from_toml(self._served, source="the bootstrap node's plan")
        plan, remembered = plan.model_copy(update={"devices": self.names}), self._remembered()
        if checkpoint is None:  # the node says so if it is too late
            node = self.settings.bootstrap
            await enrol(self.transport, node, index=device.index, peer_id=self.identity.peer)
        elif remembered is not None:
            plan = continued(plan, remembered, checkpoint.t)
            is_other = plan.digest not in (checkpoint.plan, remembered.digest)
            if is_other and plan.generation <= remembered.generation:
                await self._await_later_plan(remembered.generation)
        return plan, device.index

    async def _redeem_again(self) -> None:
        """Use the ticket once more if the node was restored before this device got any list."""
        credentials = self.overlay.credentials
        if self._ticket is not None and credentials.doubt.cause is Cause.UNKNOWN_TO_NODE:
            addresses = self.overlay.board.addresses_of(credentials.node.peer)
            with suppress(UnreachableError):
                await redeem(self._ticket, addresses, credentials.key, self.settings.name)

    def _move_to(self, index: int) -> None:
        """Begin again by another index; the model in use stays so. Raises StateError."""
        log.warning(
            "this device had the place of a member that the restored bootstrap node had forgotten; "
            "it joins again with index %d, and any model stays in use until there is a new one",
            index,
        )
        self._store(self.overlay.board.news())
        if self._state.newest() is not None or holds_rows(self._state.path):
            name = f"{self._admission.ticket[:8]}-{self.identity.index}"
            end_membership(self._state, name, keeps_key=True)
        moved = self.identity.model_copy(update={"index": index, "learned": False})
        self._state.keep_identity(moved)

    async def _await_later_plan(self, generation: int) -> None:
        """Wait until another plan ends this start, by the `PlanChanged` of `_follow_members`."""
        text = (
            f"the bootstrap node's plan does not continue this device's, of generation {generation}"
            "; the device keeps its model and waits. Ask the operator to run bootstrap change"
        )
        log.warning("%s", text)
        while True:
            self._state.condition.note(Cause.NODE_BEHIND, text)
            await self.overlay.board.changed(60.0)

    def _is_outdated(self) -> bool:
        """Tell whether the list has another plan or index than those that this start goes by."""
        credentials = self.overlay.credentials
        device = credentials.device(credentials.key.peer)
        has_moved = device is not None and self._index not in (None, device.index)
        return has_moved or self._served not in (None, credentials.members.plan)

    async def _follow_members(self) -> None:
        """Store the board whenever it changes; never returns. Raises PlanChanged."""
        board, stored = self.overlay.board, -1
        try:
            while not self._is_outdated():
                if board.version != stored:
                    stored = board.version
                    await asyncio.to_thread(self._store, board.news())
                    await asyncio.sleep(0.5)
                else:
                    await board.changed(60.0)
        finally:
            # The list that revokes this device, or has a new plan; or the node's word alone.
            if board.version != stored or self.overlay.dialer.is_revoked:
                self._store(board.news())
        raise PlanChanged

    def _store(self, news: News) -> None:
        overlay = self.overlay
        is_revoked = overlay.dialer.is_revoked or not overlay.credentials.is_member(
            overlay.credentials.key.peer
        )
        update = {"board": news, "port": overlay.gateway.port, "is_revoked": is_revoked}
        if name := overlay.credentials.name_of(overlay.credentials.key.peer):
            update["name"] = name
        with self._storing:
            self._admission.model_copy(update=update).keep(self._state.path)
