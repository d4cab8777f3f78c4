"""The data that a peer was last started with, so that a restart needs no `--data`."""

from __future__ import annotations

from pathlib import Path
from typing import Self

from peer.base.files.checksummed import Checksummed
from peer.errors import StateError
from peer.wording import flag

REMEMBERED = "data.json"


class Remembered(Checksummed):
    """The last `--data`, with absolute paths and all its options, and the last `--dealt`."""

    data: str | None = None
    dealt: bool = False

    @classmethod
    def of(cls, state: Path) -> Self:
        """Return what a state directory remembers. Raises StateError if the file is damaged."""
        try:
            return cls.load(state / REMEMBERED)
        except FileNotFoundError:
            return cls()
        except StateError as error:
            error.hint = error.hint or "start the peer once with its " + flag("data")
            raise

    def keep(self, state: Path) -> None:
        """Store it; without data, remove the file. Raises StateError."""
        try:
            if self.data is None:
                (state / REMEMBERED).unlink(missing_ok=True)
            else:
                self.write(state / REMEMBERED)
        except OSError as error:
            raise StateError(f"cannot write {state / REMEMBERED}: {error.strerror}") from None
