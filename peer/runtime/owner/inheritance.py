"""Carries the spent epsilon, the floors and the consent of data without a path to a new state.

Nothing tells which rows a program's object or a function holds. One spare copy for all of them
would mix up the sites of a federation that run on one machine. So each has its own copy, and a new
one takes over from all whose devices are not running: any of those may have had the same rows.
"""

from __future__ import annotations

import os
from pathlib import Path

from peer.base.files.checksummed import Checksummed
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import HELD
from peer.data.dataset.classes import ClassPlan
from peer.migrate.states import unregistered_neighbours
from peer.runtime.owner.floors import FLOORS, Floors
from peer.runtime.owner.last_data import federation_of, spare_of, with_last_data
from peer.settings import PeerSettings
from peer.storage.generations import holds_model
from peer.storage.health_file import is_deserted
from peer.storage.owner.consent import CONSENT, Consent
from peer.storage.owner.spare import spare_folder, write_record
from peer.storage.state import StateDirectory, stored_spent


class _Entry(Checksummed):
    """The `state` that uses a spare copy, and the names of the copies that it has taken over."""

    state: str
    follows: tuple[str, ...] = ()


def prepare_spare(settings: PeerSettings) -> Path | None:
    """Return the `spare_of` a starting device, filled with what its rows may have spent and
    demanded in other states. Raises UserError or StateError."""
    from peer.data.sources.registry import SOURCES, parse_spec

    if (spare := spare_of(settings)) is None or not settings.is_invited:
        return spare
    spec = with_last_data(settings, None).data or ""
    request = parse_spec(spec, ClassPlan())[1]
    if request.text.partition(":")[0] in SOURCES:
        return spare  # files are known by their paths
    federation = federation_of(settings) or ""
    part = f" {request.options.get('shard', '')}"  # as in `spare_of`: these data have no sheet
    register = spare_folder(federation, (), request.text + part)
    assert register is not None
    state = settings.state.resolve()
    entries = _unregistered_beside(state, federation, part) if spec.startswith(HELD) else {}
    if os.access(register, os.R_OK):
        entries |= {file.stem: _Entry.load(file) for file in sorted(register.glob("*.json"))}

    own = entries.pop(spare.name, None)
    is_new = own is None and not os.access(spare, os.F_OK)
    follows = own.follows if own else ()
    # An old state may come back after its successor has spent more.
    related = [
        name
        for name, entry in entries.items()
        if is_new or name in follows or spare.name in entry.follows
        if has_stopped(Path(entry.state))
    ]
    if is_new:
        follows = tuple(related)
    sources = []
    for name in related:
        # Floors pass on only once, or their owner could never lift them.
        if take_over(spare.with_name(name), spare, with_floors=is_new and not holds_model(state)):
            sources.append(entries[name].state)
    if is_new and sources:
        warn_once(
            f"these data have no path, and may be the rows of {shown(sources)}, so what was spent "
            "and demanded there counts here, too; another site on this machine needs an "
            "XDG_STATE_HOME of its own before its first start"
        )
    write_record(_Entry(state=str(state), follows=follows), f"{spare.name}.json", None, register)
    return spare


def has_stopped(state: Path) -> bool:
    """Tell whether no device runs in a state, which may have been deleted."""
    return not os.access(state / "lock", os.R_OK) or is_deserted(state)


def _unregistered_beside(state: Path, federation: str, part: str) -> dict[str, _Entry]:
    """Return the copies of the states beside a state that no register may know of, by name."""
    entries = {}
    for other in unregistered_neighbours(state):
        copy = spare_folder(federation, [str(other)], part)
        if copy is not None and os.access(copy, os.F_OK):
            entries[copy.name] = _Entry(state=str(other))
    return entries


def take_over(other: Path, spare: Path, *, with_floors: bool) -> bool:
    """Add the records of an `other` copy to a `spare` one, and tell whether there were any.

    A copy has the same files as a state, so the two are merged as a state and its copy are.
    """
    has_spent = bool(stored_spent(other))
    if has_spent:
        with StateDirectory(spare) as merged:
            merged.spare = other
            spent = merged.spent()
            merged.spare = None  # the other copy stays as it is
            merged.keep_spent(spent)
    has_floors = with_floors and Floors.stored(other) != Floors()
    if has_floors:
        write_record(Floors.stored(spare, other), FLOORS, None, spare)
        if Consent.stored(spare).agreed is None:
            consent = Consent.stored(other).model_copy(update={"asked": None})
            write_record(consent, CONSENT, None, spare)
    return has_spent or has_floors
