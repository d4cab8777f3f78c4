"""Takes up a peer's changed data between two rounds."""

from __future__ import annotations

import glob
import logging
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.errors import StateError, UserError
from peer.learning.learner import Learner, LocalState, local_state, restore
from peer.learning.training.prior import PRIOR
from peer.runtime.data_source import DataSource
from peer.storage.state import StateDirectory

log = logging.getLogger(__name__)

SETTLED: Final = 2.0
"""Seconds for which changed files must be left alone before they are read: a writer may be busy."""


class DataWatch:
    """Tells whether the files and folders of a data spec have changed. Make it before reading."""

    def __init__(self, spec: str) -> None:
        from peer.data.dataset.classes import ClassPlan
        from peer.data.sources.registry import parse_spec

        self._parts = parse_spec(spec, ClassPlan())[1].parts
        self._read = self._seen = self._stamps()
        self._seen_at = time.monotonic()

    def has_changed(self) -> bool:
        """Tell, once for each change, that the files differ and have `SETTLED`."""
        stamps, now = self._stamps(), time.monotonic()
        if stamps != self._seen:
            self._seen, self._seen_at = stamps, now
        newest = max((changed for changed, _ in stamps.values()), default=0.0)
        if stamps == self._read or max(now - self._seen_at, time.time() - newest) < SETTLED:
            return False
        self._read = stamps
        return True

    def _stamps(self) -> dict[str, tuple[float, int]]:
        """Return time and size by path. A folder changes with the files that come and go in it."""
        stamps = {}
        for part in self._parts:
            is_plain = Path(part).exists()
            for path in [part] if is_plain else glob.glob(part, recursive=True):  # noqa: PTH207
                for own in (path, *(folder for folder, _, _ in os.walk(path))):
                    with suppress(OSError):
                        status = Path(own).stat()
                        stamps[own] = status.st_mtime, status.st_size
        return stamps


def prior_of(learner: Learner) -> LocalState:
    """Return an unused learner's prior, which is that of its present data."""
    return {name: value for name, value in local_state(learner).items() if name == PRIOR}


@dataclass(frozen=True)
class NewData:
    """The data of peer `index`, whose model has the `card`; `make` builds a learner of them."""

    watch: DataWatch
    source: DataSource
    index: int
    card: ModelCard
    make: Callable[[Dataset], tuple[Learner, ModelCard | None]]
    state: StateDirectory

    def learner_after(self, learner: Learner) -> Learner | None:
        """Return a learner of the changed data that goes on where `learner` is, or None.

        Data that cannot be used end no peer: it keeps those that it has.
        """
        if not self.watch.has_changed():
            return None
        try:
            dataset, sides = self.source.read_again(self.index, self.card)
            newer, _ = self.make(dataset)
            if newer.manifest != learner.manifest:
                raise UserError("they would change the model's layout")
        except (UserError, StateError) as error:
            log.warning("the changed data cannot be used, so the rows of before stay: %s", error)
            return None
        restore(newer, local_state(learner) | prior_of(newer))
        if sides is not None:
            self.state.keep_sides(sides)
        log.info("learning from %d training samples now", newer.samples)
        return newer
