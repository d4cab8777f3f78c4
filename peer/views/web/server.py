"""Serve the page: on loopback to anybody on this machine, beyond it to whoever has the token."""

from __future__ import annotations

import asyncio
import hmac
import logging
import secrets
import socket
from collections.abc import Awaitable, Callable, MutableMapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, unquote, urlsplit

from peer.base.files.secrets import MAX_SECRET
from peer.base.files.user_files import text_of
from peer.errors import UserError, install
from peer.network.wire.address import is_loopback, parse_address
from peer.observing.federation_log import FederationLog

log = logging.getLogger(__name__)

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

COOKIE = "panmesh"
LEAST_TOKEN = 16
"""Characters of a token at least."""
_POLICY = (
    "default-src 'self'; script-src 'self' 'unsafe-inline' 'unsafe-eval'; "
    "style-src 'self' 'unsafe-inline'; img-src 'self' data:; font-src 'self' data:; "
    "connect-src 'self'; frame-ancestors 'none'; base-uri 'self'; form-action 'self'"
)


def token_of(address: str, file: Path | None) -> str | None:
    """Return the token that the page wants: that of the file; beyond loopback else a new one; None
    on loopback. Raises UserError for an address or a file that is of no use."""
    host = parse_address(address, listening=True).host
    if file is not None:
        token = text_of(file, "the token in", limit=MAX_SECRET).strip()
        if len(token) < LEAST_TOKEN or not token.isascii() or not token.isprintable():
            raise UserError(
                f"{file} holds no token: {LEAST_TOKEN} printable ASCII characters at least",
                f"make one: openssl rand -hex 16 > {file}",
            )
        return token
    return None if is_loopback(host) or host == "localhost" else secrets.token_hex(16)


async def serve(logs: Sequence[FederationLog], address: str, token: str | None = None) -> None:
    """Serve the page of these federations at HOST:PORT until cancelled.

    Raises UserError without NiceGUI, or when the address cannot be bound.
    """
    try:
        import uvicorn
        from fastapi import FastAPI
        from nicegui import ui

        from peer.views.web.page import build
    except ImportError:
        raise UserError("the page needs NiceGUI, which is not installed", install("web")) from None
    target = parse_address(address, listening=True)
    app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None)
    build(logs)
    ui.run_with(app, title="panmesh", dark=None, reconnect_timeout=10.0, show_welcome_message=False)
    guard = Guard(app, token)
    config = uvicorn.Config(
        guard, host=target.host, port=target.port, log_level="warning", ws_max_size=1 << 20,
        lifespan="on", timeout_graceful_shutdown=1,
    )  # fmt: skip
    server = uvicorn.Server(config)
    # Signals are the owner's affair.
    server.capture_signals = nullcontext  # type: ignore[method-assign, assignment]
    # Bound here: uvicorn would answer a taken port by SystemExit, which ends the event loop.
    try:
        listener = socket.create_server((target.host, target.port))
    except OSError as error:
        why = (error.strerror or str(error)).partition(" (")[0]
        raise UserError(
            f"cannot serve the page at {address}: {why}",
            "give an address of this machine and a free port, or end what listens there",
        ) from None
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    running = asyncio.create_task(server.serve([listener]), name="web")
    try:
        while not (server.started or running.done()):  # noqa: ASYNC110 - uvicorn has no event
            await asyncio.sleep(0.05)
        if not running.done():
            port = listener.getsockname()[1]
            query = "" if token is None else f"?token={quote(token)}"
            log.info("the page is at http://%s:%d/%s", target.host, port, query)
        # Cancelled, or forced to exit, uvicorn skips the application's shutdown, whose task then
        # dies with a traceback.
        await asyncio.shield(running)
    finally:
        server.should_exit = True
        await asyncio.gather(running, return_exceptions=True)
        listener.close()


class Guard:
    """Lets in whoever has the token; without one, whoever calls this machine localhost.

    So another site's page gets nothing: neither by a name of its own for this machine (DNS
    rebinding), nor by a socket that it opens.
    """

    def __init__(self, app: App, token: str | None) -> None:
        self._app, self._token = app, token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request on, or refuse it."""
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return
        headers = {
            name.decode().lower(): value.decode("latin-1") for name, value in scope["headers"]
        }
        host = headers.get("host", "")
        if self._token is None and not _is_this_machine(host):
            await _refuse(scope, receive, send, 421, "this page is for its own machine")
        elif "origin" in headers and urlsplit(headers["origin"]).netloc != host:
            await _refuse(scope, receive, send, 403, "another site's page may not ask")
        elif scope["type"] == "http" and scope["method"] not in ("GET", "HEAD", "POST"):
            await _refuse(scope, receive, send, 405, "this page is read only")
        elif self._token is None or self._knows(scope, headers):
            await self._app(scope, receive, self._marked(scope, send))
        else:
            await _refuse(scope, receive, send, 401, "open the address with ?token=...")

    def _knows(self, scope: Scope, headers: MutableMapping[str, str]) -> bool:
        assert self._token is not None
        # Not by http.cookies: it drops all cookies if another program's holds JSON or a space.
        cookies = (part.strip().partition("=") for part in headers.get("cookie", "").split(";"))
        asked = parse_qs(scope["query_string"].decode("latin-1")).get("token", [""])[0]
        given = [asked, *(unquote(value) for name, _, value in cookies if name == COOKIE)]
        return any(hmac.compare_digest(one.encode(), self._token.encode()) for one in given)

    def _marked(self, scope: Scope, send: Send) -> Send:
        """Return what sends answers with the headers of safety, and the cookie of the token."""
        set_cookie = self._token is not None and b"token=" in scope.get("query_string", b"")

        async def marked(message: Any) -> None:
            if message["type"] == "http.response.start":
                extra = [
                    (b"content-security-policy", _POLICY.encode()),
                    (b"x-content-type-options", b"nosniff"),
                    (b"referrer-policy", b"no-referrer"),
                ]
                if set_cookie:
                    value = quote(self._token or "")
                    cookie = f"{COOKIE}={value}; HttpOnly; SameSite=Strict; Path=/"
                    extra.append((b"set-cookie", cookie.encode()))
                message = {**message, "headers": [*message.get("headers", []), *extra]}
            await send(message)

        return marked


def _is_this_machine(host: str) -> bool:
    name = urlsplit(f"//{host}").hostname or ""
    return name == "localhost" or is_loopback(name)


async def _refuse(scope: Scope, receive: Receive, send: Send, status: int, why: str) -> None:
    if scope["type"] == "websocket":
        await receive()
        await send({"type": "websocket.close", "code": 1008})
        return
    headers = [(b"content-type", b"text/plain; charset=utf-8")]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": f"{why}\n".encode()})
