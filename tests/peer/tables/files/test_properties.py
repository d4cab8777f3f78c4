"""Made tables are read as pandas reads them; any other bytes are read or refused in one line."""

from __future__ import annotations

import csv
import datetime
import io
from typing import Any
from unittest.mock import patch

import pandas as pd
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from peer.errors import UserError
from peer.tables.files.formats import delimited
from peer.tables.files.reading import from_frame
from tests.peer.tables.files.helpers import cells, read

KINDS = [
    st.integers(-(10**6), 10**6),
    st.floats(-1e9, 1e9).map(lambda number: round(number, 5)),  # every pandas reads these exactly
    st.integers(-9999, 9999).map(lambda number: number / 1000),
    st.sampled_from(["cat", "a b", "x,y", "p;q", 'q"q', "up\ndown", "grün", "#tag", "a|b"]),
    st.dates(datetime.date(1900, 1, 1), datetime.date(2200, 1, 1)),
]
NAMES = ["a", "A", "x 1", "p2", "ü", "a,b", 'q"q', "50%", "é;é", "#id"]
ODD = ["", " ", "NA", "?", "inf", "1e39", "1,5", "1.234", "1_0", "0x1F", "$5", "03/04/2024", "a",
       "y", "Total", "# c", '"', '""', '"1"', ' "p"', '"p"q', '"p\nq"', "\n", "\r", "\t", "\ufeff",
       "1", "2", " 2.5 ", "12:30", "nan(1)", "+1", "\u00a0"]  # fmt: skip


def written_by_pandas(draw: Any) -> None:
    rows = draw(st.integers(1, 8))
    names = draw(st.lists(st.sampled_from(NAMES), min_size=1, max_size=4, unique=True))
    kinds = {name: draw(st.sampled_from(KINDS)) for name in names}
    columns = {
        name: [draw(kind), *(draw(kind | st.none()) for _ in range(rows - 1))]
        for name, kind in kinds.items()
    }
    frame = pd.DataFrame(columns | {"y": 0.5})
    dialect = {"sep": draw(st.sampled_from(",;\t|")), "decimal": draw(st.sampled_from(".,"))}
    text = frame.to_csv(
        index=False,
        quoting=draw(st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])),
        lineterminator=draw(st.sampled_from(["\n", "\r\n"])),
        **dialect,
    )
    theirs = pd.read_csv(io.StringIO(text), **dialect)
    for name in names:
        if kinds[name] is KINDS[-1]:
            theirs[name] = (pd.to_datetime(theirs[name]) - pd.Timestamp(0)).dt.days
    expected = {
        name: [("" if kinds.get(name) is KINDS[-2] else None) if pd.isna(v) else v for v in column]
        for name, column in theirs.items()
    }
    title = draw(st.sampled_from(["", "Pumps of the north\n\n"]))
    content = (title + text).encode(draw(st.sampled_from(["utf-8", "utf-16", "cp1252"])))
    with patch.multiple(delimited, TAIL=draw(st.sampled_from([0, 10_000])), BLOCK=100):
        assert cells(read(content, expect=draw(st.sampled_from([[], ["y"]])))) == expected
    assert cells(read(frame.to_parquet())) == cells(from_frame(frame, "f")) == expected


def outcome(content: str | bytes) -> Any:
    try:
        table = read(content)
    except UserError as error:
        assert (error.message + error.hint).isprintable()
        return error.message.partition("t.csv")[2]
    assert all(len(column.values) == len(table) for column in table.columns)
    assert all(note.isprintable() for note in table.notes)
    return cells(table), table.places.tolist()


def odd_lines(draw: Any) -> None:
    """Both parsers give the same table, or the same refusal."""
    separator = draw(st.sampled_from(",; "))
    cell = st.sampled_from(ODD)
    row = st.tuples(cell, cell) | st.lists(cell, max_size=4)
    odd = "".join(separator.join(line) + "\n" for line in draw(st.lists(row, max_size=5)))
    outcome(odd.encode() + draw(st.binary(max_size=3)))
    usual = separator.join(draw(st.permutations(["1.5", "p"]))) + "\n"
    text = f"a{separator}y\n{usual * 210}{odd}{usual * 9}"
    with patch.multiple(delimited, TAIL=20, BLOCK=draw(st.integers(300, 330))):
        by_blocks = outcome(text)
    assert by_blocks == outcome(text)


@pytest.mark.parametrize("examples", [40, pytest.param(500, marks=pytest.mark.release)])
@pytest.mark.parametrize("check", [written_by_pandas, odd_lines])
def test_property(check: Any, examples: int) -> None:
    @settings(max_examples=examples, derandomize=True, phases=[Phase.generate])
    @given(st.data())
    def run(data: st.DataObject) -> None:
        check(data.draw)

    run()
