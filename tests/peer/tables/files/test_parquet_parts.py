"""The files of a Parquet folder are one table, whatever types each has chosen for its cells."""

from __future__ import annotations

import datetime
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from peer.errors import UserError
from peer.tables.files.reading import read_table
from tests.peer.tables.files.helpers import cells

DAY = datetime.datetime(1970, 1, 3)


def folder_of(root: Path, *parts: Any) -> Path:
    for at, part in enumerate(parts):
        (own := root / f"site=0{at}").mkdir()
        parquet.write_table(pa.table({"x": part, "y": [at] * len(part)}), own / "part.parquet")
    return root


@pytest.mark.parametrize("blank", [pa.nulls(1, pa.float64()), [np.nan], pa.nulls(1, pa.string())])
@pytest.mark.parametrize(
    ("value", "read", "gap"),
    [("east", "east", ""), (True, "True", ""), (DAY, 2, None), (7, 7, None)],
)
def test_a_part_without_values_has_the_type_of_the_others(
    value: object, read: object, gap: object, blank: Any, tmp_path: Path
) -> None:
    table = read_table(folder_of(tmp_path, blank, [value], blank), text=["site"])
    assert cells(table) == {"x": [gap, read, gap], "y": [0, 1, 2], "site": ["00", "01", "02"]}


def test_numbers_and_text_are_read_as_in_one_file(tmp_path: Path) -> None:
    table = read_table(folder_of(tmp_path, [1, 2], [2.5], ["4", "n/a"]))
    assert cells(table)["x"] == [1, 2, 2.5, 4, None]


def test_types_that_contradict_are_named_with_their_files(tmp_path: Path) -> None:
    with pytest.raises(UserError, match=r"'x' is double in .*site=00.*site=01") as error:
        read_table(folder_of(tmp_path, [1.5], [DAY]))
    assert "#omit=x" in error.value.hint
    assert cells(read_table(tmp_path, skip=["x"]))["y"] == [0, 1]
