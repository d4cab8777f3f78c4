"""Which use of its table the owner of a device with a floor has agreed to, and which is asked."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from peer.base.files.checksummed import Checksummed
from peer.base.names import MAX_SHOWN
from peer.data.dataset.use import GROUP_SEARCH, Use
from peer.storage.owner.spare import read_record, write_record
from peer.system import shell

CONSENT: Final = "consent.json"


class Consent(Checksummed):
    """The use that is `agreed`, if there is one yet, and the one that the device waits for."""

    agreed: Use | None = None
    asked: Use | None = None
    is_floor_new: bool = False
    """The floor has just been set, and has seen no data yet. Without this mark, nothing shows that
    its owner has agreed to a search for groups."""

    @classmethod
    def stored(cls, state: Path, spare: Path | None = None) -> Consent:
        """Return the consent of a state, else of its spare copy. Raises StateError."""
        consent = read_record(cls, CONSENT, state, spare) or cls()
        if consent.is_floor_new:  # the state may be a backup from before its first use
            return read_record(cls, CONSENT, None, spare) or consent
        return consent

    def keep(self, state: Path, spare: Path | None = None) -> None:
        """Store it. Raises StateError."""
        write_record(self, CONSENT, state, spare)

    def question(self, most: int = MAX_SHOWN) -> list[str]:
        """Return in words what the owner is asked for; nothing if the device does not wait."""
        return [*self.asked.beyond(self.agreed or Use(), most)] if self.asked else []

    @property
    def asks_for_columns(self) -> bool:
        """Whether more is asked than a search for groups, which no omission can refuse."""
        return any(words != GROUP_SEARCH for words in self.question())

    def command(self, state: Path) -> str:
        """Return the command by which the owner agrees to what is asked."""
        assert self.asked is not None
        return f"peer agree {self.asked.code} --state {shell.quoted(str(state.absolute()))}"
