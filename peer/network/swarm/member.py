"""One member as a peer sees it: what is kept of it, and which news of it outweigh which."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from peer.network.wire.fields import PeerRecord, State, Status, Update

_RANK = {State.ALIVE: 0, State.SUSPECT: 1, State.DEAD: 2, State.LEFT: 3}
PRESENT = (State.ALIVE, State.SUSPECT)


class Change(StrEnum):
    """What happened to a peer, as one peer sees it."""

    JOINED = "joined"
    SUSPECTED = "suspected"
    REFUTED = "refuted"
    DEAD = "dead"
    LEFT = "left"
    RETURNED = "returned"
    MOVED = "moved"
    RESTARTED = "restarted"
    EXPELLED = "is no longer a member"
    UNREACHABLE = "alive, but unreachable"
    REACHABLE = "reachable again"


class Event(NamedTuple):
    """A change and whom it concerns; with MOVED the record from before, with the old addresses."""

    change: Change
    record: PeerRecord


@dataclass
class Contact:
    """The outcomes of requests to a peer at its present addresses.

    `reached`: it has answered before. `doubted`: addresses where a request failed since then.
    `absent`: since when nobody, or another peer, is at an address. `spoke`: when it last gave
    another sign of life: a request, a refutation, or news from a third peer. `starved_since`: since
    when ZeroMQ greets there, while the peer itself is silent.
    """

    reached: bool = False
    unreachable: bool = False
    doubted: set[str] = field(default_factory=set)
    absent: dict[str, float] = field(default_factory=dict)
    spoke: float = -math.inf
    starved_since: float = math.inf


@dataclass
class Member:
    """What this peer believes of another one.

    `deadline`: end of its suspicion, or of the time for which the dead are kept. `sent`: how often
    this news was passed on. `claim`: another record of it, by rumour. `restarted`: it seems to have
    restarted. `is_newcomer`: this is the first news of it. `farewell`: the rumour
    that it has left. `needs_probe`: it is not called dead before this peer has probed it.
    `is_deserted`: its port has been found closed since this news.
    """

    update: Update
    contact: Contact = field(default_factory=Contact)
    deadline: float = math.inf
    sent: int = 0
    claim: PeerRecord | None = None
    restarted: bool = False
    is_newcomer: bool = False
    farewell: Update | None = None
    needs_probe: bool = False
    is_deserted: bool = False

    @property
    def present(self) -> bool:
        """Whether it is alive or suspect."""
        return self.update.state in PRESENT

    @property
    def is_sound(self) -> bool:
        """Whether it is likely to answer."""
        return self.update.state is State.ALIVE and not self.contact.unreachable


def agree(one: PeerRecord, other: PeerRecord) -> bool:
    """Return whether inputs and classes mean the same at two peers, as far as both have a
    schema."""
    return one.schema_digest == other.schema_digest or not (
        one.schema_digest and other.schema_digest
    )


def same_but_newer(old: PeerRecord, new: PeerRecord) -> bool:
    """Tell whether two records differ in their incarnation at most."""
    return old == new.model_copy(update={"incarnation": old.incarnation, "proof": old.proof})


def addresses_of(update: Update) -> tuple[str, str]:
    """Return the control and the data address."""
    return update.record.control, update.record.data


def weight_of(update: Update) -> tuple[int, int]:
    """Return a key by which the update that counts is the greater one."""
    return update.record.incarnation, _RANK[update.state]


def later_of(old: Status, new: Status) -> Status:
    """Return the status that is further: within an incarnation a peer only moves on."""

    return new if progress_of(new) > progress_of(old) else old


def progress_of(status: Status) -> tuple[int, int, bool]:
    """Return a key by which the status that is further is the greater one."""
    return status.finished, status.published, status.done


def change_between(old: State | None, new: State) -> Change | None:
    """Return the change that a new belief makes; None where a person need not know."""
    if old is None:
        return Change.JOINED if new in PRESENT else None
    if new is old:
        return None
    if new is State.ALIVE:
        return Change.REFUTED if old is State.SUSPECT else Change.RETURNED
    return {State.SUSPECT: Change.SUSPECTED, State.DEAD: Change.DEAD, State.LEFT: Change.LEFT}[new]
