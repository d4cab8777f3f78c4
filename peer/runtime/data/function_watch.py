"""Watches data that have no files: a data function, or a Dataset that a program has given."""

from __future__ import annotations

import time
from typing import Final

from peer.base.sources import Sources, is_object
from peer.base.user_code import HELD
from peer.data.sources.growth import forget_reading, has_other_samples, watch
from peer.data.sources.objects import Form, form_of
from peer.data.sources.registry import SOURCES, reader_of

LEAST_REST: Final = 15.0
"""Seconds between two calls of a data function, unless a renewal comes first."""
REST_PER_SECOND: Final = 100
"""[choice] Seconds of rest for each second that a call has taken."""


def can_grow(sources: Sources) -> bool:
    """Tell whether the data are a function, Datasets or DataLoaders. Raises UserError."""
    if is_object(sources.data):
        return callable(sources.data) or form_of(sources.data) is Form.LOADERS
    name = reader_of(sources)[1].text.partition(":")[0]
    return name not in SOURCES and not sources.data.startswith(HELD)


class FunctionWatch:
    """Tells when sources that `can_grow` must be read again. Use it in the thread that reads.

    A function is called at least once in `renewal` rounds, however long it takes.
    """

    def __init__(self, sources: Sources, renewal: int) -> None:
        self._sources = sources
        self._path = reader_of(sources)[1].argument
        self._is_function = callable(sources.data) or not is_object(sources.data)
        self._renewal = renewal
        self._rounds = 0  # since the last call
        self._due = time.monotonic() + LEAST_REST
        if watch(sources):  # under an earlier plan, and the new one may be for a new class
            self._look()

    def count_round(self) -> None:
        """Note that a round begins."""
        self._rounds += 1

    def has_changed(self) -> bool:
        """Tell whether the data have other samples than at the last reading, if a look is due."""
        is_resting = time.monotonic() < self._due and self._rounds < self._renewal
        return not (self._is_function and is_resting) and self._look()

    def forget(self) -> None:
        """Let the next reading call the function and read every sample."""
        forget_reading(self._sources)

    def _look(self) -> bool:
        began = time.monotonic()
        has_changed = has_other_samples(self._sources, self._path)
        now = time.monotonic()
        self._due = now + max(LEAST_REST, REST_PER_SECOND * (now - began))
        self._rounds = 0
        if has_changed:
            self.forget()
        return has_changed
