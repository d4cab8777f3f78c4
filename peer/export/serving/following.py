"""Decides when a server replaces its model by the one that a state has in use."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from peer.base.logs import warn_once
from peer.errors import StateError
from peer.export.model import LearnedModel
from peer.storage.checkpoint import CHECKPOINTS, USABLE, header_of
from peer.storage.generations import directory_in_use, has_federated_model
from peer.storage.kept_models import PIN
from peer.storage.made_alone import ALONE, STAND_IN
from peer.storage.run_directory import EARLIER

RETRY: Final = 10.0
"""Seconds until files that could not be loaded are tried again, unless they change."""


class Follower:
    """Holds the `model` that `load` reads from a state or an export at `path`.

    Unless it `follows`, it replaces only a model that was made alone, by the federation's first.
    The constructor raises what `load` does.
    """

    def __init__(self, path: Path, load: Callable[[], LearnedModel], *, follows: bool) -> None:
        self._path = path
        self._load = load
        self._follows = follows
        # The look comes before each load, so that a change during the load is not missed.
        self._seen = _versions(path)
        self._retry_at = math.inf
        self.model = load()

    def current(self) -> LearnedModel:
        """Return the model for the next answer. One thread may call this at a time."""
        if self._follows or self.model.is_made_alone:
            try:
                self._look()
            except Exception as error:  # the user's code runs here, and must not cost an answer
                self._retry_at = time.monotonic() + RETRY
                warn_once(f"the model of round {self.model.checkpoint.t} stays in use: {error}")
        return self.model

    def _look(self) -> None:
        versions = _versions(self._path)
        if versions == self._seen and time.monotonic() < self._retry_at:
            return
        self._seen = versions
        self._retry_at = math.inf
        if self._follows or has_federated_model(self._path):
            model = self._load()
            _check_no_stopgap(self._path, model)
            self.model = model


def _check_no_stopgap(state: Path, model: LearnedModel) -> None:
    """Raise StateError if a round's checkpoint stands in for a damaged usable model."""
    file = directory_in_use(state) / USABLE
    header = header_of(file)
    if file.exists() and (header is None or header.t != model.checkpoint.t):
        raise StateError(f"{file} is damaged, or was replaced while it was read")


def _versions(path: Path) -> list[tuple[Path, int, int]]:
    """Return what changes whenever the model in use may have. It reads no file."""
    if path.is_file():
        files = [path]
    elif (path / PIN).exists():
        files = [path / PIN]
    else:
        weights = [path / USABLE] if (path / USABLE).exists() else sorted(path.glob(CHECKPOINTS))
        files = [*weights, path / ALONE, path / STAND_IN, path / EARLIER]
    versions = []
    for file in files:
        with suppress(OSError):
            status = file.stat()
            versions.append((file, status.st_ino, status.st_mtime_ns))
    return versions
