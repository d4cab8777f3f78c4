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
    Nobody waits, so two workers may make the same. It `keeps_all` for more
    than two users."""
    path = folder / name
    with suppress(FileNotFoundError):
        content = path.read_bytes()
        if not (keeps_all or KEPT in name):
            path.unlink()  # it has two users, and forests are large
        return safetensors.numpy.load(content)
    made = make()
    content = safetensors.numpy.save({key: np.asarray(made[key], order="C") for key in made})
    with suppress(OSError):  # a full disk costs only time
        draft = folder / f"draft-{os.getpid()}"
        draft.write_bytes(content)
        move(draft, path)
    return made
