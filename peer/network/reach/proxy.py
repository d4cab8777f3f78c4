"""The proxy that the environment names for an address: HTTPS_PROXY or ALL_PROXY, and NO_PROXY.

A variable may hold a password, so no message quotes more of it than a valid host and port.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import Final, Self
from urllib.parse import unquote_to_bytes

from peer.errors import ProxyError, UserError
from peer.network.wire.address import HostPort, is_ip, is_loopback, parse_address

VARIABLES: Final = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")
"""The first that is set counts, as in curl."""
FORM: Final = "http://USER:PASSWORD@HOST:PORT"
_DEFAULT_PORTS: Final = {"http": 80, "socks5": 1080, "socks5h": 1080}
# The login ends at the last @. A parser of URLs would end it at an unescaped / or # in the
# password, and take what stands before that for the host and the port, which messages show.
_URL: Final = re.compile(r"(?:([A-Za-z0-9]+)://)?(?:(.*)@)?([^@]*?)/?", re.DOTALL)


@dataclass(frozen=True)
class Proxy:
    """A proxy that speaks HTTP's CONNECT or SOCKS5, and the `variable` that names it."""

    variable: str
    is_socks: bool
    address: HostPort
    user: bytes = field(repr=False)
    password: bytes = field(repr=False)

    def __str__(self) -> str:
        return f"the proxy {self.address} ({self.variable})"

    @classmethod
    def of(cls, variable: str) -> Self:
        """Return the proxy of an environment variable that is set. Raises ProxyError."""
        parts = _URL.fullmatch(os.environ[variable].strip())
        assert parts is not None  # every part may be empty
        scheme = (parts[1] or "http").lower()
        hint = f"write {FORM}, or the same with socks5://"
        if scheme not in _DEFAULT_PORTS:
            raise ProxyError(f"{variable} begins with neither http:// nor socks5://", hint)
        address = None
        with suppress(UserError):  # its message quotes the text
            address = parse_address(parts[3], default_port=_DEFAULT_PORTS[scheme])
        if address is None:
            raise ProxyError(f"{variable} has no valid host and port", hint)
        escaped_user, _, escaped_password = os.fsencode(parts[2] or "").partition(b":")
        user = unquote_to_bytes(escaped_user)
        password = unquote_to_bytes(escaped_password)
        is_socks = scheme != "http"
        if is_socks and not all(part.isascii() and len(part) < 256 for part in (user, password)):
            hint = "for SOCKS5, user and password each have at most 255 ASCII characters"
            raise ProxyError(f"{variable} has a login that cannot be sent", hint)
        if not is_socks and b":" in user:
            raise ProxyError(f"{variable} has a user's name with a colon", hint)
        return cls(variable, is_socks, address, user, password)


def proxy_variable() -> str | None:
    """Return the name of the variable that names this process's proxy; None without one."""
    return next((name for name in VARIABLES if os.environ.get(name, "").strip()), None)


def is_exempt(address: HostPort) -> bool:
    """Tell whether no proxy may be asked for an address: it is on loopback, or in NO_PROXY."""
    listed = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    entries = listed.lower().replace(",", " ").split()
    host = address.host.lower().rstrip(".")
    return is_loopback(host) or any(_covers(entry, host, address.port) for entry in entries)


def _covers(entry: str, host: str, port: int) -> bool:
    """Match an entry of NO_PROXY. urllib's rule knows neither networks nor *.example.org."""
    if entry == "*":
        return True
    if not is_ip(entry):  # the last group of an IPv6 address is no port
        entry = entry.removesuffix(f":{port}")
    if not is_ip(host):
        return f".{host}".endswith(f".{entry.strip('*.')}")
    try:
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return False
