"""What a bootstrap node reports of each device to operators. Imports neither torch nor numpy."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter

from peer.base.condition import Ending
from peer.base.files.checksummed import Checksummed
from peer.metrics.difference import Overall
from peer.metrics.verdict import OMITTED_IF_NONE, Score, Verdict
from peer.network.wire.conditions import ToldCondition
from peer.network.wire.fields import MAX_PROTOCOL, Index, PeerId, Round

DEVICES: Final = "devices.json"
"""The `SavedDevices` in a bootstrap node's state."""
AWAITS_CONSENT: Final = "waits for its owner to agree to what the plan sends"
"""The detail of the refusal by which a device says so."""

_Protocol = Annotated[int, Field(ge=1, le=MAX_PROTOCOL)]


class DeviceState(StrEnum):
    """A device's state at the bootstrap node.

    invited: its ticket is unused, and expired: too old by now. joining: it has a place, but has
    not announced a model yet. dead: silent without having left, or failed without saying how.
    """

    INVITED = "invited"
    EXPIRED = "expired"
    JOINING = "joining"
    ALIVE = "alive"
    DEAD = "dead"
    LEFT = "left"
    FINISHED = "finished"
    REVOKED = "revoked"


class DeviceReport(BaseModel):
    """One device. `name` is empty in a federation without tickets.

    `since`: Unix seconds from which the state holds; of a dead device, when it was last heard.
    `heard`: when the node last heard it. `round`: its last finished one. `score`: the plan's
    headline metric there. `path`: direct if it can be dialled, relayed if not, empty if that is not
    known. `verdict` is its newest, made after `verdict_round`, when it learned with `partners`.
    Under `share = "sums"` it tells only the `overall` verdict. A revoked device `has_left` if that
    was its own wish. `condition` is the last that it told.
    A dead device `was_missed` if it fell silent while the node was off, so it may have stopped.
    `copied_at`: when a second process with its state has last ended as a copy. `incarnation` is the
    highest that the node has heard from the device; members who know a higher one know more.
    `protocol` is the version that the device has last spoken, if that is not the node's.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    index: Index
    name: Annotated[str, Field(max_length=100)] = ""
    state: DeviceState
    since: Annotated[float, Field(ge=0, le=1e11)] | None = None
    heard: Annotated[float, Field(ge=0, le=1e11)] | None = None
    round: Round = 0
    score: Score | None = None
    path: Annotated[str, Field(pattern="^(direct|relayed)?$")] = ""
    verdict: Verdict | None = None
    verdict_round: Round = 0
    partners: tuple[Index, ...] = ()
    overall: Annotated[Overall | None, OMITTED_IF_NONE] = None
    has_left: Annotated[bool | None, OMITTED_IF_NONE] = None
    condition: Annotated[ToldCondition | None, OMITTED_IF_NONE] = None
    was_missed: Annotated[bool | None, OMITTED_IF_NONE] = None
    copied_at: Annotated[Annotated[float, Field(ge=0, le=1e11)] | None, OMITTED_IF_NONE] = None
    incarnation: Annotated[Annotated[int, Field(ge=0, lt=2**53)] | None, OMITTED_IF_NONE] = None
    protocol: Annotated[_Protocol | None, OMITTED_IF_NONE] = None

    @property
    def ending(self) -> Ending | None:
        """How the device has said that its last start ended."""
        return None if self.condition is None else self.condition.ending


REPORTS = TypeAdapter(list[DeviceReport])
"""The content of the reply to `ShowDevices`, as JSON."""


class SavedDevices(Checksummed):
    """The reports on disk, without names; the ids of their `peers`, and when each was `heard`."""

    peers: dict[Index, PeerId]
    heard: dict[Index, float]
    devices: tuple[DeviceReport, ...]
