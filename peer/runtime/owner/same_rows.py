"""Finds the epsilon that a device's rows have spent under another path, or in another state.

Each device under noise leaves a sketch of its rows beside the spare copies: the least hashes of
their keys. Two sketches show how many rows two tables share (A. Z. Broder, 1997).
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np

from peer.base.files.checksummed import Checksummed
from peer.base.logs import warn_once
from peer.data.dataset.splits import Keys, mixed, numbered_copies
from peer.plan import Plan
from peer.runtime.owner.inheritance import has_stopped, take_over
from peer.runtime.owner.last_data import federation_of
from peer.settings import PeerSettings
from peer.storage.owner.spare import spare_folder, write_record
from peer.storage.state import StateDirectory, stored_spent

_SKETCHED: Final = 256
Sketch = tuple[int, ...]


class _Rows(Checksummed):
    """The `state` that uses a spare copy, and the `sketches` of its rows."""

    state: str
    sketches: tuple[Sketch, ...]


def take_over_spent(
    state: StateDirectory, settings: PeerSettings, plan: Plan, keys: Sequence[Keys]
) -> bool:
    """Add to a state's spare copy what stopped devices have spent of the rows that have these
    `keys`, and tell whether that is news. Raises UserError or StateError."""
    spare, federation = state.spare, _federation(settings, plan)
    if spare is None or federation is None or not keys:
        return False
    register = spare_folder(federation, (), "by content")
    assert register is not None
    own = _Rows(state=str(state.path.resolve()), sketches=tuple(map(_sketch, keys)))
    before = _steps_in(spare)
    for file in sorted(register.glob("*.json")) if os.access(register, os.R_OK) else ():
        other = _Rows.load(file)
        is_over = other.state == own.state or has_stopped(Path(other.state))
        if file.stem != spare.name and is_over and any(map(_overlap, own.sketches, other.sketches)):
            take_over(spare.with_name(file.stem), spare, with_floors=False)
    write_record(own, f"{spare.name}.json", None, register)
    if is_news := _steps_in(spare) > before:
        warn_once("these rows have spent epsilon under another path or state; that counts, too")
    return is_news


def _federation(settings: PeerSettings, plan: Plan) -> str | None:
    """Return what names a device's federation; None for peers that stay on one machine."""
    if settings.is_invited:
        return federation_of(settings)
    if settings.federation is not None:
        from peer.network.security.membership_file import MembershipFile

        return MembershipFile.load(settings.federation).root
    return plan.digest if settings.insecure else None


def _steps_in(spare: Path) -> float:
    return sum(own.steps for own in stored_spent(spare)) if os.access(spare, os.R_OK) else 0


def _sketch(keys: Keys) -> Sketch:
    return tuple(np.sort(mixed(numbered_copies(keys)))[:_SKETCHED].tolist())


def _overlap(one: Sketch, other: Sketch) -> bool:
    """Tell whether most rows of the smaller table are in the larger. Two sites share a few rows by
    chance if their columns have few values."""
    cuts = [sketch[-1] for sketch in (one, other) if len(sketch) == _SKETCHED]
    ours, theirs = ({key for key in own if not cuts or key <= min(cuts)} for own in (one, other))
    return 2 * len(ours & theirs) > min(len(ours), len(theirs))
