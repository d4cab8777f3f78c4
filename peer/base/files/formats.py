"""The stored formats, their versions, and how a file states its version.

JSON objects and the metadata of safetensors files state it under a key. TOML files state it in a
comment: people edit them, and their keys are all settings.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from peer.errors import NewerFormatError


@dataclass(frozen=True)
class Format:
    """A stored format: its name for people, and the version that is written."""

    name: str
    version: int
    key: str = "format"

    @property
    def fields(self) -> dict[str, int]:
        """The mark of a JSON object."""
        return {self.key: self.version}

    @property
    def metadata(self) -> dict[str, str]:
        """The mark of a safetensors file."""
        return {self.key: str(self.version)}

    @property
    def comment(self) -> str:
        """The mark of a TOML file, a line."""
        return f"# {self.key} {self.version} ({self.name})\n"

    def version_in(self, fields: Mapping[str, object]) -> int:
        """Return the version that a file's fields state, and 1 if they state none."""
        found = str(fields.get(self.key))
        return int(found) if re.fullmatch("[0-9]{1,9}", found) else 1

    def check(self, fields: Mapping[str, object], source: Path | str) -> None:
        """Raise NewerFormatError if the fields of the file `source` state a later version."""
        if (found := self.version_in(fields)) > self.version:
            raise NewerFormatError(
                f"{source} was written by a newer panmesh ({self.name} of version {found}; this "
                f"one reads up to {self.version})",
                "upgrade panmesh on this machine",
            )

    def check_text(self, text: str, source: Path | str) -> None:
        """Raise NewerFormatError if the comment in a TOML text states a later version."""
        if mark := re.search(rf"^# {self.key} (\d+) \({self.name}\)", text, re.MULTILINE):
            self.check({self.key: mark[1]}, source)


STATE = Format("state", 16)
AUDIT = Format("audit", 1)
CARD = Format("model card", 10)
RUN = Format("run directory", 4)
PLAN = Format("plan", 2)
TREE = Format("parameter tree", 2, key="version")
FEDERATION = Format("federation file", 1)
