"""Where a device keeps the model that it has made alone: in `alone/N`, as a state of its own."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from peer.base.files.atomic import storing
from peer.base.files.checksummed import Checksummed
from peer.data.dataset.card import ModelCard
from peer.data.dataset.splits import Sides
from peer.errors import StateError
from peer.plan import Plan
from peer.storage.checkpoint import Checkpoint
from peer.storage.remembered import Remembered
from peer.storage.run_directory import numbered_folders
from peer.storage.runs.writer import RunWriter
from peer.storage.state import StateDirectory
from peer.system.files import move, remove, sync_directory

ALONE: Final = "alone"
STAND_IN: Final = "stand-in"
"""The like folder for a model of new module code, while the federation's one needs the old code.
Its plan has the generation of the model that it stands in for."""
STANDS_IN: Final = (
    "the federation's last model does not fit the new module code: this one has the tensors that "
    "still fit, and was trained on this device's samples alone"
)
_END: Final = "end.json"
MARK: Final = {"made_alone": True}
"""What the checkpoint of such a model has in place of a matcher's state."""
MADE_ALONE: Final = (
    "the federation has given this site no model yet: this one is made of its own rows alone"
)


def models_alone(state: Path, kind: str = ALONE) -> list[Path]:
    """Return the directories of the models that a device has made alone, the newest last."""
    return numbered_folders(state / kind)


def keep_model_alone(
    state: Path,
    plan: Plan,
    card: ModelCard,
    checkpoint: Checkpoint,
    sides: Sides | None,
    *,
    kind: str = ALONE,
) -> None:
    """Store a newer model, which appears whole or not at all. Raises StateError."""
    folder = state / kind
    unfinished = folder / ".part"
    older = models_alone(state, kind)
    # The last one stays, because a prediction may be reading it.
    for stale in (unfinished, *older[:-1]):
        shutil.rmtree(stale, ignore_errors=True)
    try:
        folder.mkdir(0o700, exist_ok=True)
        with StateDirectory(unfinished) as directory:
            directory.keep_card(card)
            if sides is not None:
                directory.keep_sides(sides)
            directory.save(checkpoint)
        RunWriter(unfinished, plan).close()
        Remembered.of(state).keep(unfinished)
        move(unfinished, folder / str(int(older[-1].name) + 1 if older else 1))
        sync_directory(folder)
    except OSError as error:
        raise StateError(f"cannot write to {folder}: {error.strerror}") from None


class _StandInEnd(Checksummed):
    round: int


def end_stand_in_at(state: Path, t: int | None) -> None:
    """Let a stand-in give way to the federation's model of round t, or with None to that of the
    next generation. Raises StateError."""
    file = state / STAND_IN / _END
    with storing(file):
        if t is None:
            remove(file)
        else:
            file.parent.mkdir(0o700, exist_ok=True)
            _StandInEnd(round=t).write(file)


def end_of_stand_in(state: Path) -> int | None:
    """Return the round of the last `end_stand_in_at`; None if it is not known."""
    try:
        return _StandInEnd.load(state / STAND_IN / _END).round
    except (FileNotFoundError, StateError):
        return None


def drop_models_alone(state: Path, kind: str = ALONE) -> None:
    """Remove them all, once the federation's model has replaced them."""
    shutil.rmtree(state / kind, ignore_errors=True)
