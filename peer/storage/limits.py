"""The options that protect or limit a device or a node, which its state keeps for later starts."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final, Self

from peer.base.files.checksummed import Checksummed
from peer.errors import StateError
from peer.storage.owner.spare import read_record, write_record
from peer.wording import flag

log = logging.getLogger(__name__)

LIMITS: Final = "limits.json"
LIFTED: Final = "none"
"""The value by which an option lifts what the state keeps of it."""


class Limits(Checksummed):
    """What `LIMITS` holds. Each field of a subclass is an option, or None if that is not set."""

    @classmethod
    def stored(cls, state: Path) -> Self:
        """Return what a state keeps; no limits if it has no such file. Raises StateError."""
        if not state.is_dir():  # whoever opens the state says what is wrong with it
            return cls()
        try:
            return read_record(cls, LIMITS, state, None) or cls()
        except StateError as error:
            error.hint = error.hint or "remove it, and give every limit again"
            raise

    def replaced(self, given: Mapping[str, Any]) -> Self:
        """Return these limits with the `given` ones. None keeps a limit, and `LIFTED` lifts it."""
        changes: dict[str, Any] = {}
        for name, value in given.items():
            if value is None:
                continue
            if str(value) == LIFTED:
                changes[name] = None
            elif isinstance(value, Path):
                changes[name] = value.absolute()  # a later start may have another folder
            else:
                changes[name] = value
        return self.model_copy(update=changes)

    def keep(self, state: Path) -> None:
        """Store them in a state that this process holds, if they are new. Raises StateError."""
        before = self.stored(state)
        if self == before:
            return
        write_record(self, LIMITS, state, None)
        for name, value in before:
            if value is not None and getattr(self, name) is None:
                log.warning("%s is lifted", flag(name, value))

    def _in_words(self, name: str) -> str:
        return flag(name, getattr(self, name))

    def tell_of(self, names: Collection[str]) -> None:
        """Log that a start has taken these options from its state, as far as they are set."""
        taken = [
            self._in_words(name) for name, value in self if name in names and value is not None
        ]
        if taken:
            log.info("the state keeps these limits of an earlier start: %s", ", ".join(taken))
