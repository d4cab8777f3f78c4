"""JSON files with a checksum over their content, which detects damage."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any, ClassVar, Self

from pydantic import BaseModel, ConfigDict, ValidationError
from pydantic_core import from_json

from peer.base.files.atomic import OWNER_ONLY, write_atomically
from peer.base.files.formats import STATE, Format
from peer.errors import StateError
from peer.system.files import read_whole

_CHECKSUM = "checksum"


class Checksummed(BaseModel):
    """What one JSON file holds; the file also has the version of its `FORMAT`, and a checksum."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    FORMAT: ClassVar[Format] = STATE

    def write(self, path: Path, *, mode: int = OWNER_ONLY) -> None:
        """Replace `path`, atomically. Raises OSError."""
        write_fields(path, self.FORMAT, self.model_dump(mode="json"), mode=mode)

    @staticmethod
    def converted(fields: dict[str, Any]) -> dict[str, Any]:
        """Return a file's fields in today's format. A class with a step in `peer.migrate` replaces
        this by the step."""
        return fields

    @classmethod
    def load(cls, path: Path) -> Self:
        """Return what `write` wrote to `path`. Raises as `read_fields`."""
        fields = cls.converted(read_fields(path, cls.FORMAT))
        try:
            return cls.model_validate(fields)
        except ValidationError:
            raise StateError(f"{path} is damaged: it lacks what belongs into it") from None


def write_fields(
    path: Path, form: Format, fields: dict[str, Any], *, mode: int = OWNER_ONLY
) -> None:
    """Replace `path` by a JSON object with its version and a checksum. Raises OSError."""
    fields = form.fields | fields
    content = {**fields, _CHECKSUM: _checksum(fields)}
    write_atomically(path, json.dumps(content, indent=1), mode=mode)


def read_fields(path: Path, form: Format) -> dict[str, Any]:
    """Return what `write_fields` was given.

    Raises FileNotFoundError when the file is not there, StateError when it is anything else.
    """
    try:
        content = read_whole(path)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise StateError(f"cannot read {path}: {error.strerror}") from None
    try:
        fields = from_json(content)
        if not isinstance(fields, dict):
            raise ValueError("not an object")
        form.check(fields, path)  # first: a later version may have another checksum
        if fields.pop(_CHECKSUM, None) != _checksum(fields):
            raise ValueError("its checksum does not fit")
    except ValueError as error:
        raise StateError(f"{path} is damaged: {error}") from None
    fields.pop(form.key, None)
    return fields


def _checksum(fields: dict[str, Any]) -> str:
    return hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()
