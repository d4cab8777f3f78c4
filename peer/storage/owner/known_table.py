"""How large a device's table is known to be, and a smaller size that its owner has yet to confirm.

The record belongs to the device and not to a model, so it holds across changes of the plan. Nothing
of it leaves the device.
"""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from typing import ClassVar, Final

from pydantic import BaseModel, ConfigDict

from peer.base.files.checksummed import Checksummed
from peer.errors import StateError, UserError
from peer.migrate import states
from peer.storage.owner.spare import read_record, write_record
from peer.system import shell

KNOWN_TABLE: Final = "table.json"


class ShrunkError(UserError):
    """A device's table has lost most of its rows, and its owner has not confirmed that."""


class Size(BaseModel):
    """A table's `rows`, and how many of them are `labelled`, by the key of the label's name.

    Labels are counted apart, because the label of a later plan may rightly be known of few rows.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    rows: int = 0
    labelled: dict[str, int] = {}

    def loss_from(self, known: Size) -> str | None:
        """Return in words what is left of a `known` size, if that is under half; else None."""
        if 2 * self.rows < known.rows:
            return f"{self.rows:,} rows in place of {known.rows:,}"
        for label, count in self.labelled.items():
            if 2 * count < known.labelled.get(label, 0):
                return f"{count:,} rows with a label in place of {known.labelled[label]:,}"
        return None

    def at_least(self, known: Size) -> Size:
        """Return the larger of each count, so that many small losses add up to a large one."""
        larger = {key: max(n, known.labelled.get(key, 0)) for key, n in self.labelled.items()}
        return Size(rows=max(self.rows, known.rows), labelled=known.labelled | larger)


class KnownTable(Checksummed):
    """The last `data` that could be used, as an absolute spec; their largest `size` since the owner
    last confirmed one; and the smaller size that is `asked` about, if any."""

    data: str | None = None
    size: Size = Size()
    asked: Size | None = None

    converted: ClassVar = staticmethod(states.with_spec)

    @classmethod
    def stored(cls, state: Path) -> KnownTable:
        """Return the record of a state, or an empty one. Raises StateError."""
        try:
            return read_record(cls, KNOWN_TABLE, state, None) or cls()
        except StateError as error:
            error.hint = error.hint or "make sure that the table is whole, and delete that file"
            raise

    def keep(self, state: Path) -> None:
        """Store it, if it is news. Raises StateError."""
        if self != self.stored(state):
            write_record(self, KNOWN_TABLE, state, None)

    def asking(self, size: Size | None) -> KnownTable:
        """Return the record with another question, or with none."""
        return KnownTable(data=self.data, size=self.size, asked=size)

    def confirmed(self) -> KnownTable:
        """Return the record once the owner has confirmed the size that is asked about."""
        return KnownTable(data=self.data, size=self.asked or self.size)

    @property
    def loss(self) -> str | None:
        """In words, what the owner is asked to confirm; None if nothing."""
        return None if self.asked is None else self.asked.loss_from(self.size)

    @property
    def code(self) -> str:
        """What the owner confirms by, so that a further loss gets no consent by it."""
        return sha256(self.model_dump_json().encode()).hexdigest()[:16]

    def command(self, state: Path) -> str:
        """Return the command by which the owner confirms the smaller table."""
        return f"peer agree {self.code} --state {shell.quoted(str(state.absolute()))}"


def confirm_smaller(state: Path, code: str | None = None) -> bool:
    """Confirm the smaller table that a device asks about; with a `code`, only that very request.

    Returns whether anything was confirmed. Raises StateError.
    """
    known = KnownTable.stored(state)
    if known.asked is None or code not in (None, known.code):
        return False
    known.confirmed().keep(state)
    return True


def check_size(name: str, size: Size, state: Path, *, is_trial: bool) -> None:
    """Raise ShrunkError if the data of a `name` have lost most of the rows that a state knows.

    Unless it `is_trial`, the question is stored for `peer agree`. Raises StateError.
    """
    stored = KnownTable.stored(state)
    loss = size.loss_from(stored.size)
    known = stored.asking(size if loss else None)
    if not is_trial:
        known.keep(state)
    if loss is None:
        return
    remedy = f"run: {known.command(state)}"
    if is_trial and known != stored:
        remedy = "start the peer, which shows the command to confirm it by"
    raise ShrunkError(
        f"{name.removeprefix('table:')} has shrunk: it has {loss}",
        f"bring the rows back; or, if the smaller table is right, {remedy}",
    )
