"""The checks of `peer doctor` that need the network: keys, version and reachability."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple, Self

from pydantic import ValidationError

from peer.errors import (
    DeniedError,
    NotAdmittedError,
    OtherNodeError,
    ProtocolError,
    ProxyError,
    RefusedError,
    StateError,
    UnreachableError,
    UserError,
    VersionError,
)
from peer.joining.by_ticket import check_state, listen_address, node_addresses, refusal_of
from peer.joining.enrolment import why_silent
from peer.joining.leaving import check_not_left, joins_again
from peer.joining.preview import Preview, ask_around, look_at_broker
from peer.network.reach import calls
from peer.network.reach.beacon import dial_back
from peer.network.reach.calls import Verb
from peer.network.reach.gateway import Gateway
from peer.network.reach.proxy import FORM, Proxy, is_exempt, proxy_variable
from peer.network.reach.sealed import ask_sealed
from peer.network.security.identity import KEY_FILE, IdentityKey
from peer.network.security.member_list import ListedCredentials, ticket_key
from peer.network.security.membership_file import Card, Credentials
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.address import HostPort, dial_address, is_loopback, parse_address, place
from peer.network.wire.fields import PROTOCOL
from peer.network.wire.messages import ShowPlan
from peer.plan import Plan
from peer.settings import PeerSettings
from peer.storage.admission import Admission, key_in
from peer.storage.run_directory import PLAN, panmesh_version

KEYS, VERSION, REACH = "keys", "version", "reachability"
PATIENCE: Final = 15.0
"""Seconds in which nodes and peers can show the encoding."""
_OWN_VERSION: Final = f"panmesh {panmesh_version()}"


class Level(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "skipped"


class Finding(NamedTuple):
    """What a check found, and what to do about it."""

    check: str
    level: Level
    text: str
    hint: str = ""

    @classmethod
    def of(cls, check: str, error: UserError | StateError) -> Self:
        """Return the finding of the error that would end the peer."""
        return cls(check, Level.FAILED, error.message, error.hint)


_NO_VERSION: Final = Finding(VERSION, Level.SKIPPED, f"{_OWN_VERSION}; the node's is not known")
_NO_REACH: Final = Finding(REACH, Level.SKIPPED, "no bootstrap node was asked")


async def check_network(settings: PeerSettings) -> tuple[list[Finding], Preview]:
    """Return the findings of keys, version and reachability, and what the federation shows."""
    try:
        if settings.is_invited:
            return await _check_invited(settings)
        return await _check_by_hand(settings)
    except (UserError, StateError) as error:
        return [Finding.of(KEYS, error), _NO_VERSION, _NO_REACH], Preview()


def known_plan(settings: PeerSettings, preview: Preview) -> Plan | None:
    """Return the plan of --plan, else the federation's, else that of the last start.

    Raises UserError.
    """
    if settings.plan is None and preview.plan:
        return Plan.from_toml(preview.plan, source="the federation's plan")
    file = settings.plan or settings.state / PLAN
    return Plan.load(file) if settings.plan or file.exists() else None


async def _check_invited(settings: PeerSettings) -> tuple[list[Finding], Preview]:
    ticket, admission, preview = settings.given_ticket(), Admission.of(settings.state), Preview()
    if not joins_again(settings.state, ticket):
        check_not_left(settings.state)
        check_state(settings.state, admission, ticket)
    if ticket is not None and (not admission or admission.ticket != ticket_key(ticket.secret).peer):
        key, node, known = ticket_key(ticket.secret), ticket.node, [*ticket.addresses]
        keys = "the ticket for {} is valid and unused"
    else:
        assert admission is not None
        key, node = key_in(settings.state), admission.node.peer
        known, keys = [*map(parse_address, admission.addresses)], "this device is the member {}"
        board = admission.overlay(key, None).board
        known += board.addresses_of(node)
        preview.plan = board.credentials.members.plan
        preview.members = board.credentials.members.present()
    addresses = node_addresses(settings, known)
    try:
        answer = await calls.ask(key, node, addresses, Verb.CHECK)
    except DeniedError as error:
        raise refusal_of(error, settings.state) from None
    except OtherNodeError as error:
        raise UserError(f"not the bootstrap node: {error}", "ask for a new ticket") from None
    except UnreachableError as error:
        hint = error.hint if isinstance(error, ProxyError) else _hint_without_proxy(addresses)
        lost = Finding(REACH, Level.FAILED, f"no bootstrap node answers: {error}", hint)
        unknown = Finding(KEYS, Level.SKIPPED, "whole, but only the node can confirm them")
        return [unknown, _NO_VERSION, lost], preview
    name, version, uses_left, protocol, *_ = *answer, "", "", "", ""
    if uses_left.isdecimal():
        keys = "the ticket for {} is valid; uses left: " + uses_left
    with suppress(UnreachableError, ValidationError):  # the node may be busy
        stored = preview.members
        preview = Preview.model_validate_json(await ask_sealed(key, node, addresses, Verb.CHECK))
        preview.members = preview.members or stored
    same = Finding(VERSION, Level.OK, f"{_OWN_VERSION}, as the bootstrap node")
    told = f"{_OWN_VERSION} here, {version[:20]} at the bootstrap node"
    if protocol != str(PROTOCOL):
        told += ", which speaks another protocol"
        same = Finding(VERSION, Level.FAILED, told, "upgrade the older one")
    elif version != panmesh_version():
        same = Finding(VERSION, Level.WARNING, told, "upgrade the older one")
    reach = await _reachability(settings, key, node, addresses)
    return [
        Finding(KEYS, Level.OK, keys.format(name[:100])),
        same,
        reach,
        *_unusable_proxy(),
    ], preview


def _hint_without_proxy(addresses: Sequence[HostPort]) -> str:
    """Return what to do about a silent node when no proxy has failed."""
    places = " or ".join(map(str, addresses))
    hint = f"start it, and open TCP {places} in its firewall; --bootstrap HOST:PORT names another"
    if all(is_loopback(address.host) for address in addresses):
        return hint
    if (variable := proxy_variable()) is None:
        return f"{hint}; behind a web proxy, set HTTPS_PROXY={FORM}"
    if all(map(is_exempt, addresses)):
        return f"{hint}; NO_PROXY keeps this device from using {variable}"
    return hint


def _unusable_proxy() -> list[Finding]:
    """Return a warning of a malformed variable, which a device with a direct way never meets."""
    try:
        if (variable := proxy_variable()) is not None:
            Proxy.of(variable)
    except ProxyError as error:
        return [Finding("proxy", Level.WARNING, f"{error}; the node answers directly", error.hint)]
    return []


async def _reachability(
    settings: PeerSettings, key: IdentityKey, node: str, addresses: Sequence[HostPort]
) -> Finding:
    """Have the bootstrap node dial a gateway that listens where the peer's would."""
    own, listen = IdentityKey.generate(), listen_address(settings, addresses)
    gateway = Gateway(ListedCredentials(own, Card.of(own), ""), lambda *_, **__: None)
    try:
        gateway.bind(listen)
    except UserError as error:
        return Finding(REACH, Level.WARNING, f"the bootstrap node answers; {error}", error.hint)
    if (passage := calls.proxy_memory.passages.get(node)) is not None:
        await gateway.close()
        text = f"the node answers through {passage.proxy}; relays carry this device's bytes"
        if settings.relay:
            return Finding(REACH, Level.WARNING, text, "a relay must be dialable without a proxy")
        return Finding(REACH, Level.OK, text)
    advertised = settings.advertise not in (None, "auto") and settings.advertise
    port = advertised and parse_address(advertised, default_port=0, listening=True).port
    seen = []
    try:
        for address in await calls.resolved(addresses):
            with suppress(UnreachableError):
                helper, dialled = (node, address), port or gateway.port
                host, arrived = await dial_back(
                    gateway, key, own.peer, helper, dialled, verb=Verb.CHECK
                )
                if arrived:
                    return Finding(REACH, Level.OK, f"others can dial this device at {host}")
                seen.append(host)
    finally:
        await gateway.close()
    text = (
        f"others cannot dial this device{f' at {seen[0]}' if seen else ''}; relays carry its bytes"
    )
    hint = "nothing is needed; for direct paths, forward a TCP port and give --listen [::]:PORT"
    return Finding(REACH, Level.WARNING if settings.relay else Level.OK, text, hint)


async def _check_by_hand(settings: PeerSettings) -> tuple[list[Finding], Preview]:
    """Check a peer without a ticket: others must be able to dial it."""
    keys = Finding(KEYS, Level.WARNING, "none: nothing is encrypted", "join by a ticket")
    credentials = None
    if settings.federation is not None:
        file = settings.state / KEY_FILE
        key = IdentityKey.load(file) if file.exists() else IdentityKey.generate()
        credentials = Credentials(key, settings.federation)
        keys = Finding(KEYS, Level.OK, f"{settings.federation} admits this peer")
    preview, version = Preview(), _NO_VERSION
    if credentials is not None:
        cards = credentials.federation.member
        preview.members = {own.peer: own.name for own in cards if credentials.is_member(own.peer)}
    reach = _NO_REACH._replace(hint="" if settings.peer else "give --bootstrap TICKET")
    nodes = [
        dial_address(named) if credentials is None else credentials.federation.at(named)
        for named in settings.bootstrap
    ]
    others = [*nodes, *map(dial_address, settings.peer)]
    if (login := settings.broker()) is not None:
        federation = None if credentials is None else credentials.federation
        try:
            signed, present = await look_at_broker(login, federation)
            preview.plan, others = signed.to_toml() if signed else "", [*others, *present]
            reach = Finding(REACH, Level.OK, f"the broker {login.place} answers")
        except UnreachableError as error:
            reach = Finding(REACH, Level.FAILED, str(error))
    async with Transport(data=False, credentials=credentials) as transport:
        if nodes:
            version, reach = await _ask_node(settings, transport, nodes[0], preview)
        with suppress(UserError):  # the check of the data says what is wrong with the plan
            if (plan := known_plan(settings, preview)) is not None:
                sender = "" if credentials is None else credentials.key.peer
                transport.introduce(sender=sender, plan=plan.digest)
                await ask_around(preview, transport, others, PATIENCE)
    return [keys, version, reach], preview


async def _ask_node(
    settings: PeerSettings, transport: Transport, address: str, preview: Preview
) -> tuple[Finding, Finding]:
    """Put a bootstrap node's plan into the preview; return version and reachability."""
    keyed = transport.credentials is not None
    try:
        reply, _ = await transport.request(address, ShowPlan(), timeout=RENDEZVOUS_TIMEOUT)
        preview.plan = reply.toml
    except VersionError as error:
        return Finding(VERSION, Level.FAILED, str(error)), _NO_REACH
    except (UnreachableError, ProtocolError) as error:
        # A node without keys answers, but shows its plan only to observers on its own machine.
        if keyed or not isinstance(error, NotAdmittedError):
            why = await why_silent(address, error, keyed=keyed)
            hint = ""
            if (variable := proxy_variable()) and not is_exempt(parse_address(address)):
                hint = f"only devices that join by a ticket use {variable}"
            return _NO_VERSION, Finding(REACH, Level.FAILED, why, hint)
    except RefusedError as refusal:
        raise UserError(f"{place(address)} is no bootstrap node: {refusal}") from None
    version = Finding(VERSION, Level.OK, f"{_OWN_VERSION}; both speak protocol {PROTOCOL}")
    reach = Finding(REACH, Level.OK, f"the bootstrap node answers at {place(address)}")
    listen = parse_address(settings.listen, listening=True)
    if is_loopback(listen.host) and not is_loopback(parse_address(address).host):
        reach = Finding(
            REACH, Level.FAILED, f"others cannot dial this peer at {listen.host}",
            "join by a ticket; or open two ports, with --listen 0.0.0.0:PORT --advertise auto",
        )  # fmt: skip
    return version, reach
