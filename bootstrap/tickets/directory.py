"""The directory of a federation with tickets: plan, key, addresses, invitations, and the run."""

from __future__ import annotations

import logging
import shutil
import socket
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import count
from pathlib import Path
from typing import Final, Self

import psutil
import tomli_w
from pydantic import BaseModel, ConfigDict, ValidationError

from bootstrap.registry.device_log import keeping_absences
from bootstrap.registry.last_start import log_changes
from bootstrap.registry.results import front_in, plan_in
from bootstrap.tickets.invitations import Invitations, Saved
from bootstrap.tickets.trial_plan import check_public_ranges
from peer.base.files.atomic import OWNER_ONLY, make_private, write_atomically
from peer.base.files.user_files import parse_toml, text_of
from peer.base.names import shown
from peer.errors import StateError, UserError
from peer.joining.task_guess import awaits_task
from peer.network.security.identity import IdentityKey
from peer.network.security.ticket import MAX_ADDRESSES, Ticket
from peer.network.wire.address import BOOTSTRAP_PORT, WILDCARDS, HostPort, parse_address
from peer.network.wire.coding import plan_text
from peer.plan import Plan
from peer.plan.history import adjusted, obstacles, obstacles_text
from peer.plan.mistakes import describe
from peer.plan.omissions import kept_out, let_in
from peer.runtime.start.plan_check import check_plan
from peer.storage.run_directory import EARLIER, INVITATIONS, NODE_KEY, PLAN, START
from peer.system.files import move, sync_directory
from peer.system.linux.network import passing_addresses

log = logging.getLogger(__name__)

NODE: Final = "node.toml"
_LOST: Final = "before-restore"
_VIRTUAL: Final = ("docker", "br-", "veth", "virbr", "cni", "flannel")
"""How the interfaces begin that lead only to containers."""


class Addresses(BaseModel):
    """Where the node listens, and the addresses that tickets name; by default this machine's."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    listen: str = f"[::]:{BOOTSTRAP_PORT}"
    advertise: tuple[str, ...] = ()

    @property
    def listening(self) -> HostPort:
        """The address to bind. Raises UserError."""
        address = parse_address(self.listen, default_port=BOOTSTRAP_PORT, listening=True)
        if not address.port:
            raise UserError("tickets need a fixed port, not 0", "give --listen HOST:7700")
        return address

    def advertised(self) -> tuple[HostPort, ...]:
        """Return the addresses that devices dial. Raises UserError."""
        host, port = self.listening
        if len(self.advertise) > MAX_ADDRESSES:
            raise UserError(f"a ticket names {MAX_ADDRESSES} addresses at most")
        if self.advertise:
            return tuple(parse_address(own, default_port=port) for own in self.advertise)
        hosts = _own_hosts(ipv6=host == "::") if host in WILDCARDS else [host]
        return tuple(HostPort(own, port) for own in hosts[:MAX_ADDRESSES])

    def local(self) -> HostPort:
        """Return the address at which this machine reaches the node."""
        host, port = self.listening
        return HostPort("127.0.0.1" if host in WILDCARDS else host, port)


def _own_hosts(*, ipv6: bool) -> list[str]:
    """Return an address of each family of each interface that is up; else that of loopback."""
    families = (socket.AF_INET, socket.AF_INET6)[: 1 + ipv6]
    up = {name for name, status in psutil.net_if_stats().items() if status.isup}
    found: dict[tuple[str, int], str] = {}
    passing = passing_addresses()
    for name, entries in psutil.net_if_addrs().items():
        for entry in entries if name in up and not name.startswith(_VIRTUAL) else ():
            own = ip_address(entry.address.partition("%")[0]) if entry.family in families else None
            if own is not None and not (own.is_loopback or own.is_link_local or own in passing):
                found.setdefault((name, own.version), str(own))
    return sorted(found.values(), key=lambda host: not ip_address(host).is_global) or ["127.0.0.1"]


@dataclass(frozen=True)
class FederationDirectory:
    """A directory that `found` has made. Its methods raise UserError or StateError."""

    path: Path

    @staticmethod
    def is_at(path: Path) -> bool:
        """Tell whether a directory is a federation's."""
        return (path / NODE).exists() or (path / INVITATIONS).exists()

    @classmethod
    def find(cls, state: Path | None) -> Self:
        """Return the directory `state`; without one the current directory, or the only federation
        directly below it."""
        if state is not None and not cls.is_at(state):
            raise UserError(f"{state} holds no federation with tickets", f"bootstrap init {state}")
        if state is not None or cls.is_at(Path()):
            return cls(state or Path())
        below = sorted(file.parent for file in Path().glob(f"*/{INVITATIONS}"))
        if len(below) != 1:
            names = ", ".join(map(str, below))
            raise UserError(
                f"several federations are here: {names}" if below else "no federation is here",
                "name its directory: --state DIR" + ("" if below else "; bootstrap init makes one"),
            )
        return cls(below[0])

    @classmethod
    def found(cls, path: Path, plan: str, addresses: Addresses, start: bytes | None = None) -> Self:
        """Make the directory of a new federation with the TOML text of its `plan`.

        A plan that is there already stays. `start`: the model that replaces w_0.
        """
        if cls.is_at(path) or any(path.glob("*.json")):
            raise UserError(
                f"{path} holds a federation already", "serve it, or name another directory"
            )
        first = Plan.load(path / PLAN) if (path / PLAN).exists() else Plan.from_toml(plan)
        check_public_ranges(checked(first))
        addresses.advertised()
        make_private(path)
        if not (path / NODE_KEY).exists():
            IdentityKey.generate().save(path / NODE_KEY)
        if start is not None:
            write_atomically(path / START, start, mode=OWNER_ONLY)
        if not (path / PLAN).exists():
            write_atomically(path / PLAN, plan)
        Saved().write(path / INVITATIONS)
        made = cls(path)
        made.keep(addresses)
        return made

    @property
    def invitations(self) -> Invitations:
        """Its invitations."""
        return Invitations(self.path)

    @property
    def run(self) -> Path:
        """The node's state, as `BootstrapNode` takes it."""
        return self.path / "run"

    def key(self) -> IdentityKey:
        """Return the node's secret key."""
        return IdentityKey.load(self.path / NODE_KEY)

    def plan(self, file: Path | None = None) -> Plan:
        """Return its plan, or that of another file; as an adjustment, where it is one."""
        plan = checked(Plan.load(file or self.path / PLAN))
        if plan.start is not None:
            from peer.storage.start import Start

            Start.of(self.path / START).check(plan)
        saved = self.invitations.read()
        if not (text := (saved.recovered or saved.served).text):
            return plan
        before = Plan.from_toml(text)
        joined = sum(own.card is not None for own in saved.invitations)
        # Devices may have finished rounds of which the node has not heard yet.
        may_have_begun = joined >= before.quorum and not awaits_task(before)
        if may_have_begun or front_in(self.run):
            return checked(adjusted(plan, before))
        return plan

    def addresses(self) -> Addresses:
        """Return the stored addresses."""
        if not (file := self.path / NODE).exists():
            return Addresses()
        try:
            return Addresses.model_validate(parse_toml(text_of(file, "the addresses in")))
        except ValidationError as error:
            raise UserError(f"{file}: {describe(error)}") from None
        except ValueError as error:
            raise UserError(f"{file} is not valid TOML: {error}") from None

    def keep(self, addresses: Addresses) -> None:
        """Store the addresses for later commands."""
        comment = (
            "# Where the node listens, and what tickets name; by default, its own addresses.\n"
        )
        write_atomically(self.path / NODE, comment + tomli_w.dumps(addresses.model_dump()))

    def invite(self, name: str, seconds: float) -> Ticket:
        """Return a ticket that admits one device by that name, for `seconds`."""
        node, addresses = self.key().peer, self.addresses().advertised()
        return Ticket(node, addresses, self.invitations.invite(name, self.plan(), seconds))

    def served(self) -> Plan | None:
        """Return the plan that the node served last; None if it has never run."""
        text = self.invitations.read().plan
        return Plan.from_toml(text) if text else None

    def clear_for(self, plan: Plan) -> None:
        """Make room for a plan that `check_change` has accepted, if it is a new one.

        A run with finished rounds moves to `earlier/` in one step. Any other is removed. Every plan
        passes here before it is served, so this warns of columns that it lets in again.
        """
        if (served := self.served()) is None:
            if front_in(self.run):  # a backup from before the first start was unpacked over it
                self._put_aside(self.run, _LOST)
            return
        log_changes(served, plan_in(self.run, plan))
        if lost := let_in(kept_out(served), kept_out(plan)):
            log.warning(
                "this plan no longer keeps out %s; devices that joined so wait for consent",
                shown(lost, len(lost)),
            )
        ended = self.path / EARLIER / str(served.generation)
        if ended.exists() and self.run.exists() and plan.generation == served.generation:
            # A backup was unpacked over a later generation's run, and has mixed the files of both.
            self._put_aside(self.run, _LOST)
            self._put_aside(ended, _LOST)
            return
        with keeping_absences(self.run):
            if not front_in(self.run):
                if served.digest != plan.digest:
                    shutil.rmtree(self.run, ignore_errors=True)
            elif plan.generation > served.generation:
                self._put_aside(self.run, ended.name)

    def _put_aside(self, run: Path, name: str) -> None:
        """Move a run to `earlier/`, by a name that gets a number if it is taken."""
        names = (name if number == 1 else f"{name}-{number}" for number in count(1))
        earlier = self.path / EARLIER
        target = next(earlier / name for name in names if not (earlier / name).exists())
        try:
            make_private(earlier)
            move(run, target)
            sync_directory(self.path)
        except OSError as error:
            raise StateError(f"cannot move {run} to {target}: {error.strerror}") from None


def checked(plan: Plan) -> Plan:
    """Return a plan that a node can serve. Raises UserError for any other."""
    check_plan(plan, central=True)
    plan_text(plan)
    return plan


def check_change(directory: FederationDirectory, plan: Plan) -> None:
    """Raise UserError for a plan that does not continue what the devices have learned."""
    saved, run = directory.invitations.read(), directory.run
    if any(own.index >= plan.places and not own.revoked for own in saved.invitations):
        raise UserError(f"n = {plan.n} leaves no place for invited devices", "leave n out")
    if (served := directory.served()) is None or plan.generation > served.generation:
        return
    if plan.generation < served.generation:
        raise UserError(
            f"the plan's file has generation = {plan.generation}, but the devices have gone on to "
            f"{served.generation}",
            "to go back to an earlier plan, keep this file and run bootstrap change",
        )
    if not front_in(run):
        return
    wanted = plan_in(run, plan)
    if wanted.digest != served.digest:
        fixed = obstacles(wanted, served)
        raise UserError(
            f"the plan's file changes {', '.join([*fixed][:4])}, but learning has begun: "
            + obstacles_text(fixed),
            "undo that edit, or run bootstrap change: the members then learn a new model by this "
            "file",
        )
