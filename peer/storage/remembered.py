"""The data and the code that a peer was last started with, so that a restart need not name them."""

from __future__ import annotations

import operator
from pathlib import Path
from typing import Annotated, ClassVar, Self

from pydantic import Field

from peer.base.files.atomic import storing
from peer.base.files.checksummed import Checksummed
from peer.base.flower_app import FlowerApp
from peer.errors import StateError
from peer.migrate import states
from peer.storage.owner.spare import read_record
from peer.system.files import remove
from peer.wording import flag

REMEMBERED = "data.json"
_IfGiven = Annotated[str | None, Field(exclude_if=operator.not_)]


class Remembered(Checksummed):
    """The last `--data`, with absolute paths and all its options, and the last `--dealt`.

    `model`, `task`, `train` and `evaluate` are the import paths that the owner last gave on this
    machine, and `flower` is the app with its configs, as `FlowerApp.stored` gives it. The
    columns `omitted` stay so, although the options of `data` no longer list them.
    """

    data: str | None = None
    dealt: bool = False
    model: _IfGiven = None
    task: _IfGiven = None
    train: _IfGiven = None
    evaluate: _IfGiven = None
    flower: Annotated[FlowerApp | None, Field(exclude_if=operator.not_)] = None
    omitted: Annotated[tuple[str, ...], Field(exclude_if=operator.not_)] = ()

    converted: ClassVar = staticmethod(states.with_spec)

    @classmethod
    def of(cls, state: Path) -> Self:
        """Return what a state directory remembers. Raises StateError if the file is damaged."""
        try:
            return read_record(cls, REMEMBERED, state, None) or cls()
        except StateError as error:
            error.hint = error.hint or "start the peer once with its " + flag("data")
            raise

    def keep(self, state: Path) -> None:
        """Store it; without data or code, remove the file. Raises StateError."""
        with storing(state / REMEMBERED):
            if not any(value for name, value in self if name != "dealt"):
                remove(state / REMEMBERED)
            else:
                self.write(state / REMEMBERED)
