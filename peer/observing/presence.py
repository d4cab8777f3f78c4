"""What an observer believes of a peer, and the words for a change of it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from peer.base.condition import Ending
from peer.metrics.formatting import clock_time
from peer.metrics.verdict_figures import PeerVerdict
from peer.network.wire.conditions import ToldCondition
from peer.network.wire.fields import PROTOCOL


class Presence(StrEnum):
    """A peer's state; those of `peer.network.wire.devices.DeviceState` have the same values.

    unknown: it is a member, and nobody who knows more has answered. left: it was stopped, and is
    still a member. withdrawn: it has ended its membership by `peer leave`.
    """

    WAITED = "not here yet"
    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"
    FINISHED = "finished"
    JOINING = "joining"
    UNKNOWN = "unknown"
    INVITED = "invited"
    EXPIRED = "expired"
    REVOKED = "revoked"
    WITHDRAWN = "withdrawn"

    @property
    def word(self) -> str:
        """The state as people read it; programs get the value."""
        return _WORDS.get(self, self.value)


_WORDS = {
    "alive": "running",
    "suspect": "silent",
    "left": "stopped",
    "withdrawn": "left by its own wish",
}
PAST_MEMBER = frozenset({Presence.REVOKED, Presence.WITHDRAWN})
HERE = frozenset({Presence.ALIVE, Presence.JOINING, Presence.FINISHED})
GONE = frozenset({Presence.DEAD, Presence.LEFT, *PAST_MEMBER})
NO_MEMBER = frozenset({Presence.INVITED, Presence.EXPIRED, *PAST_MEMBER})
FAILED = frozenset({Ending.ALONE, Ending.ERROR, Ending.DISK_FULL})


@dataclass
class Sighting:
    """The newest that is known of a peer, from its rows or from others.

    `since`: Unix seconds from which `presence` holds; of a silent peer, when it was last heard.
    `round`: its last finished one, with its `score`. `path`, `was_missed`, `copied_at` and
    `protocol`: see `peer.network.wire.devices.DeviceReport`. `renewals`: the scores of its usable
    model and of its model alone, by the round of a verdict. `refusal`: why it takes no part, by its
    own answer to this observer. `condition`: the last that it has told. `texts` explain its causes
    and its ending to the owner, and are known only on the device.
    """

    presence: Presence = Presence.WAITED
    since: float | None = None
    round: int = 0
    score: float | None = None
    path: str = ""
    was_missed: bool = False
    copied_at: float | None = None
    protocol: int | None = None
    verdict: PeerVerdict | None = None
    verdict_round: int = 0
    left_out: frozenset[int] = frozenset()
    refusal: str = ""
    renewals: dict[int, tuple[float, float]] = field(default_factory=dict)
    condition: ToldCondition | None = None
    texts: Mapping[str, str] = field(default_factory=dict)

    @property
    def failure(self) -> Ending | None:
        """The error that has ended a stopped peer; None if the stop was wanted."""
        ending = None if self.condition is None else self.condition.ending
        has_failed = self.presence is Presence.LEFT and ending in FAILED
        return ending if has_failed else None

    @property
    def is_outside(self) -> bool:
        """Whether it runs, but something keeps it out of the rounds."""
        is_running = self.presence in (Presence.ALIVE, Presence.JOINING)
        return is_running and self.condition is not None and self.condition.is_outside

    @property
    def needs_upgrade(self) -> bool:
        """Whether it is a member that cannot go on until it or the others are upgraded."""
        return self.protocol is not None and self.presence not in (*PAST_MEMBER, Presence.FINISHED)

    @property
    def takes_part(self) -> bool:
        """Whether it is known to be in the rounds, or to have finished them."""
        return self.presence in HERE and not self.is_outside

    @property
    def word(self) -> str:
        """The state as people read it."""
        if self.needs_upgrade:
            return "other protocol"
        if self.is_outside:
            return "waiting"
        if self.presence is Presence.DEAD and self.was_missed:
            return "dead or stopped"
        return "failed" if self.failure else self.presence.word


def silence_text(seen: Sighting) -> str:
    """Return what is known of a peer that is dead or suspect."""
    if seen.presence is Presence.DEAD and seen.was_missed:
        return "dead, or stopped while the node was off or after its backup was made"
    since = "" if seen.since is None else f" since {clock_time(seen.since)}"
    last = f", last round {seen.round}" if seen.round else ""
    return f"{seen.presence.word}{since}{last}"


def upgrade_text(protocol: int) -> str:
    """Return what to do about a peer that speaks another version of the protocol."""
    where = "there" if protocol < PROTOCOL else "on the bootstrap node and the other devices"
    return f"speaks protocol version {protocol}, not {PROTOCOL}; upgrade panmesh {where}"


def change_text(before: Presence, now: Sighting) -> str:
    """Return the rest of a sentence about a peer whose state has changed; empty if none is due."""
    if now.failure:
        return "has failed"
    return _CHANGES.get((before, now.presence)) or _CHANGES.get((None, now.presence), "")


_CHANGES: dict[tuple[Presence | None, Presence], str] = {
    (Presence.WAITED, Presence.ALIVE): "is here",
    (Presence.INVITED, Presence.ALIVE): "is here",
    (Presence.JOINING, Presence.ALIVE): "is here",
    (Presence.DEAD, Presence.ALIVE): "is back",
    (Presence.LEFT, Presence.ALIVE): "is back",
    (Presence.SUSPECT, Presence.ALIVE): "answers again",
    (Presence.DEAD, Presence.SUSPECT): "may be back",
    (None, Presence.INVITED): "is invited",
    (None, Presence.EXPIRED): "has not used its ticket in time",
    (None, Presence.JOINING): "is joining",
    (None, Presence.SUSPECT): "does not answer",
    (None, Presence.DEAD): "is dead",
    (None, Presence.LEFT): "has stopped",
    (None, Presence.FINISHED): "has finished",
    (None, Presence.REVOKED): "is revoked",
    (None, Presence.WITHDRAWN): "has left by its own wish",
}
