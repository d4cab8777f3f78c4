"""Requests and replies over ZeroMQ.

Contract. A `Transport` binds one ROUTER for control and one for data, so that a ping never queues
behind models, and keeps one DEALER per address it has asked something. Every message from outside
passes `coding.decode`, or is counted and dropped. A bad request is logged once a sender; a bad
reply raises an error at the caller. A request gets at most one reply; a late reply is dropped.

Known traps, and what is done about them:
- A send that blocks makes all later ones of the same socket wait: all sends are non-blocking and
  tried again, each by its own task and for a bounded time.
- A connection to a host that vanished looks open for minutes: after a request during which nothing
  was heard, the next one to that address makes a new connection. A late answer brings the old
  one back.
- libzmq resolves names in its only I/O thread: names are resolved before they reach it.
- CURVE without ZAP admits any key, and a context has one ZAP handler: a transport with credentials
  has a context and a `ZapHandler` of its own.
- A refused CURVE client never tries again: the next request makes a new connection, as above.
- MAXMSGSIZE bounds a frame, not the number of frames, and libzmq gathers all frames of a message
  first. Only admission and the memory limit of the process bound that. Of a message that has
  arrived, no more frames become objects than are allowed.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, Self, cast

import zmq
import zmq.asyncio

from peer.network.security.limits import Allowance, Limiter
from peer.network.transport.activity import is_work
from peer.network.transport.client import Client, Dialer
from peer.network.transport.endpoint import Endpoint, Shaper
from peer.network.transport.router import Handler, Router, refuse
from peer.network.transport.server import Server
from peer.network.wire.address import (
    CONTROL,
    DATA,
    Answer,
    HostPort,
    is_key_address,
    key_address,
    parse_address,
    what_answers,
    with_key,
)
from peer.network.wire.messages import ReplyT, Request

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

RENDEZVOUS_TIMEOUT = 3.0
"""Seconds that a bootstrap node or a sought peer has to answer."""


class Transport(Endpoint):
    """Asks others and answers them; an async context manager that owns its sockets and tasks.

    Args:
        listen: HOST:PORT to bind; port 0 takes any free one. The data socket takes the next port,
            or any free one as well.
        advertise: HOST or HOST:PORT that others are told to dial, if it differs from what is bound.
        handler: answers the requests for which the `router` has no handler of their own.
        ports: to take where `listen` leaves the choice, as far as they are free: those of before.
        context: a ZeroMQ context to share with other transports of this process; with credentials
            it is not used.
        credentials: who this peer is and whom it admits; connections are then encrypted, and
            addresses name the key of who must be there.
        insecure: whether a transport without credentials may listen beyond loopback.
        observable: whether a transport without credentials answers observers on other machines.
        data: whether to bind a data socket; without one `data` equals `control`.
        shaper: a network that an experiment puts between this peer and the others.
        dialer: opens the ways to key addresses; this transport's own are key addresses then.

    Attributes:
        control, data: the advertised addresses, tcp://HOST:PORT or tcp://KEY@HOST:PORT, once
            entered.
        ports: those that are bound, once entered.
        router: holds the handlers of requests; each call of one runs in its own task.
        waiting_room: where a handler lets the request of a resting member wait.

    It can be entered once. Entering raises UserError when an address cannot be bound.
    """

    control: str
    data: str
    ports: tuple[int, ...]

    def __init__(
        self,
        *,
        listen: str = "127.0.0.1:0",
        advertise: str | None = None,
        handler: Handler[Any] = refuse,
        ports: Sequence[int] = (),
        context: zmq.asyncio.Context | None = None,
        data: bool = True,
        shaper: Shaper | None = None,
        credentials: Credentials | None = None,
        insecure: bool = False,
        observable: bool = False,
        dialer: Dialer | None = None,
    ) -> None:
        super().__init__(credentials, context, shaper)
        self._dialer = dialer
        self._is_spliced = dialer is not None
        place = parse_address(listen, listening=True)
        self._advertise = HostPort(place.host, 0)
        if advertise is not None:
            self._advertise = parse_address(advertise, default_port=0, listening=True)
        self.router = Router(handler)
        self._server = Server(
            self, self.router, place, ports, data=data, insecure=insecure, observable=observable
        )
        self.waiting_room = self._server.waiting_room
        self._client = Client(self, dialer)

    def introduce(self, *, sender: str, plan: str) -> None:
        """Set the peer id and plan digest of every message from now on, and the router's plan."""
        self.sender, self.plan, self.router.plan = sender, plan, plan

    def allow(self, allowance: Allowance) -> None:
        """Set what one sender may ask for from now on; what was asked before is forgiven."""
        self._server.limiter = Limiter(allowance)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        try:
            self.ports = await self._server.start()
            self.control, self.data = self._addresses()
        except BaseException as error:
            await self.__aexit__(None, error, None)
            raise
        self.spawn(self._client.close_idle(), "close-idle-links")
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._client.close()
        await super().__aexit__(None, error, None)

    async def request(
        self,
        address: str,
        request: Request[ReplyT],
        *,
        timeout: float,  # noqa: ASYNC109 - it covers the look-up, the connection and the answer
        max_payload: int = 0,
        of: str | None = None,
    ) -> tuple[ReplyT, list[memoryview]]:
        """Ask `address` (tcp://HOST:PORT) and return its reply with its chunks.

        The reply is of the class that `request` names; its chunks have at most `max_payload`
        bytes together. `of` is the id of the peer that must answer, "" for a node that is no peer,
        None for anybody. Raises UnreachableError without an answer in `timeout` seconds
        (NotAdmittedError: this peer is not admitted there; MisdirectedError: another answers),
        RefusedError for a refusal, ProtocolError for an answer that the protocol does not allow,
        and UserError once this peer's own federation file does not admit it.

        The `timeout` grows while this process is starved, and after late answers from `address`.
        Through tunnels, a `timeout` of three seconds or more is put off while replies trickle in,
        except for pings. `peer.network.transport.arrivals` has the bounds.
        """
        with self.activity.working() if is_work(request) else nullcontext():
            reply, chunks = await self._client.request(address, request, timeout, max_payload, of)
        return cast("ReplyT", reply), chunks

    def forget(self, address: str) -> None:
        """Close the connections to `address`; requests on them raise GivenUpError."""
        self._client.forget(address)

    def connected_at(self, address: str) -> float | None:
        """Return the monotonic time at which the tunnel to `address` opened; None without one."""
        return self._client.connected_at(address)

    def keep(self, address: str) -> None:
        """Count the connection to `address` as used now, so that it is not closed as idle."""
        self._client.keep(address)

    def close_spare(self, needed: Collection[str]) -> None:
        """Close the idle connections, but for those to `needed` addresses and the few used last."""
        self._client.close_spare(needed)

    async def what_answers(self, address: str, seconds: float) -> Answer:
        """Return `peer.network.wire.address.what_answers`; of a key address, whether a way led
        there."""
        if self._dialer is not None and is_key_address(address):
            return Answer.ZEROMQ if self._dialer.has_reached(address) else Answer.NOTHING
        return await what_answers(address, seconds + self.activity.strain.allowance)

    def _addresses(self) -> tuple[str, str]:
        """Return the control and the data address that others are told to dial."""
        key = None if self.credentials is None else self.credentials.key.curve.public
        if self._dialer is not None and key is not None:
            name = self._dialer.attach(self.ports, self.activity.strain)
            last = DATA if len(self.ports) > 1 else CONTROL
            return key_address(key, name, CONTROL), key_address(key, name, last)
        host, first = self._advertise
        ports = range(first, first + len(self.ports)) if first else self.ports
        control, data = (with_key(HostPort(host, port).url, key) for port in (ports[0], ports[-1]))
        return control, data
