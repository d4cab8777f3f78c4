"""What the messages in a device's audit have held, by the plans under which they were sent."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from peer.base.audit import FILE, read_audit
from peer.base.files.checksummed import Checksummed
from peer.base.files.full_disk import is_disk_full
from peer.errors import StateError, UserError
from peer.metrics.formatting import clock_time
from peer.network.wire.contents import contents_of
from peer.plan import Plan
from peer.storage.generations import PAST_MEMBERSHIPS, earlier_models, stored_plan
from peer.storage.owner.spare import read_record, write_record
from peer.storage.state import stored_card

SENT: Final = "sent.json"


class Held(NamedTuple):
    """`what` the messages of a `kind` have held `since` a Unix time; 0 if that is not known."""

    kind: str
    what: str
    since: float


class _Sent(Checksummed):
    held: tuple[Held, ...] = ()


class Descriptions:
    """Notes in a state what each kind of message holds, before the first one of a plan leaves.

    All methods raise StateError.
    """

    def __init__(self, state: Path) -> None:
        self._state = state
        self._held = self._before_plan = held_by_messages(state)
        self._contents: dict[str, str] = {}
        self._kinds: set[str] = set()  # those that have left since the plan was last set

    def begin(self) -> None:
        """Let the messages from now on wait for the plan of a new start."""
        self._before_plan, self._contents, self._kinds = self._held, {}, set()

    def follow(self, plan: Plan, *, is_opaque: bool) -> None:
        """Describe by a plan all that has left since `begin`, and that will leave."""
        contents = contents_of(plan, is_opaque=is_opaque)
        self._contents = {kind: content.what for kind, content in contents.items()}
        self._keep()

    def note(self, kind: str) -> None:
        """Note that a message of a kind is about to leave."""
        if kind not in self._kinds:
            self._kinds.add(kind)
            self._keep()

    def _keep(self) -> None:
        last = {own.kind: own.what for own in self._before_plan}
        since = {own.kind: own.since for own in self._held[len(self._before_plan) :]}
        held = self._before_plan + tuple(
            Held(kind, what, since.get(kind, round(time.time(), 3)))
            for kind, what in self._contents.items()
            if kind in self._kinds and what != last.get(kind)
        )
        if held != self._held:
            try:
                write_record(_Sent(held=held), SENT, self._state, None)
            except StateError:
                if not is_disk_full():  # the device must still be able to say why it ends
                    raise
            self._held = held


def held_by_messages(state: Path) -> tuple[Held, ...]:
    """Return what the messages of a state have held, the earliest first. Raises StateError."""
    with suppress(StateError):  # the stored plans tell most of what a damaged file has told
        if (sent := read_record(_Sent, SENT, state, None)) is not None:
            return sent.held
    if not (state / FILE).exists():
        return ()
    kinds = {entry.kind for entry in read_audit(state)[0]}
    former = sorted(path.parent for path in state.glob(f"{PAST_MEMBERSHIPS}/**/plan.toml"))
    folders = (*former, *earlier_models(state), state)
    return tuple(dict.fromkeys(own for folder in folders for own in _by_plan_in(folder, kinds)))


def _by_plan_in(folder: Path, kinds: Collection[str]) -> list[Held]:
    """An opaque device sends less, but its audit may be of a time when panmesh read its data."""
    try:
        plan, card = stored_plan(folder), stored_card(folder)
    except (UserError, StateError):
        return []
    if plan is None:
        return []
    contents, of_opaque = contents_of(plan), contents_of(plan, is_opaque=True)
    only_of_others = {"columns", *(contents.keys() - of_opaque.keys())}
    if card is not None and card.is_opaque and only_of_others.isdisjoint(kinds):
        contents = of_opaque
    return [Held(kind, content.what, 0.0) for kind, content in contents.items() if kind in kinds]


def contents_sent(state: Path) -> dict[str, list[str]]:
    """Return by kind what a state's messages have held, in words that say from when on, where that
    has changed. Raises StateError."""
    by_kind: dict[str, list[Held]] = defaultdict(list)
    for held in held_by_messages(state):
        by_kind[held.kind].append(held)
    return {
        kind: [
            _in_words(held, place) if len(own) > 1 else held.what for place, held in enumerate(own)
        ]
        for kind, own in by_kind.items()
    }


def _in_words(held: Held, place: int) -> str:
    if not place:
        return f"at first, {held.what}"
    return f"from {clock_time(held.since)} on, {held.what}" if held.since else f"later, {held.what}"
