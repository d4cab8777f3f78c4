"""Asks a proxy for a connection, by python-socks, and says in plain words why it gives none.

A gateway speaks first, so its greeting can arrive together with the proxy's answer. The library's
`Proxy.connect` would read both and drop the greeting. Its connectors therefore run on a stream of
ours. They are not public, which is why pyproject.toml bounds the library's version.

No text of the proxy is quoted, since it might repeat the login.
"""

from __future__ import annotations

import asyncio
import socket
from http import HTTPStatus
from typing import Final

from python_socks import ProxyType
from python_socks._abc import AsyncResolver, AsyncSocketStream
from python_socks._connectors.factory_async import create_connector
from python_socks._protocols.errors import ReplyError
from python_socks._protocols.socks5 import ReplyCode

from peer.errors import ProxyError, ProxyRefusalError
from peer.network.reach.proxy import Proxy
from peer.network.wire.address import HostPort

MAX_HEAD: Final = 16_384
"""Bytes of the status line and the headers of a proxy's answer."""


class _Stream(AsyncSocketStream):
    """Never reads beyond the proxy's answer."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._loop = asyncio.get_running_loop()

    async def write(self, data: bytes) -> None:
        await self._loop.sock_sendall(self._connection, data)

    async def read(self, max_bytes: int = MAX_HEAD) -> bytes:
        """Return the head of an HTTP answer; only that connector reads without a length."""
        head = await self.read_exactly(5)
        while not head.endswith((b"\n\r\n", b"\n\n")):
            if len(head) >= max_bytes or not head.startswith(b"HTTP/"):
                raise ReplyError("no head of an HTTP answer")
            head += await self.read_exactly(1)
        return head

    async def read_exactly(self, n: int) -> bytes:
        content = b""
        while len(content) < n:
            if not (part := await self._loop.sock_recv(self._connection, n - len(content))):
                raise ConnectionResetError
            content += part
        return content


async def pass_proxy(connection: socket.socket, proxy: Proxy, target: HostPort) -> None:
    """Extend a connection to a proxy to a target, whose name the proxy looks up.

    Raises ProxyError. The caller bounds the time, and closes the connection.
    """
    connector = create_connector(
        ProxyType.SOCKS5 if proxy.is_socks else ProxyType.HTTP,
        # The library encodes these as Latin-1, so the proxy gets the bytes of the variable.
        username=proxy.user.decode("latin-1"),
        password=proxy.password.decode("latin-1"),
        rdns=True,
        resolver=AsyncResolver(),
    )
    try:
        await connector.connect(_Stream(connection), *target)
    except ReplyError as error:
        raise _explained(error, proxy, target) from None
    except (OSError, ValueError):
        raise _not_understood(proxy) from None


def _explained(error: ReplyError, proxy: Proxy, target: HostPort) -> ProxyError:
    code = error.error_code
    if code is None:
        # The library has no codes for the login of SOCKS5.
        if proxy.is_socks and "authentication" in str(error):
            return _refused_login(proxy, "SOCKS5")
        return _not_understood(proxy)
    if proxy.is_socks:
        answer = f"SOCKS5 reply {int(code)}"
        is_forbidden = code == ReplyCode.CONNECTION_NOT_ALLOWED
    elif not 300 <= code < 600:
        return _not_understood(proxy)
    else:
        answer = f"HTTP {code}"
        if code in (HTTPStatus.PROXY_AUTHENTICATION_REQUIRED, HTTPStatus.UNAUTHORIZED):
            return _refused_login(proxy, answer)
        # Some proxies answer 404 for a name without an address.
        is_forbidden = code < 500 and code not in (HTTPStatus.NOT_FOUND, HTTPStatus.REQUEST_TIMEOUT)
    if not is_forbidden:
        hint = f"start the node, and open TCP {target} to the proxy in its firewall"
        return ProxyError(f"{proxy} cannot reach {target} ({answer})", hint)
    hint = f"ask the proxy's administrator to allow {target}"
    if target.port != 443:
        hint += ", or the operator to offer the node on port 443"
    return ProxyRefusalError(f"{proxy} forbids {target} ({answer})", hint)


def _refused_login(proxy: Proxy, answer: str) -> ProxyError:
    cause = "refuses the user or the password" if proxy.user else "asks for a password"
    scheme = "socks5" if proxy.is_socks else "http"
    hint = f"set {proxy.variable}={scheme}://USER:PASSWORD@{proxy.address}, with %25 for a %"
    if not proxy.is_socks:
        hint += "; the proxy must take a Basic login, not only NTLM or Kerberos"
    return ProxyRefusalError(f"{proxy} {cause} ({answer})", hint, is_of_login=True)


def _not_understood(proxy: Proxy) -> ProxyError:
    protocol = "SOCKS5" if proxy.is_socks else "HTTP"
    hint = f"check the port in {proxy.variable}, and whether it needs http:// or socks5://"
    return ProxyError(f"{proxy} gives no answer in {protocol}", hint)
