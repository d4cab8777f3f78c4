"""Small tables in, plain values out."""

from __future__ import annotations

import math
import tempfile
from pathlib import Path
from typing import Any

import pytest

from peer.errors import UserError
from peer.tables.files.reading import read_table
from peer.tables.files.table import Table

GOOD = "a,b,y\n1,2,0\n3,4,1\n5,6,1\n"
EXPECTED = {"a": [1, 3, 5], "b": [2, 4, 6], "y": [0, 1, 1]}


def read(content: str | bytes, *arguments: Any, name: str = "t.csv", **options: Any) -> Table:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, name)
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return read_table(path, *arguments, **options)


def refused(content: str | bytes, *arguments: Any, **options: Any) -> str:
    """Return message and hint, which must be one line."""
    with pytest.raises(UserError) as caught:
        read(content, *arguments, **options)
    text = f"{caught.value.message} | {caught.value.hint}"
    assert text.isprintable()
    return text


def cells(table: Table) -> dict[str, list[Any]]:
    """Return the columns by name; a missing number or date is None."""
    return {
        column.name: [
            column.levels[value] if column.kind == "text" else None if math.isnan(value) else value
            for value in column.values.tolist()
        ]
        for column in table.columns
    }
