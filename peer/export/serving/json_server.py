"""An HTTP server on waitress whose every answer is JSON, also to what waitress itself refuses."""

from __future__ import annotations

import json
import logging
import socket
import threading
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, NamedTuple, Self
from wsgiref.types import StartResponse, WSGIEnvironment

from waitress import create_server, wasyncore
from waitress.channel import HTTPChannel
from waitress.task import ErrorTask

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.network.wire.address import HostPort

MOST_BYTES = 1 << 20
"""The size of a request's body at most."""
_MOST_READ = 64 * MOST_BYTES
"""The size up to which a body is read before it is refused. Most clients hear no answer until they
have sent everything."""
_IDLE_SECONDS = 30
"""A connection that is idle for so long is closed, so that it frees its place."""
_LAST_SECONDS = 5
"""How long a server that ends waits for the answers that are under way."""
_MOST_CONNECTIONS = 500
"""[choice] Half of the usual limit of open files. Further callers wait in the listen queue."""


class Reply(NamedTuple):
    """A status, what its body holds as JSON (None for no body), and further headers."""

    status: int
    content: Any
    headers: tuple[tuple[str, str], ...] = ()

    def encoded(self) -> tuple[str, list[tuple[str, str]], bytes]:
        """Return the status line, the headers and the body."""
        status = f"{self.status} {HTTPStatus(self.status).phrase}"
        if self.content is None:
            return status, [*self.headers], b""
        body = json.dumps(self.content).encode() + b"\n"
        headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
        return status, [*headers, *self.headers], body


def refusal(status: int, message: str, hint: str) -> Reply:
    """Return the reply to a request that cannot be used."""
    return Reply(status, {"error": message, "hint": hint})


TOO_LARGE = refusal(413, f"the request has over {MOST_BYTES:,} bytes", "send fewer rows")


class _JsonError(ErrorTask):  # type: ignore[misc]
    """The answer to a request that has not reached the application, or has failed in it."""

    def execute(self) -> None:
        error = self.request.error
        if error.code == TOO_LARGE.status:
            reply = TOO_LARGE
        elif error.code == HTTPStatus.INTERNAL_SERVER_ERROR:
            reply = refusal(error.code, "the server has failed", "its log says why")
        else:
            cause = f"the request cannot be read: {error.body}"
            reply = refusal(error.code, cause, "send plain HTTP/1.1")
        self.status, headers, body = reply.encoded()
        self.response_headers.extend(headers)
        self.set_close_on_finish()
        self.content_length = len(body)
        self.write(body)


class _Channel(HTTPChannel):  # type: ignore[misc]
    error_task_class = _JsonError


class JsonServer:
    """Listens at an address from now until the end of its `with` block.

    Several threads call `answer`, and a UserError of it gets the status 400. Raises UserError where
    it cannot listen.
    """

    def __init__(self, address: HostPort, answer: Callable[[WSGIEnvironment], Reply]) -> None:
        listener = _listener(address)
        self.server_port: int = listener.getsockname()[1]
        self.url = f"http://{HostPort(address.host, self.server_port)}"
        self._reply_to = answer
        self._is_ending = False
        self._serving = threading.Lock()
        self._sockets: dict[int, Any] = {}
        # Requests wait for the one model all the time, which waitress would warn of.
        logging.getLogger("waitress.queue").setLevel(logging.ERROR)
        logging.getLogger("waitress").addFilter(_is_news)
        self._server = create_server(
            self._application,
            map=self._sockets,
            sockets=[listener],
            ident="panmesh",
            connection_limit=_MOST_CONNECTIONS,
            channel_timeout=_IDLE_SECONDS,
            cleanup_interval=1,
            max_request_body_size=_MOST_READ,
            # Rows and their predictions stay in memory, and reach no temporary file.
            inbuf_overflow=2 * MOST_BYTES,
            outbuf_overflow=_MOST_READ,
        )
        self._server.channel_class = _Channel

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        with self._serving:
            self._server.task_dispatcher.shutdown(timeout=_LAST_SECONDS)
            wasyncore.close_all(self._sockets)

    def serve_forever(self, poll_interval: float = 0.5) -> None:
        """Answer until `shutdown`, which is noticed within `poll_interval` seconds."""
        # waitress's own loop cannot be ended from outside, and drops the requests that wait.
        with self._serving:
            while not self._is_ending:
                self._poll(poll_interval)
            self._server.accepting = False
            deadline = time.monotonic() + _LAST_SECONDS
            while self._is_busy() and time.monotonic() < deadline:
                self._poll(poll_interval)

    def shutdown(self) -> None:
        """Let `serve_forever` finish the requests that it has, and return. Another thread or the
        handler of a signal may call this."""
        self._is_ending = True

    def _poll(self, seconds: float) -> None:
        wasyncore.loop(seconds, use_poll=True, map=self._sockets, count=1)

    def _is_busy(self) -> bool:
        channels = self._server.active_channels.values()
        return any(own.request or own.requests or own.total_outbufs_len for own in channels)

    def _application(self, request: WSGIEnvironment, start: StartResponse) -> list[bytes]:
        try:
            reply = self._reply_to(request)
        except UserError as error:
            reply = refusal(400, error.message, error.hint)
        status, headers, body = reply.encoded()
        start(status, headers)
        return [] if request["REQUEST_METHOD"] == "HEAD" else [body]


def _is_news(record: logging.LogRecord) -> bool:
    """Tell whether to log a line of waitress, which notes its limit anew for each connection."""
    if not record.getMessage().startswith("total open connections"):
        return True
    warn_once(f"about {_MOST_CONNECTIONS} connections are open at once, so further callers wait")
    return False


def _listener(address: HostPort) -> socket.socket:
    """Return a listening socket; at [::] it takes IPv4, too. Raises UserError."""
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    is_dual = address.host == "::" and socket.has_dualstack_ipv6()
    try:
        return socket.create_server(address, family=family, dualstack_ipv6=is_dual)
    except (OSError, UnicodeError, TypeError) as error:  # the last two: a name that DNS cannot have
        cause = str(getattr(error, "strerror", None) or error).partition(" (while")[0]
        raise UserError(
            f"cannot listen at {address}: {cause}",
            "give --listen an address of this machine with a free port",
        ) from None
