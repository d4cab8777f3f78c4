"""The board: the member list and every member's signed routes, as one node knows them.

Nodes copy each other's boards by `Sync`. A signature makes an entry its author's, and a higher
serial replaces a lower one, so anybody may pass entries on. A request names a position on the
receiver's board, and gets only what has changed since. An asker that has no position there yet
names the `fingerprint` of its own routes, which saves them all if the receiver has the same.

Patches turn one member list into the next, so that a join sends only what it has changed. A patch
is the new text, compressed by Zstandard with the old text as its dictionary. It gives back the
very bytes that the bootstrap node has signed, so it needs no signature of its own.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import secrets
from collections.abc import Callable
from typing import Annotated, Final, NamedTuple

import zstandard
from pydantic import BaseModel, ConfigDict, Field, ValidationError, field_validator

from peer.base.tasks import wait_at_most
from peer.errors import ProtocolError, UserError
from peer.network.security.identity import SignedPurpose
from peer.network.security.member_list import ListedCredentials, Statement
from peer.network.transport.waiting_room import WaitingRoom
from peer.network.wire.address import HostPort, parse_address
from peer.network.wire.fields import HOST_PORT, MAX_PLAN, Digest, PeerId, Proof
from peer.network.wire.messages import Sync

RESERVATIONS: Final = 2
MAX_ROUTES: Final = 4096
"""Bytes of one node's routes."""
LONGEST_WAIT: Final = 60.0
"""Seconds for which a `Sync` may wait for news."""
MAX_PATCHES: Final = 256
"""[choice] Changes by which a member may be behind; after more it gets the whole list."""

Places = Annotated[tuple[Annotated[str, Field(pattern=f"^{HOST_PORT}$")], ...], Field(max_length=6)]


class Routes(BaseModel):
    """How a node is reached.

    `life` names its process; a later process has a greater one. `direct`: addresses of its gateway
    at which it was dialled, or that its owner gave. `nearby`: its address in its own network, for
    those whom relays see at the same host as this node, `seen_at`. `relays`: where it has
    reservations. `is_relay`: whether it carries others' bytes.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    serial: Annotated[int, Field(ge=0, lt=2**63)] = 0
    life: tuple[int, Digest] = (0, "")
    direct: Places = ()
    nearby: Places = ()
    seen_at: Annotated[str, Field(pattern="^[0-9a-f:.]{0,45}$")] = ""
    relays: Annotated[tuple[PeerId, ...], Field(max_length=RESERVATIONS)] = ()
    is_relay: bool = False

    @field_validator("direct", "nearby")
    @classmethod
    def _can_be_dialled(cls, places: tuple[str, ...]) -> tuple[str, ...]:
        try:
            return tuple(str(parse_address(place)) for place in places)
        except UserError:
            raise ValueError("no address") from None

    def has_moved(self, before: Routes) -> bool:
        """Tell whether the connections from `before` are dead."""
        earlier = (before.life, before.seen_at, before.nearby)
        return bool(before.seen_at) and earlier != (self.life, self.seen_at, self.nearby)


class ListPatches(BaseModel):
    """The `patches` from the asker's list to the newest, in Base64, and that list's `proof`."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    patches: Annotated[tuple[str, ...], Field(max_length=MAX_PATCHES)]
    proof: Proof

    def applied_to(self, base: Statement | None) -> Statement:
        """Return the newest list. Raises ProtocolError unless the result has its signature."""
        text = b"" if base is None else base.text.encode()
        # A few bytes can unpack to gigabytes, and a list that has doubled may as well come whole.
        limit = 2 * len(text) + MAX_PLAN
        try:
            for patch in self.patches:
                frame = base64.b64decode(patch, validate=True)
                if not 0 < zstandard.frame_content_size(frame) <= limit:
                    raise ProtocolError("a patch that makes the member list too long")
                text = zstandard.ZstdDecompressor(_dictionary(text)).decompress(frame)
            statement = Statement(text=text.decode(), proof=self.proof)
        except (ValueError, zstandard.ZstdError):
            raise ProtocolError("a patch of the member list that cannot be read") from None
        statement.signer(SignedPurpose.MEMBERS)
        return statement


class ListHistory:
    """The latest changes of one node's member list. Together they are shorter than the list."""

    def __init__(self) -> None:
        self._patches: dict[int, str] = {}
        """By the serial of the list that each applies to, the oldest first."""

    def add(self, serial: int, before: Statement, after: Statement) -> None:
        """Note that the list `before`, which has the `serial`, was replaced."""
        self._patches[serial] = _patch(before.text.encode(), after.text.encode())
        room = len(after.text)
        while len(self._patches) > MAX_PATCHES or sum(map(len, self._patches.values())) > room:
            del self._patches[next(iter(self._patches))]

    def since(self, serial: int, newest: Statement) -> ListPatches | None:
        """Return the way from the list of a serial to the `newest`; None if it is not known."""
        if serial not in self._patches:
            return None
        patches = tuple(patch for base, patch in self._patches.items() if base >= serial)
        return ListPatches(patches=patches, proof=newest.proof)


def _dictionary(text: bytes) -> zstandard.ZstdCompressionDict:
    return zstandard.ZstdCompressionDict(text, dict_type=zstandard.DICT_TYPE_RAWCONTENT)


def _patch(before: bytes, after: bytes) -> str:
    # The default window and table are too small to find the start of a long list again.
    bits = max(10, (len(before) + len(after)).bit_length())
    parameters = zstandard.ZstdCompressionParameters.from_level(
        3, window_log=bits, hash_log=bits - 1
    )
    coder = zstandard.ZstdCompressor(dict_data=_dictionary(before), compression_params=parameters)
    return base64.b64encode(coder.compress(after)).decode()


class News(BaseModel):
    """What has changed up to a position of a board. A node stores its whole board so."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    epoch: Digest = ""
    position: Annotated[int, Field(ge=0, lt=2**63)] = 0
    members: Statement | None = None
    routes: tuple[Statement, ...] = ()


class SyncReply(News):
    """The reply to `Sync`. It has `patches` in place of `members` if the asker's list is known."""

    patches: ListPatches | None = None

    @property
    def has_news(self) -> bool:
        """Whether anything has changed."""
        return bool(self.members or self.patches or self.routes)


class _Entry(NamedTuple):
    routes: Routes
    statement: Statement
    position: int


class Board:
    """One node's board. `node` are the addresses of the bootstrap node that this node was given.

    `listeners` are called with a member's id, its old routes and its new ones. Entries that
    others pass on in this node's own name go to `on_own` instead, unless it only observes.
    """

    def __init__(self, credentials: ListedCredentials, node: tuple[HostPort, ...]) -> None:
        self.credentials = credentials
        self.listeners: list[Callable[[str, Routes, Routes], None]] = []
        self.on_own: Callable[[Routes], None] | None = None
        self._node = node
        self._epoch = secrets.token_hex(16)
        self._position = 0
        self._entries: dict[str, _Entry] = {}
        self._changed = asyncio.Event()
        self._history = ListHistory()

    @property
    def version(self) -> int:
        """Grows with every change."""
        return self._position + self.credentials.version

    def fingerprint(self) -> str:
        """Return 32 hexadecimal digits, which are the same for boards with the same routes."""
        proofs = sorted(entry.statement.proof for entry in self._entries.values())
        return hashlib.sha256("".join(proofs).encode()).hexdigest()[:32]

    def routes_of(self, peer: str) -> Routes:
        """Return a member's routes; empty ones if none are known."""
        entry = self._entries.get(peer)
        return Routes() if entry is None else entry.routes

    def statement_of(self, peer: str) -> Statement | None:
        """Return a member's routes as it has signed them."""
        entry = self._entries.get(peer)
        return None if entry is None else entry.statement

    def members(self) -> dict[str, Routes]:
        """Return the routes of the other devices, by id."""
        skipped = (self.credentials.key.peer, self.credentials.node.peer)
        return {peer: own.routes for peer, own in self._entries.items() if peer not in skipped}

    def addresses_of(self, peer: str, seen_at: str = "") -> list[HostPort]:
        """Return where a node that relays see at the host `seen_at` may dial a member's gateway."""
        routes = self.routes_of(peer)
        nearby = routes.nearby if seen_at and routes.seen_at == seen_at else ()
        given = self._node if peer == self.credentials.node.peer else ()
        return [*dict.fromkeys((*given, *map(parse_address, (*routes.direct, *nearby))))]

    def publish(self, routes: Routes) -> None:
        """Sign this node's routes, and put them on the board."""
        key = self.credentials.key
        self._put(key.peer, routes, Statement.of(routes, key, SignedPurpose.ROUTES))

    def take_members(self, statement: Statement) -> None:
        """Go by a member list if it is newer. Raises ProtocolError."""
        serial, before = self.credentials.members.serial, self.credentials.statement
        if not self.credentials.take(statement):
            return
        if before is not None:
            self._history.add(serial, before, statement)
        for peer in [peer for peer in self._entries if not self.credentials.is_member(peer)]:
            self._tell(peer, self._entries.pop(peer).routes, Routes())
        self._notify()

    def take_routes(self, statement: Statement) -> bool:
        """Take in routes if they are newer; return whether a member has signed them.

        Raises ProtocolError.
        """
        if len(statement.text) > MAX_ROUTES:
            raise ProtocolError("routes that are too long")
        peer = statement.signer(SignedPurpose.ROUTES)
        if not self.credentials.is_member(peer):
            return False
        try:
            routes = Routes.model_validate_json(statement.text)
        except ValidationError:
            raise ProtocolError("routes that cannot be read") from None
        known = self.routes_of(peer)
        if peer != self.credentials.key.peer or self.on_own is None:
            if routes.serial > known.serial:
                self._put(peer, routes, statement)
        # Two processes with one key may choose the same serial, in the same millisecond.
        elif routes.serial >= known.serial and routes.life != known.life:
            self.on_own(routes)
        return True

    def take(self, news: News) -> None:
        """Take in a reply. Raises ProtocolError."""
        if news.members is not None:
            self.take_members(news.members)
        for statement in news.routes:
            self.take_routes(statement)

    def news(self, serial: int = 0, epoch: str = "", position: int = 0) -> News:
        """Return what is newer than a member list's serial and a position on this board."""
        is_newer = serial < self.credentials.members.serial
        after = position if epoch == self._epoch else 0
        return News(
            epoch=self._epoch,
            position=self._position,
            members=self.credentials.statement if is_newer else None,
            routes=tuple(own.statement for own in self._entries.values() if own.position > after),
        )

    async def answer(self, request: Sync, room: WaitingRoom) -> SyncReply:
        """Answer a `Sync`, once there are news or its wait is over. Raises ProtocolError."""
        known = self.statement_of(request.sender)
        if request.routes and (known is None or request.routes != known.model_dump_json()):
            try:
                self.take_routes(Statement.model_validate_json(request.routes))
            except ValidationError:
                raise ProtocolError("routes that cannot be read") from None
        position = self._position_of(request)
        reply = self._reply(request, position)
        if reply.has_news or not request.wait or not room.has_seat(request.sender):
            return reply
        with room.seat(request.sender):
            await self.changed(min(request.wait, LONGEST_WAIT))
        return self._reply(request, position)

    def _position_of(self, request: Sync) -> int:
        """Return the position on this board up to which an asker has the routes."""
        if request.epoch == self._epoch:
            return request.position
        return self._position if request.epoch == self.fingerprint() else 0

    def _reply(self, request: Sync, position: int) -> SyncReply:
        news = self.news(request.serial, self._epoch, position)
        patches = None
        if news.members is not None:
            patches = self._history.since(request.serial, news.members)
        return SyncReply(
            epoch=news.epoch,
            position=news.position,
            members=news.members if patches is None else None,
            patches=patches,
            routes=news.routes,
        )

    async def changed(self, seconds: float) -> None:
        """Wait for a change, for at most `seconds`."""
        await wait_at_most(self._changed, seconds)

    def _put(self, peer: str, routes: Routes, statement: Statement) -> None:
        before = self.routes_of(peer)
        self._position += 1
        self._entries[peer] = _Entry(routes, statement, self._position)
        self._tell(peer, before, routes)
        self._notify()

    def _tell(self, peer: str, before: Routes, routes: Routes) -> None:
        for listener in self.listeners:
            listener(peer, before, routes)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
