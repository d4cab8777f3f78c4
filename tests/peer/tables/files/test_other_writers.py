"""Files as Spark, Weka, openpyxl, LibreOffice and pandas write them."""

import io
import re
import subprocess
import sys
import zipfile
from datetime import date, datetime, time, timedelta
from pathlib import Path

import numpy as np
import openpyxl
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from typer.testing import CliRunner

from panmesh import Plan
from peer.cli.main import app
from peer.data.dataset.dialect import Dialect
from peer.errors import UserError
from peer.tables.files.formats import delimited
from peer.tables.files.reading import from_frame, read_table
from tests.peer.tables.files.helpers import cells, read, refused
from tests.support.trained import trained


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def days(*parts):
    return (datetime(*parts) - datetime(1970, 1, 1)) / timedelta(1)


def xlsx(rows, form=None):
    book, file = openpyxl.Workbook(), io.BytesIO()
    for row in rows:
        book.active.append(row)
    for cell in book.active["A"][1:] if form else ():
        cell.number_format = form
    book.save(file)
    return file.getvalue()


def ods(first_cells):
    def text(words):
        return f'<table:table-cell office:value-type="string" office:string-value="{words}"/>'

    rows = [
        text("a") + text("y"),
        *(f"<table:table-cell {own}/>{text('up')}" for own in first_cells),
    ]
    body = "".join(f"<table:table-row>{row}</table:table-row>" for row in rows)
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest:manifest/>")
        archive.writestr("content.xml", f'<table:table table:name="s">{body}</table:table>')
    return file.getvalue()


def with_values(content, value):
    with zipfile.ZipFile(io.BytesIO(content)) as given:
        parts = {name: given.read(name) for name in given.namelist()}
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        for name, part in parts.items():
            archive.writestr(name, re.sub(rb"<v ?/>|<v></v>", b"<v>%b</v>" % value, part))
    return file.getvalue()


@pytest.mark.parametrize("path", ["t.parquet", "set"])
def test_sparks_timestamps_keep_their_year(path):
    ends = [datetime(9999, 12, 31), datetime(1, 1, 1), datetime(2024, 3, 4)]
    Path("set").mkdir()
    for file in ("t.parquet", "set/part-0.parquet"):
        pq.write_table(pa.table({"end": ends}), file, use_deprecated_int96_timestamps=True)
    assert cells(read_table(Path(path))) == {"end": [days(9999, 12, 31), days(1, 1, 1), 19786]}


SALES = pd.DataFrame({"x": np.arange(60.0), "y": ["up", "down"] * 30, "zip": "01234"})
SALES["region"] = ["n e/w"] * 30 + ["s"] * 30


def test_a_partitioned_folder_is_one_table_with_all_columns(caplog):
    SALES.to_parquet("sales", partition_cols=["region", "zip"])
    Path("sales/_temporary").mkdir()
    for name in ("_SUCCESS", "_temporary/part.parquet", ".part.parquet.crc"):
        Path("sales", name).touch()
    table = read_table(Path("sales"), text=["zip"])
    assert cells(table) == SALES.to_dict("list")
    assert not caplog.text
    read_table(next(Path("sales").glob("r*/z*/*.parquet")))
    assert "sales: region, zip is only in its folders' names" in caplog.text
    plan = Plan.model_validate({"n": 2, "rounds": 1, "data": "own", "model": "mlp"})
    trained(plan, "sales#label=y")[0].export(Path("m.safetensors"), "safetensors")
    done = CliRunner().invoke(app, ["predict", "--state", "m.safetensors", "sales"])
    assert len(done.stdout.split()) == 60, done.output
    Path("sales/_delta_log").mkdir()
    with pytest.raises(UserError, match="hold deleted rows"):
        read_table(Path("sales"))


def test_the_files_of_a_folder_may_have_other_columns_and_types():
    Path("set").mkdir()
    pq.write_table(pa.table({"a": [1], "t": pa.nulls(1)}), "set/0.parquet")
    pq.write_table(pa.table({"a": [2.5], "t": ["x"], "b": [3]}), "set/1.parquet")
    assert cells(read_table(Path("set"))) == {"a": [1, 2.5], "t": ["", "x"], "b": [None, 3]}
    Path("set/2.csv").write_text("a\n1\n")
    with pytest.raises(UserError, match="Is a directory"):
        read_table(Path("set"))


def test_formulas_that_were_never_computed_are_warned_of(caplog):
    content = xlsx([["a", "b", "y"], *([i, f"=A{i + 2}*2", "up"] for i in range(3))])
    assert cells(read(with_values(content, b"4")))["b"] == [4, 4, 4]
    assert not caplog.text
    for given, words in (
        (content, "count as missing"),
        (with_values(content, b"0"), "count as 0"),  # as XlsxWriter stores them
        (ods(['table:formula="of:=1+1"'] * 2), "count as missing"),
    ):
        caplog.clear()
        read(given)
        assert f"formulas that were never computed, and {words}" in caplog.text


def test_a_prediction_warns_of_a_needed_column_without_values(caplog):
    SALES.to_csv("a.csv", index=False)
    plan = Plan.model_validate({"n": 2, "rounds": 1, "data": "own", "model": "mlp"})
    model, _ = trained(plan, "a.csv#label=y&keep=x&omit=zip|region")
    masked = np.ma.array([[-999]] * 3, mask=True)
    missing = model.scores(SALES[:3].assign(x=np.nan))
    assert all(np.array_equal(model.scores(own), missing) for own in (masked, [*masked]))
    assert "row 1 has no value" in caplog.text
    assert "no row has a value of x, which the model takes" in caplog.text


def test_long_and_negative_durations_are_hours():
    hours = [8.5, 36.25, 24, 700]
    content = xlsx([["a", "y"], *([own / 24, "up"] for own in hours)], "h:mm")
    assert cells(read(content))["a"] == hours
    iso = ["PT08H30M00S", "PT36H15M00S", "-PT01H30M00S", "PT1200H00M00S"]
    content = ods([f'office:value-type="time" office:time-value="{own}"' for own in iso])
    assert cells(read(content))["a"] == [8.5, 36.25, -1.5, 1200]
    born = [datetime(1900, 1, 2, 12), date(1980, 1, 1)]
    assert cells(read(xlsx([["a"], *zip(born)])))["a"] == [days(1900, 1, 2, 12), days(1980, 1, 1)]
    shifts = xlsx([["a", "y"], [time(6), 1], [time(14), 2]])
    assert cells(read(shifts, text=["a"]))["a"] == ["06:00:00", "14:00:00"]


def test_durations_as_pandas_and_fastparquet_write_them_are_hours():
    hours = [8.5, 85.5, -1.5]
    frame = pd.DataFrame({"a": pd.to_timedelta(hours, "h"), "y": "up"})
    lines = frame.to_json(orient="records", lines=True, date_format="iso")
    assert cells(read(frame.to_csv(index=False)))["a"] == cells(read(lines))["a"] == hours
    times = pa.array([int(own * 3600e6) for own in hours] + [None]).cast(pa.time64("us"))
    pq.write_table(pa.table({"a": times}), "t.parquet")
    assert cells(read_table(Path("t.parquet")))["a"] == [*hours, None]


@pytest.mark.parametrize(("value", "form"), [(-1e20, "yyyy-mm-dd"), (1e12, "[h]:mm")])
def test_a_cell_that_calamine_cannot_convert_is_one_line(value, form):
    rows = [["a", "y"], *[[1, "up"]] * 600, [value, "up"]]
    assert "as a workbook" in refused(xlsx(rows, form))


def test_a_type_that_pyarrow_lacks_is_one_line():
    with pytest.raises(UserError, match="cannot read the frame"):
        from_frame(pl.DataFrame({"a": pl.Series([1, 2], dtype=pl.Int128)}), "the frame")


@pytest.mark.parametrize(
    "texts", [['"It was', "plain", 'a screen of 15"', "b", "c"], ['"Free" entry', "a", "b", "c"]]
)
def test_a_quote_is_an_ordinary_character_of_tab_separated_text(texts, monkeypatch):
    monkeypatch.setattr(delimited, "TAIL", 0)  # so that pyarrow reads them, too
    content = "n\ttext\ty\n" + "".join(f"{i}\t{own}\tup\n" for i, own in enumerate(texts))
    table = read(content)
    assert (cells(table)["text"], table.dialect.quotes) == (texts, "no")
    quoted = pd.DataFrame({"text": texts, "y": "up"}).to_csv(sep="\t", index=False)
    assert cells(read(quoted, fallback=table.dialect))["text"] == texts
    commas = content.replace("\t", ",")
    assert cells(read(commas, Dialect(quotes="no")))["text"] == texts


def test_excels_quotes_hold_in_tab_separated_text_and_joined_rows_are_warned_of(caplog):
    table = read('n\ttext\ty\n1\t"say ""a"""\tup\n2\t"two\nlines"\tup\n3\t"a\tb"\tup\n')
    assert cells(table)["text"] == ['say "a"', "two\nlines", "a b"]
    assert not caplog.text
    assert len(read('n,text,y\n1,"It was,up\n2,of 15",up\n3,a,up\n')) == 2
    assert "line 2: a quoted cell joins 2 lines that look like rows" in caplog.text


def arff(attribute, rows):
    return f"@relation r\n@attribute a {attribute}\n@attribute y {{a b}}\n@data\n{rows}\n"


@pytest.mark.parametrize(
    ("form", "cell", "hour"),
    [
        ("MM.dd.yyyy", "03.04.2024", 0),
        ("yy-MM-dd", "24-03-04", 0),
        ('"dd/MM/yyyy"', "04/03/2024", 0),
        ("yyyyMMdd", "20240304", 0),
        ("\"d MMM yyyy 'at' h:mm a Z\"", '"4 Mar 2024 at 1:00 PM +0100"', 12),
        ("", "2024-03-04T06:00:00", 6),
    ],
)
def test_a_date_of_arff_has_its_declared_format(form, cell, hour):
    table = read(arff(f"date {form}", f"{cell},a\n?,b"))
    assert (table.columns[0].kind, cells(table)["a"]) == ("date", [days(2024, 3, 4, hour), None])


def test_arff_is_parted_as_weka_does_it(caplog):
    rows = "1,a%c\n2,b % d\n{0 3, 1 b} % c\n4\t'a'\n5\t\"b\"\n6,a,{2}\n{0 7}, {0.5}\n8 , b"
    assert cells(read(arff("numeric", rows))) == {"a": [*range(1, 9)], "y": [*"abbabaab"]}
    assert "the weights of its rows are not used" in caplog.text
    lenient = read(arff("string", "New York,a % c\nO'Brien,b\n,b"))
    assert cells(lenient) == {"a": ["New York", "O'Brien", ""], "y": [*"abb"]}


def test_a_stored_model_keeps_the_numbers_that_it_took_for_dates():
    assert cells(read(arff("date yyyyMMdd", "20240304,a"), numbers=["a"]))["a"] == [20240304]
    pd.DataFrame({"a": pd.period_range("2024-01", periods=1, freq="M")}).to_parquet("t.parquet")
    assert cells(read_table(Path("t.parquet"), numbers=["a"])) == {"a": [648]}


def test_masked_values_are_missing():
    given = {
        "whole": [1, -999], "real": [1.5, -999], "text": ["a", "b"],
        "day": np.array(["1970-01-02", "2000-01-01"], "M8[D]"),
    }  # fmt: skip
    frame = {name: np.ma.array(own, mask=[False, True]) for name, own in given.items()}
    wanted = {"whole": [1, None], "real": [1.5, None], "text": ["a", ""], "day": [1, None]}
    assert cells(from_frame(frame, "f")) == wanted


def test_periods_are_the_same_in_a_frame_and_in_its_file():
    start = pd.Series(pd.to_datetime(["2024-01-31 05:00", None, "1969-07-20 20:00"]))
    frame = pd.DataFrame({unit: start.dt.to_period(unit) for unit in ("Y", "Q", "M", "D", "h")})
    frame.to_parquet("t.parquet")
    wanted = cells(from_frame(frame, "f"))
    assert wanted["M"][0] == days(2024, 1, 1)
    assert cells(read_table(Path("t.parquet"))) == wanted
    # A process without pandas knows the type only from the file's notes.
    code = "from peer.tables.files.reading import *; import pathlib; "
    code += "print(read_table(pathlib.Path('t.parquet')).find('M').values[0])"
    assert float(subprocess.check_output([sys.executable, "-c", code])) == days(2024, 1, 1)
