"""Tickets that admit several devices, so that one image can serve a fleet.

Such a ticket holds no place. Each device that redeems it gets an invitation of its own, in which
the device's key stands for the ticket. So revoking a device leaves the ticket valid, and
withdrawing the ticket leaves its devices members.
"""

from __future__ import annotations

import re
import secrets
import time
import unicodedata

from bootstrap.tickets.directory import FederationDirectory
from bootstrap.tickets.invitations import (
    MAX_NAME,
    Invitation,
    Invitations,
    Saved,
    checked_name,
    numbered_name,
    place_for,
)
from peer.errors import DeniedError, UserError
from peer.network.reach.calls import Denial
from peer.network.security.member_list import FleetTicket, ticket_key
from peer.network.security.membership_file import Card
from peer.network.security.ticket import SECRET_BYTES, Ticket, is_ticket
from peer.plan import Plan


def invite_fleet(directory: FederationDirectory, name: str, seconds: float, uses: int) -> Ticket:
    """Return a ticket that admits `uses` devices within `seconds`. Raises UserError."""
    name = checked_name(name)
    places = directory.plan().places
    addresses = directory.addresses().advertised()
    ticket = Ticket(directory.key().peer, addresses, secrets.token_bytes(SECRET_BYTES))

    def with_ticket(saved: Saved) -> Saved:
        now = time.time()
        saved.check_no_fleet(name)
        if (namesake := saved.named(name)) is not None:
            raise UserError(f"{namesake.name} is the name of a device", "choose another name")
        free = places - sum(not entry.is_spare(now) for entry in saved.invitations)
        if uses > free:
            raise UserError(
                f"--uses {uses} is more than the plan's free places, which are {free}",
                "give fewer uses, revoke devices, or leave n out of the plan",
            )
        ticket_id = ticket_key(ticket.secret).peer
        fleet = FleetTicket(name=name, ticket=ticket_id, uses=uses, made=now, expires=now + seconds)
        return saved.with_fleet(fleet)

    directory.invitations.update(with_ticket)
    return ticket


def withdraw(invitations: Invitations, name: str) -> bool:
    """Let the ticket of a name admit nobody more; tell whether the name is that of a fleet."""
    name = checked_name(name)
    saved = invitations.read()
    fleets = saved.fleets_named(name)
    is_withdrawn = all(fleet.withdrawn is not None for fleet in fleets)
    if not fleets or (is_withdrawn and saved.named(name) is not None):
        return False

    def withdrawn(saved: Saved) -> Saved:
        now = time.time()
        for fleet in saved.fleets_named(name):
            saved = saved.with_fleet(fleet.withdrawn_at(now))
        # A restored node may have lost a later ticket of this name.
        times = saved.revoked_names | {name.casefold(): now}
        return saved.model_copy(update={"revoked_names": times})

    invitations.update(withdrawn)
    return True


def check_open(fleet: FleetTicket) -> FleetTicket:
    """Return a ticket that admits a further device. Raises DeniedError for any other."""
    if fleet.withdrawn is not None:
        raise DeniedError(Denial.NO_TICKET, fleet.name)
    if not fleet.uses_left:
        raise DeniedError(Denial.USED, fleet.name)
    if time.time() >= fleet.expires:
        raise DeniedError(Denial.EXPIRED, fleet.name)
    return fleet


def redeem_fleet(
    invitations: Invitations, ticket: str, card: Card, node: Card, wanted_name: str
) -> Invitation:
    """List a device's card by the id of a fleet's ticket. Raises DeniedError.

    A member only gets its invitation again, whatever has become of the ticket: it may have missed
    the first answer, or have a newer image with another ticket.
    """

    def with_device(saved: Saved) -> Saved:
        if (fleet := saved.fleet_of(ticket)) is None:
            raise DeniedError(Denial.NO_TICKET)
        if _member_with(card, saved) is not None:
            return saved
        saved.check_new_card(card, node, "")
        check_open(fleet)
        now = time.time()
        name = _name_for(wanted_name, fleet, saved)
        try:
            index = place_for(name, saved, Plan.from_toml(saved.plan), now)
        except UserError:
            raise DeniedError(Denial.FULL, fleet.name) from None
        named = card.model_copy(update={"name": name})
        invitation = Invitation(
            index=index, name=name, ticket=card.peer, expires=now, changed=now, card=named
        )
        return saved.with_invitation(invitation).with_fleet(fleet.used_by([card.peer]))

    member = _member_with(card, invitations.update(with_device))
    assert member is not None
    return member


def _member_with(card: Card, saved: Saved) -> Invitation | None:
    members = (entry for entry in saved.invitations if not entry.revoked)
    return next((entry for entry in members if str(entry.card) == str(card)), None)


def _name_for(wanted: str, fleet: FleetTicket, saved: Saved) -> str:
    """Return a name that no device or ticket has, and that needs no quotes in a shell."""
    name = re.sub(r"[^\w.-]+", "-", unicodedata.normalize("NFC", wanted)).strip("-.")[:MAX_NAME]
    taken = {entry.name.casefold() for entry in saved.invitations}
    taken |= {other.name.casefold() for other in saved.fleets}
    if not name or is_ticket(name):
        return numbered_name(fleet.name, taken, first=1)
    if name.casefold() in taken:
        return numbered_name(name, taken, first=2)
    return name


def ticket_line(fleet: FleetTicket) -> str:
    """Return how many devices a ticket still admits, and until when."""
    used = f"after {len(fleet.holders)} of {fleet.uses} uses"
    if fleet.withdrawn is not None:
        return f"the ticket {fleet.name} was withdrawn {used}"
    if not fleet.uses_left:
        return f"the ticket {fleet.name} is used up {used}"
    if time.time() >= fleet.expires:
        return f"the ticket {fleet.name} has expired {used}"
    end = time.strftime("%Y-%m-%d %H:%M", time.localtime(fleet.expires))
    return f"the ticket {fleet.name} has {fleet.uses_left} of {fleet.uses} uses left, until {end}"
