"""How the best common models reach every member.

A member compares editions with the next few members by index, whenever these or its own models
change. Its question names its own edition, so a member that holds another one asks back. At rest
nothing is sent.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import Annotated

import safetensors.numpy
from pydantic import BaseModel, ConfigDict, Field, ValidationError
from safetensors import SafetensorError

from peer.base.files.tensor_file import tensor_file
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.network.security.offences import Offence
from peer.network.wire.fields import PeerRecord, Reason
from peer.network.wire.messages import Collect
from peer.rounds.live.context import PeerContext
from peer.tables.common.common import LARGEST
from peer.tables.common.editions import Edition
from peer.tables.common.live.holding import Holding, Models
from peer.tables.common.rows import Site

EDITION = "edition"
"""The topic by which a member asks which common models another one holds."""
HELD = "held"
"""The topic by which it asks for those models."""
_ASKED = 3
"""[choice] The members with which one compares."""
_POSITION_BYTES = 2**17
_FIRST_PAUSE = 1.0
_LONGEST_PAUSE = 120.0
"""Seconds until members that gave no answer are asked again."""


class Position(BaseModel):
    """Where a member stands: the `edition` that it holds, and if it is in a fit, that fit's `age`
    in seconds and its `steps` so far."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    edition: Edition | None = None
    age: Annotated[float, Field(ge=0, le=1e9)] | None = None
    steps: Annotated[int, Field(ge=0)] = 0


class Spreading:
    """Keeps a `holding` in step with those of the other members.

    Attributes:
        last_serial: the highest number of a fit that another member has told of.
        others_fit: whether a member was in the midst of a fit when it was last asked.
        again_at: the monotonic time at which members that gave no answer are asked again.
    """

    def __init__(self, context: PeerContext, holding: Holding) -> None:
        self.last_serial = 0
        self.others_fit = False
        self.again_at = math.inf
        self._swarm = context.swarm
        self._plan = context.plan
        self._holding = holding
        self._compared: tuple[str, list[PeerRecord]] = ("0", [])  # which edition, and with whom
        self._differing: set[int] = set()  # members that have named another edition since
        self._declined: dict[int, tuple[str, str]] = {}  # a member's edition, and for which one
        self._pause = _FIRST_PAUSE

    @property
    def is_due(self) -> bool:
        """Whether there is a reason to `compare`."""
        has_changed = self._compared != (self._name, self._neighbours())
        return has_changed or bool(self._differing) or time.monotonic() >= self.again_at

    def hear(self, member: int | None, name: str) -> None:
        """Note the name of the edition that a member holds; "0" stands for none."""
        if member is None or name in ("0", self._name):
            return
        # Two that judge a revocation differently would else ask each other back without end.
        if self._declined.get(member) != (name, self._name):
            self._differing.add(member)

    def content(self) -> bytes:
        """Return the answer to the topic `HELD`. Raises RefusedError."""
        models = self._holding.models
        if models is None:
            raise RefusedError(Reason.GONE, "no common models")
        # The library's own `save` scrambles an array whose values are not in C order.
        return b"".join(tensor_file(models.tensors()))

    async def position_of(self, member: int) -> Position | None:
        """Return where a member stands; None if it joins no fit, or tells nonsense. Raises
        UnreachableError if it gives no answer for now."""
        patience = self._plan.network.request_timeout / 2
        content = await self._ask(member, f"{EDITION} {self._name}", _POSITION_BYTES, patience)
        if content is None:
            return None
        try:
            position = Position.model_validate_json(content)
        except ValidationError:
            self._swarm.misbehaved(member, "no edition of common models", Offence.MALFORMED)
            return None
        if position.edition is not None:
            self.last_serial = max(self.last_serial, position.edition.serial)
        return position

    async def compare(self, site: Site) -> Models | None:
        """Ask some members, and return better models for the rows of a `site` if one has any."""
        neighbours = self._neighbours()
        asked = sorted(self._differing.union(record.index for record in neighbours))
        self._compared = (self._name, neighbours)
        self._differing = set()
        positions: dict[int, Position | None] = {}
        silent: list[int] = []

        async def ask(member: int) -> None:
            try:
                positions[member] = await self.position_of(member)
            except UnreachableError:
                silent.append(member)

        await asyncio.gather(*map(ask, asked))
        self.others_fit = any(position and position.steps for position in positions.values())
        for member, position in positions.items():
            if position and position.edition and not self._holding.prefers(position.edition):
                self._declined[member] = (position.edition.name, self._name)
        better = None
        for member in self._sources(positions):
            try:
                models = await self._fetch(member, site)
            except UnreachableError:
                silent.append(member)
                continue
            if models is not None and self._holding.prefers(models.edition):
                better = models
                break
        self.again_at = time.monotonic() + self._pause if silent else math.inf
        self._pause = min(_LONGEST_PAUSE, 2 * self._pause) if silent else _FIRST_PAUSE
        return better

    @property
    def _name(self) -> str:
        edition = self._holding.edition
        return "0" if edition is None else edition.name

    def _neighbours(self) -> list[PeerRecord]:
        own = self._swarm.own.record.index
        ring = sorted(self._swarm.trusted(self._plan.horizon), key=lambda j: (j < own, j))
        return [member.record for member in map(self._swarm.member, ring[:_ASKED]) if member]

    def _sources(self, positions: dict[int, Position | None]) -> list[int]:
        """Return the members that have better models: those with the best first, and among
        them those that were quick to answer."""
        better = {
            member: position.edition
            for member, position in positions.items()
            if position and position.edition and self._holding.prefers(position.edition)
        }
        best = self._holding.rules.best(better.values()).name if better else ""
        return sorted(better, key=lambda member: better[member].name != best)

    async def _fetch(self, member: int, site: Site) -> Models | None:
        """Return a member's models, if it gives any. Raises UnreachableError."""
        patience = 4 * self._plan.network.request_timeout
        content = await self._ask(member, HELD, 3 * LARGEST, patience)
        if content is None:
            return None
        try:
            return Models.of(safetensors.numpy.load(content), site)
        except (SafetensorError, ValueError, KeyError, TypeError):
            self._swarm.misbehaved(member, "common models that fit nothing", Offence.MALFORMED)
            return None

    async def _ask(self, index: int, topic: str, size: int, patience: float) -> bytes | None:
        """Return what a member has under a topic; None if it has nothing. Raises UnreachableError
        if it may have something later."""
        if (member := self._swarm.member(index)) is None:
            return None
        record = member.record
        try:
            _, chunks = await self._swarm.transport.request(
                record.data, Collect(topic=topic, wait=0), timeout=patience, max_payload=size,
                of=record.peer,
            )  # fmt: skip
        except ProtocolError as error:
            self._swarm.misbehaved(index, str(error), Offence.MALFORMED)
            return None
        except RefusedError as refusal:
            if refusal.reason in (Reason.NOT_YET, Reason.BUSY):
                raise UnreachableError(str(refusal)) from None
            return None
        except UnreachableError as error:
            self._swarm.unreachable(index, record.data, error)
            raise
        return b"".join(chunks)
