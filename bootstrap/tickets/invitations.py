"""The invitations of a federation: who was invited, who came, and who is revoked.

The running node and the operator's commands share one file, and change it under a lock. The file
holds no secret: of a ticket it has only the id of the key that follows from it.
"""

from __future__ import annotations

import difflib
import hashlib
import secrets
import time
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final

from pydantic import BaseModel, ConfigDict, Field, model_validator

from bootstrap.registry.device_log import DeviceLog
from peer.base.files.atomic import open_lock, storing
from peer.base.files.checksummed import Checksummed
from peer.base.names import shown
from peer.errors import DeniedError, StateError, UserError
from peer.migrate import member_lists
from peer.network.reach.calls import Denial
from peer.network.security.member_list import (
    Device,
    FleetTicket,
    Lineage,
    MemberList,
    generation_in,
    ticket_key,
)
from peer.network.security.membership_file import Card
from peer.network.security.ticket import SECRET_BYTES, is_ticket
from peer.network.wire.devices import DeviceReport, DeviceState
from peer.network.wire.fields import Index, PeerId
from peer.plan import Plan
from peer.storage.run_directory import INVITATIONS
from peer.system import locks

MAX_NAME: Final = 40
FIRST_WORD: Final = 20.0
"""Seconds after the redemption of its ticket within which a device is connected."""


class Invitation(BaseModel):
    """One place. Times are Unix seconds; `card` is that of the device that redeemed the ticket."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    index: Index
    name: str
    ticket: PeerId
    expires: float
    changed: float
    card: Card | None = None
    revoked: bool = False
    has_left: bool | None = None
    """True where the device itself has asked to be revoked."""

    def is_spare(self, now: float) -> bool:
        """Tell whether its place can go to another device."""
        return self.revoked or (self.card is None and now >= self.expires)

    def ids(self) -> set[str]:
        """Return the ids that its revocation refuses: those of its ticket and of its device."""
        return {self.ticket} if self.card is None else {self.ticket, self.card.peer}


class ServedPlan(BaseModel):
    """The TOML of a plan, and its place among the federation's plans."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    text: str
    lineage: Lineage

    def followed_by(self, text: str, now: float) -> ServedPlan:
        """Return the plan of a `text` that is served after this one, from a Unix time on."""
        ids = self.lineage.ids
        if ids and text == self.text:
            return self
        # No time enters the id, so a restored node that takes a step again arrives at the same one.
        new_id = hashlib.sha256("".join((*ids[-1:], text)).encode()).hexdigest()[:32]
        is_change = bool(self.text) and generation_in(text) > generation_in(self.text)
        changed = now if is_change else self.lineage.changed
        return ServedPlan(text=text, lineage=Lineage(ids=(*ids, new_id), changed=changed))


class Saved(Checksummed):
    """The file: the `plan` that is served, as TOML, and the member list's `serial`.

    `MemberList` explains `expelled`, `lineage` and `complete_after`.
    """

    serial: int = 0
    plan: str = ""
    invitations: tuple[Invitation, ...] = ()
    expelled: tuple[PeerId, ...] = ()
    lineage: Lineage = Lineage()
    complete_after: int = 0
    signed: tuple[int, ...] = ()
    """The serials of the earlier lists of which nothing is forgotten."""
    revoked_names: dict[str, float] = Field(default_factory=dict)
    """The Unix time at which the operator last revoked a name, by its case-folded form."""
    recovered: ServedPlan | None = None
    """A plan that was recovered from the devices, and is not served yet."""
    fleets: tuple[FleetTicket, ...] = ()

    _convert = model_validator(mode="before")(member_lists.converted_invitations)

    @property
    def served(self) -> ServedPlan:
        """The plan that is served."""
        return ServedPlan(text=self.plan, lineage=self.lineage)

    def member_list(self) -> MemberList:
        """Return what the members are told."""
        devices = tuple(
            Device(
                index=own.index,
                card=own.card,
                revoked=own.revoked,
                ticket=own.ticket,
                changed=own.changed,
                has_left=own.has_left,
            )
            for own in self.invitations
            if own.card is not None
        )
        cancelled = (own.ticket for own in self.invitations if own.revoked and own.card is None)
        return MemberList(
            serial=self.serial,
            plan=self.plan,
            devices=devices,
            expelled=(*self.expelled, *cancelled),
            lineage=self.lineage,
            complete_after=self.complete_after,
            fleets=self.fleets,
        )

    def named(self, name: str) -> Invitation | None:
        """Return the invitation of a name, in any case."""
        return next((i for i in self.invitations if i.name.casefold() == name.casefold()), None)

    def fleets_named(self, name: str) -> list[FleetTicket]:
        """Return the tickets for several devices that have a name, in any case."""
        return [fleet for fleet in self.fleets if fleet.name.casefold() == name.casefold()]

    def fleet_of(self, ticket: str) -> FleetTicket | None:
        """Return the ticket of an id, if it is one for several devices."""
        return next((fleet for fleet in self.fleets if fleet.ticket == ticket), None)

    def has_ticket(self, ticket: str) -> bool:
        """Tell whether an id is that of a ticket of either kind, valid or not."""
        is_single = any(entry.ticket == ticket for entry in self.invitations)
        return is_single or self.fleet_of(ticket) is not None

    def check_no_fleet(self, name: str) -> None:
        """Raise UserError for the name of a fleet's ticket, which images may still depend on."""
        if any(fleet.withdrawn is None for fleet in self.fleets_named(name)):
            raise UserError(
                f"{name} is the name of a ticket for several devices",
                "choose another name, or withdraw that ticket first: bootstrap revoke NAME",
            )

    def check_new_card(self, card: Card, node: Card, name: str) -> None:
        """Raise DeniedError if a key of the device `name` is revoked, or is another's."""
        if card.peer in self.expelled:
            raise DeniedError(Denial.REVOKED, name)
        # A second holder of a key could speak in the first one's name.
        for other in (node, *(own.card for own in self.invitations if own.card)):
            if card.public == other.public or card.curve == other.curve:
                holder = self.named(other.name)
                is_revoked = holder is not None and holder.revoked
                raise DeniedError(Denial.REVOKED if is_revoked else Denial.TAKEN, other.name)

    def with_invitation(self, invitation: Invitation) -> Saved:
        """Return the same with an invitation at its index, where no revocation is forgotten."""
        places = {own.index: own for own in self.invitations}
        expelled = {*self.expelled}
        before = places.get(invitation.index)
        if before is not None and before.revoked and not invitation.revoked:
            expelled |= before.ids()
        places[invitation.index] = invitation
        update = {
            "invitations": tuple(places[index] for index in sorted(places)),
            "expelled": tuple(sorted(expelled)),
        }
        return self.model_copy(update=update)

    def with_fleet(self, fleet: FleetTicket) -> Saved:
        """Return the same with a new or changed ticket for several devices."""
        fleets = {other.ticket: other for other in (*self.fleets, fleet)}
        expelled = {*self.expelled}
        if fleet.withdrawn is not None:  # devices then take no list that has forgotten this
            expelled.add(fleet.ticket)
        update = {"fleets": tuple(fleets.values()), "expelled": tuple(sorted(expelled))}
        return self.model_copy(update=update)


class Invitations:
    """The invitations in a directory. Every method raises StateError for a damaged file."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / INVITATIONS

    def read(self) -> Saved:
        """Return what the file says now."""
        try:
            return Saved.load(self.path)
        except FileNotFoundError:
            raise StateError(
                f"{self.path} is gone: it lists the federation's devices",
                "restore it from a copy, or found a new federation in another directory",
            ) from None

    def invite(self, name: str, plan: Plan, seconds: float) -> bytes:
        """Give a name a place for `seconds`, and return the secret of its ticket.

        An unused ticket of that name becomes invalid. Raises UserError.
        """
        name, secret, now = checked_name(name), secrets.token_bytes(SECRET_BYTES), time.time()
        with self._locked() as saved:
            saved.check_no_fleet(name)
            before = saved.named(name)
            if before is not None and before.card is not None and not before.revoked:
                raise UserError(
                    f"{before.name} is a member already, and needs no ticket to start again",
                    "if that device has lost its state, revoke it first: bootstrap revoke NAME",
                )
            index = place_for(name, saved, plan, now) if before is None else before.index
            ticket = ticket_key(secret).peer
            self._put(
                saved,
                Invitation(
                    index=index, name=name, ticket=ticket, expires=now + seconds, changed=now
                ),
            )
        return secret

    def revoke(self, name: str) -> Invitation:
        """Refuse a device, or its unused ticket, from now on. Raises UserError for another name."""
        with self._locked() as saved:
            found = saved.named(unicodedata.normalize("NFC", name.strip()))
            if found is None:
                names = [own.name for own in saved.invitations if not own.revoked]
                near = difflib.get_close_matches(name, [own.name for own in saved.invitations], 1)
                hint = f"is it {near[0]}?" if near else f"there are {shown(names) or 'none'}"
                hint += " That one is revoked already" * bool(near and near[0] not in names)
                raise UserError(f"no device is called {checked_name(name)}", hint)
            now = time.time()
            # Also for a name that seems revoked: a restored node may have lost its next holder.
            times = saved.revoked_names | {found.name.casefold(): now}
            update = {} if found.revoked else {"revoked": True, "changed": now}
            noted = saved.model_copy(update={"revoked_names": times})
            self._put(noted, found.model_copy(update=update))
            return found

    def let_go(self, peer: str) -> None:
        """Revoke the device of a peer id at its own wish; a revoked one stays as it is."""
        with self._locked() as saved:
            for own in saved.invitations:
                if own.card is not None and own.card.peer == peer and not own.revoked:
                    update = {"revoked": True, "has_left": True, "changed": time.time()}
                    self._put(saved, own.model_copy(update=update))

    def check(self, ticket: str) -> Invitation:
        """Return the invitation of the id of an unused, valid ticket. Raises DeniedError."""
        return _valid(self.read(), ticket, None)

    def redeem(self, ticket: str, card: Card, node: Card) -> Invitation:
        """List a device's card by the id of its ticket, also a second time. Raises DeniedError."""
        with self._locked() as saved:
            found = _valid(saved, ticket, card)
            if found.card is not None:
                return found
            saved.check_new_card(card, node, found.name)
            named = card.model_copy(update={"name": found.name})
            found = found.model_copy(update={"card": named, "changed": time.time()})
            self._put(saved, found)
            return found

    def serve(self, plan: str) -> None:
        """Note the TOML of the plan that is served."""

        def with_plan(saved: Saved) -> Saved:
            before = saved.served
            recovered = saved.recovered
            if recovered and Plan.from_toml(recovered.text).digest == Plan.from_toml(plan).digest:
                before = recovered
            lineage = before.followed_by(plan, time.time()).lineage
            return saved.model_copy(update={"plan": plan, "lineage": lineage, "recovered": None})

        self.update(with_plan)

    def update(self, change: Callable[[Saved], Saved]) -> Saved:
        """Store and return what `change` makes of the content, while no other process can."""
        with self._locked() as saved:
            if (changed := change(saved)) != saved:
                self._write(changed)
            return changed

    @contextmanager
    def _locked(self) -> Iterator[Saved]:
        with storing(self.path), open_lock(self.path.with_suffix(".lock")) as lock:
            locks.lock(lock.fileno())
            yield self.read()

    def _put(self, saved: Saved, invitation: Invitation) -> None:
        self._write(saved.with_invitation(invitation))

    def _write(self, saved: Saved) -> None:
        signed = sorted({*saved.signed, saved.serial})
        update = {
            # By the clock, a restored node does not give a lost list's serial to another list.
            "serial": max(signed[-1] + 1, time.time_ns() // 1_000_000),
            "signed": tuple(signed),
        }
        saved.model_copy(update=update).write(self.path)


def _valid(saved: Saved, ticket: str, card: Card | None) -> Invitation:
    found = next((own for own in saved.invitations if own.ticket == ticket), None)
    if found is None:
        raise DeniedError(Denial.NO_TICKET)
    if found.revoked:
        raise DeniedError(Denial.REVOKED, found.name)
    if found.card is not None and str(found.card) != str(card):
        raise DeniedError(Denial.USED, found.name)
    if found.card is None and time.time() >= found.expires:
        raise DeniedError(Denial.EXPIRED, found.name)
    return found


def place_for(name: str, saved: Saved, plan: Plan, now: float) -> int:
    """Return the index of the plan's site of that name, else an unused one, else a spare one."""
    places = {own.index: own for own in saved.invitations}
    sites = [site.casefold() for site in plan.partition.names or ()]
    wanted = [sites.index(name.casefold())] if name.casefold() in sites else range(plan.places)
    free = [index for index in wanted if index not in places or places[index].is_spare(now)]
    if not free:
        raise UserError(
            f"no place is free for {name}: the plan has {plan.places}",
            "revoke a device; a plan without n has room for all",
        )
    return min(free, key=lambda index: index in places)


def numbered_name(name: str, taken: set[str], *, first: int) -> str:
    """Return NAME-N with the lowest N from `first` on whose case-folded form is not `taken`."""
    suffixes = (f"-{number}" for number in count(first))
    names = (name[: MAX_NAME - len(suffix)] + suffix for suffix in suffixes)
    return next(numbered for numbered in names if numbered.casefold() not in taken)


def checked_name(name: str) -> str:
    """Return a name that the operator has typed, as it is stored. Raises UserError."""
    name = unicodedata.normalize("NFC", name.strip())
    if not 0 < len(name) <= MAX_NAME or not name.isprintable() or is_ticket(name):
        raise UserError(
            f"a device's name has 1 to {MAX_NAME} printable characters", "for example: north-pump"
        )
    return name


def with_invitations(
    devices: DeviceLog,
    invitations: Iterable[Invitation],
    path_of: Callable[[Invitation], str] = lambda _: "",
) -> list[DeviceReport]:
    """Return a report of every device that was heard or invited, by index."""
    reports = {report.index: report for report in devices.reports()}
    for own in invitations:
        fields: dict[str, object] = {"name": own.name, "path": path_of(own)}
        if own.card is None or devices.peer_of(own.index) != own.card.peer:
            state = DeviceState.INVITED if own.card is None else DeviceState.JOINING
            if own.card and not fields["path"] and time.time() > own.changed + FIRST_WORD:
                state = DeviceState.DEAD  # it came, and ended before it had a model
            is_late = own.is_spare(time.time())
            reports[own.index] = DeviceReport(
                index=own.index,
                state=DeviceState.EXPIRED if is_late else state,
                since=own.expires if is_late else own.changed,
            )
        if own.revoked:
            fields |= {"state": DeviceState.REVOKED, "since": own.changed, "has_left": own.has_left}
        reports[own.index] = reports[own.index].model_copy(update=fields)
    return [reports[index] for index in sorted(reports)]
