"""Discovery over MQTT: a federation that meets at a broker, without a bootstrap node.

Each topic holds one retained message, signed by the peer that the topic names:

    panmesh/<federation>/plan          the plan, signed by the federation's root
    panmesh/<federation>/claims/<id>   the index that this peer claims (`index_election`)
    panmesh/<federation>/peers/<id>    its presence and addresses; cleared by its last will
    panmesh/<federation>/metrics/<id>  its last finished round, for observers

Models, and all that a round waits for, never travel over MQTT. When the broker fails, training goes
on, and peers that have met find each other again by gossip.

The broker and its other users are not trusted. A message that is not signed by the peer of its
topic, of another federation or plan, too large, or too old is counted, logged once a topic and
dropped. A cleared topic proves nothing, since nobody signs that: the peer is probed. Whoever may
write to others' topics can hide peers until these write again; the broker's access control list can
forbid it (docs/reference/running.md).
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import TYPE_CHECKING, Annotated, Self, TypeVar

import msgpack
from pydantic import AliasPath, BaseModel, ConfigDict, Field

from peer.base.tasks import background, wait_at_most
from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError, VersionError
from peer.metrics.rows import MetricRow
from peer.network.mqtt.client import Broker, Login
from peer.network.mqtt.index_election import SETTLE, Claim, IndexElection, Stamp
from peer.network.security.identity import IdentityKey, Signed, SignedPurpose
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT
from peer.network.wire.coding import plan_text
from peer.network.wire.fields import (
    MAX_PLAN,
    MAX_PROTOCOL,
    PROTOCOL,
    Address,
    Digest,
    Index,
    State,
    Update,
)
from peer.network.wire.messages import Members
from peer.plan import Plan
from peer.wording import flag

if TYPE_CHECKING:
    import numpy as np

    from peer.joining.agreement.contacts import Contacts
    from peer.network.swarm.swarm import Swarm
    from peer.network.transport.transport import Transport

log = logging.getLogger(__name__)

MAX_RECORD = 4096
"""Bytes of a record of a peer's, its signature included."""
MAX_SIGNED_PLAN = MAX_PLAN + 512
RENEW = 20.0
"""Seconds after which a peer says again that it is there, and what it claims."""
TTL = 3 * RENEW
"""Seconds for which others believe that."""
MAX_TTL = 3600.0
MAX_SKEW = 60.0
"""Seconds by which the clocks of two peers may differ."""
STEP = 0.1
"""Seconds between two looks at a claim that is not settled."""
FAREWELL = 1.0
"""Seconds for which one that goes waits for the broker."""
PATIENCE = 15.0
"""Seconds between two lines of the log about what is waited for."""
ASK_AGAIN = 2.0
"""Seconds between two requests to a peer that may speak another version of the protocol."""

Blame = Callable[[str, str], None]
"""Counts a fault, and logs it unless one of the same topic was logged before: (topic, detail)."""


class _Record(BaseModel):
    """What a message says; `plan` is the digest of its writer's plan."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    plan: Digest


class Presence(_Record):
    """A peer is there; believed for `ttl` seconds from `time`, Unix seconds. It speaks this
    version of the `protocol`."""

    protocol: int
    update: Update
    time: float
    ttl: Annotated[float, Field(gt=0, le=MAX_TTL)]


class AnyPresence(BaseModel):
    """The part of a presence that all versions of the protocol share; other fields are ignored."""

    control: Address = Field(validation_alias=AliasPath("update", "record", "control"))
    index: Index = Field(validation_alias=AliasPath("update", "record", "index"))
    protocol: Annotated[int, Field(ge=1, le=MAX_PROTOCOL)] = 2  # the last that does not name itself


class Register(_Record):
    """A peer's claim to an index; the fields of `Stamp` say which of several is the newest."""

    index: Index | None
    held: bool
    incarnation: Annotated[int, Field(ge=0, lt=2**53)]
    number: Annotated[int, Field(ge=0, lt=2**53)]


class Measured(_Record):
    """A peer's last finished round."""

    row: MetricRow


class Proclaimed(BaseModel):
    """The plan's TOML text, and when it was signed, Unix seconds: of two plans the newer counts."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    toml: Annotated[str, Field(max_length=MAX_PLAN)]
    time: float


Content = TypeVar("Content", bound=BaseModel)


class Topics:
    """The topics of a federation."""

    def __init__(self, federation: str) -> None:
        self.root = f"panmesh/{federation}"
        self.plan = f"{self.root}/plan"

    def of(self, kind: str, peer: str = "+") -> str:
        """Return the topic of a peer's claims, peers or metrics; the filter of all peers'."""
        return f"{self.root}/{kind}/{peer}"

    def split(self, topic: str) -> tuple[str, str]:
        """Return the kind of a topic of this federation, and the id of its peer if it has one."""
        kind, _, peer = topic.removeprefix(f"{self.root}/").partition("/")
        return kind, peer


def seal(key: IdentityKey, purpose: SignedPurpose, content: BaseModel, context: bytes) -> bytes:
    """Return the message that says `content`, signed by a key, good only in one context."""
    packed: bytes = msgpack.packb(content.model_dump(mode="json", exclude_defaults=True))
    signed = key.sign(purpose, context + packed)
    return signed._replace(payload=packed).pack()


def unseal(
    message: bytes,
    purpose: SignedPurpose,
    form: type[Content],
    context: bytes,
    limit: int = MAX_RECORD,
) -> tuple[Content, str]:
    """Return what a message says and the id of who has signed it in that context.

    Raises ProtocolError, and nothing else, for any bytes that are not exactly that.
    """
    signed = Signed.unpack(message, limit=limit)
    packed = signed.payload
    signed._replace(payload=context + packed).verify(purpose)
    try:
        fields = msgpack.unpackb(packed, max_str_len=limit, max_map_len=64, max_array_len=64)
        return form.model_validate(fields), signed.signer
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException):
        raise ProtocolError(f"no valid {purpose}") from None


class Discovery:
    """One peer's part in a federation that meets at a broker.

        discovery = Discovery(login, key=key, incarnation=incarnation, blame=blame, rng=rng)
        async with discovery.connected():
            plan = await discovery.plan()
            index = await discovery.claim(plan, wanted=None)
            discovery.join(swarm)

    Leaving the block clears this peer's presence at the broker, and if it was `done` its claim.

    Args:
        login: of the broker.
        key: signs what this peer says.
        incarnation: of this process, above those of all earlier ones.
        root: public key of the federation's root; None where the plan is known from elsewhere.
        context: what all members of the federation know, and sign with everything.
        admits: whether a peer, given its id, may be a member.
        blame: told of what is dropped.
        rng: of the pauses between attempts to connect.
        transport: by which peers with an unusable presence are asked for their protocol version.

    Entering raises UserError when the CA file cannot be used. A UserError ends the block when the
    broker refuses this peer at its first attempt.
    """

    def __init__(
        self,
        login: Login,
        *,
        key: IdentityKey,
        incarnation: int,
        root: bytes | None = None,
        context: bytes = b"",
        admits: Callable[[str], bool] = lambda _: True,
        blame: Blame,
        rng: np.random.Generator,
        transport: Transport | None = None,
    ) -> None:
        self._key = key
        self._incarnation = incarnation
        self._numbers = count()
        self._root = root
        self._context = context
        self._admits = admits
        self._blame = blame
        self._federation = login.federation
        self._topics = Topics(login.federation)
        self._broker = Broker(
            login,
            client=key.peer,
            will=self._topics.of("peers", key.peer),
            on_message=self._hear,
            rng=rng,
        )
        self._place = login.place
        self._plan: Plan | None = None
        self._signed_at = 0.0
        self._plan_heard = asyncio.Event()
        self._claims: IndexElection | None = None
        self._said_claim = self._heard_claim = b""
        """This peer's latest claim, and the first of its claims that came from the broker."""
        self._transport = transport
        self._strangers: dict[str, str] = {}
        """Addresses of the peers whose signed presence is of no use here, by peer id."""
        self._swarm: Swarm | None = None
        self._contacts: Contacts | None = None
        self._early: dict[str, bytes] = {}
        """Presences that came before there was a swarm, by peer id."""
        self._handlers: dict[str, Callable[[str, bytes], None]] = {
            "plan": self._hear_plan,
            "claims": self._hear_claim,
            "peers": self._hear_presence,
        }

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Self]:
        """Keep the connection to the broker while the block runs."""
        async with background() as start:
            start(self._broker.run(), "mqtt")
            saying = [start(self._renew(), "mqtt-renew")]
            if self._transport is not None:
                saying.append(start(self._ask_strangers(self._transport), "mqtt-strangers"))
            try:
                yield self
            finally:
                for task in saying:
                    task.cancel()
                await self._say_goodbye()

    # What the owner asks and tells.

    async def plan(self) -> Plan:
        """Wait for the plan that the federation's root has signed, and return it.

        Raises UserError where the root is not known.
        """
        if self._root is None:
            raise UserError(
                "who may say what this federation runs is not known",
                "give "
                + flag("federation", "FILE")
                + ", which names its root, or "
                + flag("plan", "FILE"),
            )
        self._broker.follow(self._topics.plan)
        while self._plan is None:
            await wait_at_most(self._plan_heard, PATIENCE)
            if self._plan is None:
                log.info("waiting for the plan at %s, %s", self._place, self._topics.plan)
        return self._plan

    async def claim(
        self, plan: Plan, wanted: int | None, *, strict: bool = False, settled: bool = False
    ) -> int:
        """Claim and return an index for this peer: the `wanted` one if it is free.

        With `strict` no other will do. `settled`: the peer held it before. Raises UserError when
        present peers hold all indices that would do.
        """
        if plan.name != self._federation:
            raise UserError(
                f"the plan is that of the federation {plan.name}, the broker's URL says "
                f"{self._federation}",
                f"write {self._place}/{plan.name}",
            )
        self._plan = plan
        now = asyncio.get_running_loop().time
        claims = IndexElection(
            self._key.peer, n=plan.places, wanted=wanted, strict=strict, settled=settled, now=now()
        )
        self._claims = claims
        self._say_claim()
        if claims.held is None:
            await self._read_claims()
            claims.lost_sight(now())
        else:
            self._broker.follow(self._topics.of("claims"))
        while claims.held is None:
            await asyncio.sleep(STEP)
            if not self._broker.settled:
                claims.lost_sight(now())
            elif claims.tick(now()):
                self._say_claim()
            elif claims.hopeless(now()):
                what = f"index {wanted} is" if strict else f"all {plan.places} indices are"
                raise UserError(
                    f"{what} held by others at {self._place}, federation {plan.name}",
                    "give this peer its own " + flag("state") + " of before, or another federation",
                )
        log.info("this peer has index %d", claims.held)
        return claims.held

    async def _read_claims(self) -> None:
        """Subscribe to the claims, and return when those of all running peers have arrived.

        A broker may send only the first of its retained messages, or none to a wildcard filter.
        This peer's claim is the newest: if it comes back as a retained message, none was left out.
        """
        await self._broker.wait_settled()
        retained = self._said_claim
        self._broker.follow(self._topics.of("claims"))
        await self._broker.wait_settled()
        now = asyncio.get_running_loop().time
        began, warned = now(), False
        while self._heard_claim != retained and now() < began + RENEW + SETTLE:
            if not warned and now() > began + SETTLE:
                warned = True
                log.warning(
                    "the broker %s has not sent all retained claims; waiting %.0f s for peers to "
                    "renew theirs. It must send retained messages to wildcard filters, more than "
                    "one per peer (Mosquitto: max_queued_messages)",
                    *(self._place, RENEW),
                )
            await asyncio.sleep(STEP)

    def meet(self, contacts: Contacts) -> None:
        """Be present without a model until `join`, and tell the contacts who else is."""
        self._contacts = contacts
        self._broker.follow(self._topics.of("peers"))
        self._say_presence()

    def join(self, swarm: Swarm) -> None:
        """Be present from now on, and tell the swarm who else is."""
        self._swarm = swarm
        if self._contacts is None:
            self._broker.follow(self._topics.of("peers"))
        while self._early:
            peer, message = self._early.popitem()
            self._hear(self._topics.of("peers", peer), message)
        self._say_presence()

    def report(self, plan: Plan, row: MetricRow) -> None:
        """Show a finished round to those who watch."""
        slim = row.for_others(plan).model_copy(update={"notes": {}})
        measured = Measured(plan=plan.digest, row=slim)
        topic = self._topics.of("metrics", self._key.peer)
        self._broker.hold(topic, self._seal(SignedPurpose.METRICS, measured))

    # What it says.

    def _seal(self, purpose: SignedPurpose, content: BaseModel) -> bytes:
        return seal(self._key, purpose, content, self._context)

    async def _ask_strangers(self, transport: Transport) -> None:
        """Let `transport.versions` hear the strangers' answers, since a presence can be outdated.

        One of another version is asked again and again, unless this peer has company.
        """
        transport.versions.has_company = self._has_company
        while True:
            await asyncio.sleep(ASK_AGAIN)
            for peer, address in list(self._strangers.items()):
                with suppress(ProtocolError, RefusedError, UnreachableError):
                    try:
                        await transport.request(address, Members(), timeout=RENDEZVOUS_TIMEOUT)
                    except VersionError:
                        if not self._has_company():
                            continue
                self._strangers.pop(peer, None)  # until it renews its presence

    def _has_company(self) -> bool:
        """Tell whether a peer that is no stranger claims an index."""
        now = asyncio.get_running_loop().time()
        others = set() if self._claims is None else self._claims.others(now)
        return bool(others - self._strangers.keys())

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(RENEW)
            if self._claims is not None:
                self._say_claim()
            if self._swarm or self._contacts:
                self._say_presence()

    def _say_claim(self) -> None:
        assert self._claims is not None
        assert self._plan is not None
        claim = self._claims.claim
        register = Register(
            plan=self._plan.digest,
            index=claim.index,
            held=claim.held,
            incarnation=self._incarnation,
            number=next(self._numbers),
        )
        topic = self._topics.of("claims", self._key.peer)
        self._said_claim = self._seal(SignedPurpose.CLAIM, register)
        self._broker.hold(topic, self._said_claim)

    def _say_presence(self) -> None:
        source = self._swarm or self._contacts
        assert source is not None
        assert self._plan is not None
        presence = Presence(
            plan=self._plan.digest, protocol=PROTOCOL, update=source.own, time=time.time(), ttl=TTL
        )
        topic = self._topics.of("peers", self._key.peer)
        self._broker.hold(topic, self._seal(SignedPurpose.PRESENCE, presence))

    async def _say_goodbye(self) -> None:
        """Clear what is no longer so: after an orderly disconnection the last will is not used."""
        if source := self._swarm or self._contacts:
            self._broker.hold(self._topics.of("peers", self._key.peer), b"")
            if source.own.status.done:
                # It never comes back, and its index is free for whoever runs the plan again.
                self._broker.hold(self._topics.of("claims", self._key.peer), b"")
        with suppress(TimeoutError):
            async with asyncio.timeout(FAREWELL):
                await self._broker.wait_settled()

    # What it hears.

    def _hear(self, topic: str, message: bytes) -> None:
        """Take in a message; nothing that it may hold raises anything."""
        kind, peer = self._topics.split(topic)
        handler = self._handlers.get(kind)
        own = peer == self._key.peer
        if own and kind == "claims":
            self._heard_claim = self._heard_claim or message
        # What this peer said itself comes back; another process may be this very peer, too.
        if handler is None or (own and (kind != "peers" or not message)):
            return
        try:
            if peer and not self._admits(peer):
                raise ProtocolError("no member of this federation")
            handler(peer, message)
        except ProtocolError as error:
            self._blame(ascii(topic)[:120], str(error))

    def _open(
        self, peer: str, message: bytes, purpose: SignedPurpose, form: type[Content]
    ) -> Content:
        """Return what a peer says. Raises ProtocolError unless it is that peer who says it."""
        content, signer = unseal(message, purpose, form, self._context)
        if signer != peer:
            raise ProtocolError(f"signed by {signer}")
        if self._plan is not None and getattr(content, "plan", "") != self._plan.digest:
            raise ProtocolError("of another plan")
        return content

    def _hear_plan(self, _: str, message: bytes) -> None:
        """Take the plan that the root has signed; ignore later ones.

        Give it again to a broker that lost it, unless the broker has a newer one.
        """
        if not message:
            return
        plan, signed_at = open_plan(message, self._root, self._federation)
        if self._plan is None:
            self._plan, self._signed_at = plan, signed_at
            self._broker.hold(self._topics.plan, message)
            self._plan_heard.set()
        elif signed_at > self._signed_at:
            log.warning("the federation's root has signed a newer plan; this peer keeps its own")
            self._broker.let_go(self._topics.plan)

    def _hear_claim(self, peer: str, message: bytes) -> None:
        assert self._claims is not None
        if not message:
            self._claims.forget(peer)
            return
        said = self._open(peer, message, SignedPurpose.CLAIM, Register)
        now = asyncio.get_running_loop().time()
        stamp = Stamp(said.incarnation, said.number)
        self._claims.hear(peer, Claim(said.index, said.held), stamp, now)

    def _note_stranger(self, peer: str, address: str) -> None:
        assert self._plan is not None
        if len(self._strangers) < 4 * self._plan.places:
            self._strangers[peer] = address

    def _open_presence(self, peer: str, message: bytes) -> Presence:
        """Return a peer's presence. Raises ProtocolError, and notes the peer, for a useless one."""
        try:
            said = self._open(peer, message, SignedPurpose.PRESENCE, Presence)
            if said.protocol != PROTOCOL:
                raise ProtocolError("of another version of the protocol")
        except ProtocolError:
            where = open_any_presence(message, peer, self._context)
            if peer != self._key.peer:
                self._note_stranger(peer, where.control)
            raise
        return said

    def _hear_presence(self, peer: str, message: bytes) -> None:
        self._strangers.pop(peer, None)
        if not message:
            self._early.pop(peer, None)
            if self._swarm and (index := self._swarm.index_of(peer)) is not None:
                self._swarm.doubt(index)
            return
        said = self._open_presence(peer, message)
        if said.update.record.peer != peer or said.update.state is not State.ALIVE:
            raise ProtocolError("it speaks of another")
        age = time.time() - said.time
        if not -MAX_SKEW <= age <= said.ttl + MAX_SKEW:
            raise ProtocolError(f"said {age:.0f} s ago by its writer's clock")
        if self._swarm is None:
            assert self._contacts is not None
            self._contacts.hear(said.update.record)
            if peer in self._early or len(self._early) < self._contacts.limit:
                self._early[peer] = message
        elif not said.update.record.first_round:
            return  # it has no model yet, and asks for the encoding itself
        elif peer != self._key.peer:
            self._swarm.introduce(said.update)
            if self._swarm.member(said.update.record.index) is None:  # another model or schema
                self._note_stranger(peer, said.update.record.control)
        elif said.update.record.control != self._swarm.own.record.control:
            # Whoever says it holds this peer's key.
            self._swarm.hear([said.update], peer, named=True)


def open_any_presence(message: bytes, peer: str, context: bytes) -> AnyPresence:
    """Return where a peer of any version is. Raises ProtocolError unless that peer says it."""
    said, signer = unseal(message, SignedPurpose.PRESENCE, AnyPresence, context)
    if signer != peer:
        raise ProtocolError(f"signed by {signer}")
    return said


def open_plan(message: bytes, root: bytes | None, federation: str) -> tuple[Plan, float]:
    """Return the plan of a federation, and when it was signed, Unix seconds.

    Raises ProtocolError unless its root has signed it.
    """
    signed = Signed.unpack(message, limit=MAX_SIGNED_PLAN)
    if signed.public_key != root:
        raise ProtocolError("not signed by the root of this federation")
    said, _ = unseal(message, SignedPurpose.PLAN, Proclaimed, b"", MAX_SIGNED_PLAN)
    try:
        plan = Plan.from_toml(said.toml)
    except UserError as error:
        raise ProtocolError(f"a plan that is of no use here: {error}") from None
    if plan.name != federation:
        raise ProtocolError(f"the plan of another federation, {plan.name}")
    return plan, said.time


def sign_plan(root: IdentityKey, plan: Plan) -> bytes:
    """Return the message by which the root of a federation says what is run. Raises UserError."""
    proclaimed = Proclaimed(toml=plan_text(plan), time=time.time())
    return seal(root, SignedPurpose.PLAN, proclaimed, b"")


def open_metrics(message: bytes, peer: str, plan: Plan, context: bytes) -> MetricRow:
    """Return the last round of a peer. Raises ProtocolError unless that peer says it, of that
    plan."""
    said, signer = unseal(message, SignedPurpose.METRICS, Measured, context)
    row = said.row
    sane = row.index < plan.places and row.t <= plan.horizon and 0 <= (row.accuracy or 0.0) <= 1
    if signer != peer or said.plan != plan.digest or not sane:
        raise ProtocolError("not of this peer and plan")
    return row
