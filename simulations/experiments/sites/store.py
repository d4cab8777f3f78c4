"""Passes arrays between the workers of one trial, through a temporary folder."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import numpy as np
import safetensors.numpy

from peer.learning.blend.alone.reuse import KEPT
from peer.learning.learner import LocalState
from peer.system.files import move


def stored_in(
    folder: Path, name: str, make: Callable[[], LocalState], *, keeps_all: bool
) -> LocalState:
    """Return what a worker has left in the `folder` under a name, or else `make` it for the next.
    Nobody waits, so two workers may make the same. It `keeps_all` for more than two users."""
    if (arrays := left_in(folder, name)) is None:
        leave_in(folder, name, arrays := make())
    elif not (keeps_all or KEPT in name):
        (folder / name).unlink(missing_ok=True)  # it has two users, and forests are large
    return arrays


def left_in(folder: Path, name: str) -> LocalState | None:
    """Return the arrays that a worker has left under a name; None if none has."""
    try:
        return safetensors.numpy.load((folder / name).read_bytes())
    except FileNotFoundError:
        return None


def leave_in(folder: Path, name: str, arrays: LocalState) -> None:
    """Leave some arrays for other workers."""
    content = safetensors.numpy.save({key: np.asarray(arrays[key], order="C") for key in arrays})
    with suppress(OSError):  # a full disk costs only time
        folder.mkdir(exist_ok=True)
        draft = folder / f"draft-{os.getpid()}"
        draft.write_bytes(content)
        move(draft, folder / name)
