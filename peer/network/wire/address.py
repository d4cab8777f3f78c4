"""Addresses as people write them (HOST:PORT) and as ZeroMQ wants them (tcp://HOST:PORT).

An IPv6 address stands in brackets: [::1]:7700. With keys an address is tcp://KEY@HOST:PORT; KEY is
the listener's CURVE public key, 64 hexadecimal digits. A connection is made with the holder of that
key, or not at all. An invited device has a *key address*, which names no host and never changes:
`peer.network.reach` finds the holder of the key.
"""

from __future__ import annotations

import asyncio
import re
import socket
from enum import Enum, auto
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import NamedTuple

from peer.errors import UserError
from peer.wording import flag

BOOTSTRAP_PORT = 7700
"""Default port of a bootstrap node."""
EVERYWHERE = "0.0.0.0"  # noqa: S104 - a name, nothing is bound here
"""What to listen on for all interfaces; nobody can dial it."""
WILDCARDS = (EVERYWHERE, "::")
"""The same, and all interfaces of both IPv4 and IPv6."""
LAST_PORT = 65_535
CONTROL, DATA = 1, 2
"""The ports of key addresses."""
_NO_HOST = ".device.invalid"
_GREETING = b"\xff"
"""The first byte of ZMTP, on every connection."""

GATEWAY_NAME = b"panmesh gateway"
"""How the greeting of a node with tickets begins."""

_KEYED = re.compile(r"(?:tcp://)?(?:([0-9a-f]{64})@)?(.*)")
_IPV6 = re.compile(r"[0-9A-Fa-f:.]+(%[A-Za-z0-9]+)?")
_FOREIGN = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://")
_HOST = re.compile(r"[A-Za-z0-9._-]{1,253}")


class HostPort(NamedTuple):
    """A host name or IP address, and a TCP port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """As ZeroMQ wants it."""
        return f"tcp://{self}"


def parse_address(
    text: str, *, default_port: int | None = None, listening: bool = False
) -> HostPort:
    """Parse "HOST:PORT", "tcp://HOST:PORT", or "HOST" with a default port; ignore a key.

    Port 0 (any free one) and host 0.0.0.0 are for listening only. Raises UserError.
    """
    found = _KEYED.fullmatch(text.strip())
    bare = found[2] if found and not (listening and found[1]) else ""
    host, colon, digits = bare.rpartition(":")
    if not colon or bare.endswith("]"):
        host, digits = bare, "" if default_port is None else str(default_port)
    host = _ipv6(host) or (host if _HOST.fullmatch(host) else "")
    if not host or not re.fullmatch("[0-9]{1,5}", digits):
        raise _no_address(text, bare)
    port = int(digits)
    if port > LAST_PORT or (port == 0 and not listening):
        raise UserError(
            f"{text!r}: {port} is not a port" + ("" if listening else " that can be dialled"),
            f"ports are numbers from {int(not listening)} to {LAST_PORT}",
        )
    if host in WILDCARDS and not listening:
        raise UserError(f"{text!r}: {host} is no address to dial", "name the host itself")
    return HostPort(host, port)


def _ipv6(host: str) -> str:
    """Return the usual spelling of an IPv6 address in brackets; "" of anything else."""
    try:
        return str(IPv6Address(host[1:-1])) if re.fullmatch(r"\[[0-9A-Fa-f:.]+\]", host) else ""
    except ValueError:
        return ""


def _no_address(text: str, bare: str) -> UserError:
    """Return what to say of a text that is not an address; `bare` is without scheme and key."""
    hint = "write HOST:PORT, for example 127.0.0.1:7700"
    foreign = _FOREIGN.match(bare)
    place = bare[foreign.end() :] if foreign else bare
    plain = place.rstrip("/")
    if "@" in bare or not bare:
        why = ""  # what stands before an @ may be a secret
    elif "[" in plain or (_IPV6.fullmatch(plain) and plain.count(":") > 1):
        why = "an IPv6 address stands in brackets, without a zone, and a port follows"
        hint = "write [2001:db8::1]:7700"
    elif foreign:
        why = f"panmesh does not speak {foreign[1]}"
        hint = f"write {plain}" if re.fullmatch(r"[^/]+:[0-9]+", plain) else hint
    elif "/" in plain or plain != place:
        why = "an address has no path"
        hint = f"write {plain}" if plain != place and "/" not in plain else hint
    elif ":" not in plain and _HOST.fullmatch(plain):
        why, hint = "it has no port", f"write {plain}:PORT"
    elif plain.startswith(":"):
        why, hint = "it has no host", f"write 127.0.0.1{plain}, or {EVERYWHERE}{plain} to listen"
    else:
        host, _, port = plain.partition(":")
        wrong = "host's name" if not _HOST.fullmatch(host) else "port"
        why = f"{(host if wrong != 'port' else port)!r} is no {wrong}"
    shown = without_password(text)
    return UserError(f"{shown!r} is not an address" + (f": {why}" if why else ""), hint)


def check_ports(option: str, first: HostPort, *, replicas: int = 1) -> None:
    """Raise UserError when a peer, or the last of the replicas of a process, has no port left.

    A peer takes the port given and the next, and each further replica the two after those.
    """
    last = first.port + 2 * replicas - 1
    if not first.port or last <= LAST_PORT:
        return
    more = f" and each of the {replicas} replicas the next two" if replicas > 1 else ""
    raise UserError(
        flag(option, str(first))
        + f": it takes the port given and the next{more}; {last} is over {LAST_PORT}",
        f"give a port of at most {LAST_PORT + 1 - 2 * replicas}",
    )


@lru_cache(maxsize=1024)  # the audit asks for every message
def place(address: str) -> str:
    """Return HOST:PORT of an address, as messages show it; of a key address, the name in it."""
    found = parse_address(address)
    return found.host.removesuffix(_NO_HOST) if is_key_address(address) else str(found)


def shown_address(address: str) -> str:
    """Return an address for a log: a key address is shown by the name in it."""
    return place(address) if is_key_address(address) else address


def remedy_for(address: str, *, is_own: bool = False) -> str:
    """Return what to do about an address where nobody answers; `is_own` if it is this peer's."""
    if is_key_address(address):  # a relay can reach such a peer, whatever it advertises
        return "if that lasts, run peer doctor" + ("" if is_own else " there")
    return "check --advertise" if is_own else "check its --advertise"


def node_title(address: str) -> str:
    """Return how a log calls a bootstrap node. One with tickets needs no address."""
    return "bootstrap node" if is_key_address(address) else f"bootstrap node {address}"


def key_address(key: bytes, name: str, port: int = CONTROL) -> str:
    """Return the key address of the holder of a CURVE key; its `name` is only for logs."""
    label = re.sub(r"[^A-Za-z0-9._-]", "_", name)[:40] or "device"
    return with_key(HostPort(label + _NO_HOST, port).url, key)


def is_key_address(address: str) -> bool:
    """Tell whether an address names a key and no host."""
    return address.rpartition(":")[0].endswith(_NO_HOST)


def dial_address(text: str) -> str:
    """Return tcp://HOST:PORT for an address to dial, with its key if it has one; the default port
    is a bootstrap node's.

    Raises UserError.
    """
    return with_key(parse_address(text, default_port=BOOTSTRAP_PORT).url, key_of(text))


def key_of(address: str) -> bytes | None:
    """Return the 32-byte CURVE key that an address (any form people write) names, None without."""
    found = _KEYED.fullmatch(address.strip())
    return bytes.fromhex(found[1]) if found and found[1] else None


def with_key(url: str, key: bytes | None) -> str:
    """Return tcp://KEY@HOST:PORT for tcp://HOST:PORT; the same without a key."""
    return url if key is None else f"tcp://{key.hex()}@{url.removeprefix('tcp://')}"


def without_password(text: str) -> str:
    """Return an address or URL for display: the part before its @, if it may have a password, is
    left out."""
    before, at, place = text.rpartition("@")
    plain = re.fullmatch(r"(?:[a-z]+://)?[^:/?#@]*", before)
    return text if not at or plain else f"…@{place}"


def is_loopback(host: str) -> bool:
    """Return whether an IP address, or the name localhost, is reached from this machine only."""
    try:
        return ip_address(unmapped(host)).is_loopback
    except ValueError:
        return host == "localhost"


def unmapped(host: str) -> str:
    """Return an IPv4 address that a dual-stack socket reports as ::ffff:A.B.C.D in its own form."""
    return host.removeprefix("::ffff:") if "." in host else host


class Answer(Enum):
    """What answers a connection: nobody listens, silence, another server, a node with tickets,
    or a ZeroMQ socket."""

    REFUSED = auto()
    NOTHING = auto()
    STRANGER = auto()
    GATEWAY = auto()
    ZEROMQ = auto()


async def what_answers(address: str, seconds: float) -> Answer:
    """Return what answers at `address`, within `seconds` to connect and as many to greet.

    ZeroMQ greets first, from its own thread, however busy the program is. A server that waits for a
    request (HTTP, TLS) or greets otherwise (SSH) is another server.
    """
    if isinstance(streams := await _connect(address, seconds), Answer):
        return streams
    reader, writer = streams
    try:
        async with asyncio.timeout(seconds):
            greeting = await reader.read(len(GATEWAY_NAME))
    except OSError:
        greeting = b""
    finally:
        writer.close()
    if greeting == GATEWAY_NAME:
        return Answer.GATEWAY
    return Answer.ZEROMQ if greeting.startswith(_GREETING) else Answer.STRANGER


async def deserted(address: str, seconds: float) -> bool:
    """Return whether the host of `address` refuses connections; silence is no refusal."""
    if not isinstance(streams := await _connect(address, seconds), Answer):
        streams[1].close()
    return streams is Answer.REFUSED


async def _connect(
    address: str, seconds: float
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | Answer:
    """Return a plain connection to an address, or why there is none."""
    if is_key_address(address):
        return Answer.NOTHING
    try:
        host, port = parse_address(address)
        async with asyncio.timeout(seconds):
            ip = host if is_ip(host) else await asyncio.to_thread(resolve, host)
            return await asyncio.open_connection(ip, port)
    except ConnectionRefusedError:
        return Answer.REFUSED
    except (UserError, OSError, UnicodeError):
        return Answer.NOTHING


def resolve(host: str) -> str:
    """Return the address that ZeroMQ dials for a host: IPv4 if it has one, else IPv6. It blocks.

    Raises OSError or UnicodeError.
    """
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return str(min(found, key=lambda entry: entry[0] != socket.AF_INET)[4][0])


def is_ip(host: str) -> bool:
    """Tell whether a host is an IP address, and so needs no look-up."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def facing(address: str) -> str:
    """Return the address of this machine's interface that faces `address` (any form people write).

    Nothing is sent: connecting a datagram socket only asks the kernel for the route. Raises
    UserError when the name does not resolve or there is no route.
    """
    host, port = parse_address(address, default_port=BOOTSTRAP_PORT)
    try:
        local = source_for(HostPort(resolve(host), port))
    except (OSError, UnicodeError) as error:
        raise UserError(
            f"cannot tell which interface faces {host}: {getattr(error, 'strerror', '') or error}",
            "give " + flag("advertise", "HOST"),
        ) from None
    return f"[{local}]" if ":" in local else local


def source_for(target: HostPort) -> str:
    """Return the IP address from which this machine reaches an IP address. Raises OSError."""
    family = socket.AF_INET6 if ":" in target.host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect(target)
        return str(probe.getsockname()[0])
