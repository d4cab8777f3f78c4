"""Workbooks, ARFF, Parquet and data frames."""

from __future__ import annotations

import datetime
import io
import zipfile
from decimal import Decimal
from typing import Any

import numpy as np
import openpyxl
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from peer.data.dataset.dialect import Dialect
from peer.data.sources.tabular import is_frame
from peer.errors import UserError
from peer.tables.files import options
from peer.tables.files.reading import from_frame
from tests.peer.tables.files.helpers import EXPECTED, GOOD, cells, read, refused


def workbook(far: str = "", **sheets: list[list[Any]]) -> bytes:
    book, file = openpyxl.Workbook(), io.BytesIO()
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
        if far:
            sheet[far] = 1
    book.save(file)
    return file.getvalue()


def ods(rows: int, columns: int) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest:manifest/>")
        archive.writestr(
            "content.xml",
            f'<table:table table:name="s"><table:table-row table:number-rows-repeated="{rows}">'
            f'<table:table-cell table:number-columns-repeated="{columns}" '
            'office:value-type="float" office:value="2.5"/></table:table-row></table:table>',
        )
    return file.getvalue()


def parquet(columns: Any) -> bytes:
    file = io.BytesIO()
    pq.write_table(pa.table(columns), file, row_group_size=2)
    return file.getvalue()


def test_the_table_of_a_workbook_is_found() -> None:
    day = datetime.datetime(1970, 1, 2, 12)
    rows = [["Pumps"], [], ["a", "b", "day", "at", "ok", "y"],
            [1.234, "1,5", day, day.time(), True, 3.0],
            [None, "1.234", day.date(), None, False, 2.5]]  # fmt: skip
    content = workbook(About=[["key", "value"], ["p", 1]], Data=[[], *([None, *r] for r in rows)])
    table = read(content, text=["y"])
    assert cells(table) == {
        "a": [1.234, None],
        "b": [1.5, 1234],
        "day": [1.5, 1],
        "at": [12, None],
        "ok": ["True", "False"],
        "y": ["3", "2.5"],
    }
    assert (table.unit, table.places.tolist(), table.dialect.sheet) == ("row", [5, 6], "Data")
    assert "not About; #sheet=NAME" in table.notes[0]
    assert read(content, expect=["Value"]).dialect.sheet == "About"
    for sheet in ("about", "2"):
        assert read(content, Dialect(sheet=sheet)).header == ("key", "value")
    assert "no sheet '9' | its sheets are Sheet, About, Data" in refused(
        content, Dialect(sheet="9")
    )
    assert cells(read(ods(2, 2))) == {"1": [2.5, 2.5], "2": [2.5, 2.5]}


def test_workbooks_that_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "is empty" in refused(workbook())
    assert "spans more than" in refused(workbook("XFD1048576", Data=[["a"]]))
    assert "spans more than" in refused(ods(10**6, 10**4))
    monkeypatch.setattr(options, "MAX_WORKBOOK_BYTES", 1000)
    assert "more than 0 MiB" in refused(workbook(Data=[["a"]]))


def test_arff() -> None:
    head = (
        "% about\n@RELATION r\n@attribute 'a b' numeric\n@attribute \"user\" \n"
        "@attribute code{7, 8}\n@attribute class\n\n@data\n"
    )
    table = read(head + "1.234,3,8,up\n% more\n?, 4, '8', 'it\\'s, so'\n{1 5, 3 'a, b'}\n")
    assert cells(table) == {
        "a b": [1.234, None, 0],
        "user": [3, 4, 5],
        "code": ["8", "8", "7"],
        "class": ["up", "it's, so", "a, b"],
    }
    assert table.places.tolist() == [9, 11, 12]
    for row, message in (("1,2", "2 cells"), ("1,2,7,'up", "a quote"), ("{9 1}", "cannot read")):
        assert f"line 9: {message}" in refused(head + row)
    assert "no @data" in refused("@relation r\n")


@pytest.mark.parametrize(
    ("column", "values", "texts"),
    [
        ([True, None], ["True", ""], ["True", ""]),
        (pa.array([2**63 + 1, None], pa.uint64()), [2.0**63, None], [str(2**63 + 1), ""]),
        (np.array([0.5, 3], np.float16), [0.5, 3], ["0.5", "3"]),
        ([Decimal("1.250"), Decimal(3)], [1.25, 3], ["1.250", "3"]),
        ([float("nan"), float("inf")], [None, None], ["", "inf"]),
        (["1e3", " 2 ", None], [1000, 2, None], ["1e3", "2", ""]),
        (pa.array(["p", None, "q"]).dictionary_encode(), ["p", "", "q"], ["p", "", "q"]),
        (pa.array([1, None], pa.date32()), [1, None], ["1970-01-02", ""]),
        (pa.array([43200], pa.timestamp("s", "UTC")), [0.5], ["1970-01-01 12:00:00"]),
        (pa.nulls(1), [None], [""]),
    ],
)
def test_parquet_types(column: Any, values: list[Any], texts: list[str]) -> None:
    assert cells(read(parquet({"a": column, "y": column}), text=["y"])) == {"a": values, "y": texts}


@pytest.mark.parametrize("column", [[[1]], [{"b": 1}], [b"1"]])
def test_nested_and_binary_columns_must_be_skipped(column: list[Any]) -> None:
    content = parquet({"a": column, "b": [1]})
    assert "#omit=a" in refused(content)
    assert cells(read(content, skip=["a"])) == {"b": [1]}


def test_parquet_index_damage_and_size(monkeypatch: pytest.MonkeyPatch) -> None:
    content = pd.DataFrame(EXPECTED, index=[5, 9, 7]).rename_axis("number").to_parquet()
    assert read(content).index == {"number"}
    for damaged in (b"", b"PAR1", content[:-9], GOOD):
        assert "as Parquet: " in refused(damaged, name="t.parquet")
    assert "has 2 columns 'a'" in refused(parquet(pa.table([["p"], ["q"]], ["a", "a"])))
    monkeypatch.setattr(options, "MAX_BYTES", 50_000)
    assert "more than 0 MiB" in refused(parquet({"a": ["p" * 100_000]}))


@pytest.mark.parametrize("text", [(), ("count", "day", "kind")])
def test_a_frame_is_what_its_csv_is(text: tuple[str, ...]) -> None:
    frame = pd.DataFrame(
        {
            " a": [1.5, np.nan, 3],
            "count": pd.array([1, None, 3], "Int64"),
            "ok": pd.array([True, None, False], "boolean"),
            "kind": pd.Categorical([2, None, 1], [1, 2, 3]),
            "name": ["p ", None, "q"],
            "day": pd.to_datetime(["2024-01-31", None, "2024-02-01"]),
            "zoned": pd.to_datetime(["2024-01-31 08:00+02:00"] * 3),
            "mixed": [1, "2.5", "?"],
        },
        index=[9, 4, 4],
    )
    expected = cells(read(frame.to_csv(index=False), text=text))
    assert cells(from_frame(frame, "f", text=text)) == expected
    assert cells(from_frame(dict(frame.items()), "f", text=text)) == expected
    arrow = pa.Table.from_pandas(frame.astype({"mixed": str}), preserve_index=False)
    assert cells(from_frame(arrow, "f", text=text)) == expected
    rest = {name: column[1:] for name, column in expected.items()}
    assert cells(from_frame(arrow.slice(1), "f", text=text)) == rest


def test_polars() -> None:
    pl = pytest.importorskip("polars")
    frame = pl.DataFrame({"a": [1, None], "y": pl.Series(["p", None], dtype=pl.Categorical)})
    assert cells(from_frame(frame, "f")) == {"a": [1, None], "y": ["p", ""]}


def test_what_is_no_frame() -> None:
    others = [np.zeros((2, 2)), {}, {"a": "p"}, {"x": np.zeros((2, 2))}, pd.Series([1]), [1]]
    assert not any(map(is_frame, others))
    with pytest.raises(UserError, match="different lengths"):
        from_frame({"a": [1], "b": [1, 2]}, "f")


@pytest.mark.parametrize("corner", [0, 2])
def test_a_cell_that_is_merged_downwards_counts_in_each_row(corner: int) -> None:
    columns = {
        "site": [*"aaabbc"], "year": [1, 1, 2, 2, 2, 2], "day": [1, 2, 1, 1, 2, 1],
        "x": [1.5, None, 3, 4, 5, 6], "y": [0, 1, 0, 1, 1, 0],
    }  # fmt: skip
    file = io.BytesIO()
    frame = pd.DataFrame(columns).set_index(["site", "year", "day"])
    frame.to_excel(file, startrow=corner, startcol=corner)
    assert cells(read(file.getvalue())) == columns


@pytest.mark.filterwarnings("error::DeprecationWarning")
@pytest.mark.parametrize("sheet", [None, "s"])
def test_workbooks_rely_on_no_default_that_calamine_will_change(sheet):
    for content in (ods(2, 2), workbook(s=[[2.5, 2.5]] * 2)):
        assert cells(read(content, Dialect(sheet=sheet))) == {"1": [2.5, 2.5], "2": [2.5, 2.5]}
