"""A starting device brings its state into today's format, after it has kept a copy.

The identity is replaced first, since its version tells that the copy is made. Every other file is
converted if it needs that, so the next start finishes what a kill has cut off. Models that are only
read, such as the kept and the earlier ones, stay as they are.
"""

from __future__ import annotations

import json
from contextlib import suppress

from peer.base.files.atomic import storing, write_atomically
from peer.base.files.formats import CARD
from peer.errors import StateError, UserError
from peer.migrate import states
from peer.storage.checkpoint import CHECKPOINTS, USABLE, header_of, is_outdated, read_checkpoint
from peer.storage.generations import holds_model, model_directory
from peer.storage.originals import convert_plan_file, keep_original, needs_upgrade
from peer.storage.owner.known_table import KNOWN_TABLE, KnownTable, Size
from peer.storage.remembered import Remembered
from peer.storage.run_directory import PLAN
from peer.storage.state import IDENTITY, MODEL_CARD, Identity, StateDirectory
from peer.system.files import read_whole, remove


def upgrade_state(state: StateDirectory) -> None:
    """Convert a state before anything else writes to it. Raises StateError."""
    path = state.path
    if not (path / IDENTITY).exists():
        return
    identity = Identity.load(path / IDENTITY)
    if needs_upgrade(path / IDENTITY):
        keep_original(path)
        _note_table(state)
        state.keep_identity(identity)
    _convert_checkpoints(state)
    _convert_card(state)
    convert_plan_file(path / PLAN)
    for name in states.OBSOLETE:
        with storing(path / name):
            remove(path / name)


def _note_table(state: StateDirectory) -> None:
    """Let a state with a model know the size of its table, so that a loss of rows is noticed."""
    path = state.path
    if holds_model(path) and not (path / KNOWN_TABLE).exists():
        with suppress(UserError, StateError):  # whoever needs a damaged file says so
            size = Size(rows=states.rows_of_table(model_directory(path)))
            KnownTable(data=Remembered.of(path).data, size=size).keep(path)


def _convert_checkpoints(state: StateDirectory) -> None:
    for file in (*sorted(state.path.glob(CHECKPOINTS)), state.path / USABLE):
        header = header_of(file) if is_outdated(file) else None
        if header is not None and (checkpoint := read_checkpoint(file)) is not None:
            with storing(file):
                write_atomically(file, checkpoint.encoded(state.path, same_as=header.checksum))


def _convert_card(state: StateDirectory) -> None:
    try:
        version = CARD.version_in(dict(json.loads(read_whole(state.path / MODEL_CARD))))
    except (OSError, TypeError, ValueError):
        return  # the start writes a new one
    if version < CARD.version and (card := state.card()) is not None:
        state.keep_card(card)
