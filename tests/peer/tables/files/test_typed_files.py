"""SPSS, Stata, SAS, Feather and JSON lines give the table of a clean CSV; others are named."""

from __future__ import annotations

import datetime
import gzip
import io
import pickle
import sqlite3
import sys
import tarfile
import warnings
import zipfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pyreadstat
import pytest
from pyarrow import feather, ipc

from peer.data.dataset.dialect import Dialect
from peer.data.loading.loading import read_data
from peer.plan import Plan
from peer.tables.export.reading import read_cells
from peer.tables.files import options
from peer.tables.files.formats import arrow, statistical
from peer.tables.files.reading import read_table
from tests.peer.tables.files.helpers import cells, read, refused
from tests.support.tables import card_of

CLEAN = pd.DataFrame(
    {
        "TEMP": [37.4, np.nan, 39.0, 36.5],
        "WARD": ["east", "west", "", "east"],
        "SEEN": [datetime.date(2024, 1, 31), datetime.date(1955, 3, 4)] * 2,
        "MOMENT": pd.to_datetime(["2024-01-31 14:30:00"] * 4),
        "Y": [0.0, 1.0, 1.0, 0.0],
    }
)


def _stream(frame: pd.DataFrame, path: Path) -> None:
    table = pa.table(frame)
    with ipc.new_stream(path, table.schema) as writer:
        writer.write_table(table)


def _feather_1(frame: pd.DataFrame, path: Path) -> None:
    with warnings.catch_warnings(action="ignore"):
        feather.write_feather(frame, path, version=1)


WRITERS: dict[str, Callable[[pd.DataFrame, Path], object]] = {
    "sav": pyreadstat.write_sav,
    "zsav": lambda frame, path: pyreadstat.write_sav(frame, path, compress=True),
    "por": pyreadstat.write_por,
    "dta": pyreadstat.write_dta,
    "old.dta": lambda frame, path: pyreadstat.write_dta(frame, path, version=10),
    "xpt": pyreadstat.write_xport,
    "feather": lambda frame, path: frame.to_feather(path),
    "old.feather": _feather_1,
    "arrows": _stream,
    "jsonl": lambda frame, path: frame.astype({"SEEN": str, "MOMENT": str}).to_json(
        path, orient="records", lines=True
    ),
}


@pytest.mark.parametrize("suffix", WRITERS)
def test_a_format_gives_the_table_of_a_clean_csv(suffix: str, tmp_path: Path) -> None:
    WRITERS[suffix](CLEAN, path := tmp_path / f"t.{suffix}")
    expected, content = cells(read(CLEAN.to_csv(index=False))), path.read_bytes()
    for table in (read_table(path), read(gzip.compress(content))):
        assert cells(table) == {name: pytest.approx(own) for name, own in expected.items()}
        assert not table.notes
    assert "t.csv" in refused(content[: len(content) // 2 + 13])


def survey(path: Path) -> Path:
    frame = pd.DataFrame(
        {
            "sex": [1, 2, 9, 1, 2] * 8,
            "pain": [1, 2, 3, 4, 5] * 8,
            "age": [30, 99, 41, -8, 55] * 8,
            "town": ["a", "b", "x", "a", "b"] * 8,
            "y": [1, 2, 1, 2, 3] * 8,
        }
    )
    labels = {
        "sex": {1: "male", 2: "féminin", 9: "no answer"},
        "pain": {1: "slight", 5: "worst"},
        "age": {99: "Refused"},
        "town": {"a": "Aarau"},
        "y": {1: "poor", 2: "fair", 3: "good"},
    }
    missing = {"sex": [9], "age": [{"lo": -9, "hi": -1}], "town": ["x"]}
    pyreadstat.write_sav(frame, path, variable_value_labels=labels, missing_ranges=missing)
    return path


def test_value_labels_name_categories_and_leave_scales(tmp_path: Path) -> None:
    table = read_table(path := survey(tmp_path / "t.sav"))
    assert {name: own[:5] for name, own in cells(table).items()} == {
        "sex": ["male", "féminin", "", "male", "féminin"],
        "pain": [1, 2, 3, 4, 5],
        "age": [30, 99, 41, None, 55],
        "town": ["Aarau", "b", "", "Aarau", "b"],
        "y": ["poor", "fair", "poor", "fair", "good"],
    }
    (note,) = table.notes
    assert "'Refused' (8 cells)" in note
    assert "#missing=age:99" in note
    mended = read_table(path, Dialect(missing="age:99", recode="sex:1:M|sex:Féminin:F"))
    assert (cells(mended)["sex"][:3], mended.notes) == (["M", "F", ""], ())


def test_a_model_decides_whether_labelled_values_are_numbers(tmp_path: Path) -> None:
    plan = Plan(n=2, data="own", table={"label": "y"}, task={"kind": "regression"})
    card = card_of(read_data(str(survey(tmp_path / "t.sav")), plan, "number").dataset())
    row = pd.DataFrame({"sex": [1], "pain": [5], "age": [30], "town": ["b"]})
    labels = {"sex": {1: "male"}, "pain": {1: "slight", 5: "worst"}}
    pyreadstat.write_sav(row, tmp_path / "new.sav", variable_value_labels=labels)
    expected = read_cells(row.assign(sex="male"), card)
    np.testing.assert_array_equal(read_cells(tmp_path / "new.sav", card), expected)


def test_stata_has_tagged_codes_and_its_own_formats(tmp_path: Path) -> None:
    frame = pd.DataFrame({"a": [1.5, "a"], "day": [3653.0, 1e30], "clock": [5.4e6, 0]})
    pyreadstat.write_dta(
        frame, path := tmp_path / "t.dta", missing_user_values={"a": ["a"]},
        variable_format={"day": "%tdDD/NN/CCYY", "clock": "%tcHH:MM"},
    )  # fmt: skip
    assert cells(read_table(path)) == {"a": [1.5, None], "day": [0, None], "clock": [1.5, 0]}


def test_sas_finds_its_catalog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    frame = pd.DataFrame({"sex": [1, 2]})
    pyreadstat.write_xport(frame, path := tmp_path / "t.xpt", variable_format={"sex": "SEXF6."})
    assert cells(read_table(path)) == {"sex": [1, 2]}
    (tmp_path / "formats.sas7bcat").write_bytes(b"no free library writes a catalog")
    about = SimpleNamespace(value_labels={"SEXF": {1.0: "M", 2.0: "F"}})
    monkeypatch.setattr(pyreadstat, "read_sas7bcat", lambda *_, **__: ({}, about))
    assert cells(read_table(path)) == {"sex": ["M", "F"]}


def test_a_missing_extra_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    content = survey(tmp_path / "t.sav").read_bytes()
    monkeypatch.setitem(sys.modules, "pyreadstat", None)
    assert "is a file of SPSS, which needs pyreadstat" in refused(content)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_json_lines_may_mix_types_and_lack_keys(encoding: str) -> None:
    text = '{"a": 1, "b": "é"}\r\n\r\n{"b": "x", "a": "NA"}\r\n{"a": 2.5}'
    assert cells(read(text.encode(encoding))) == {"a": [1, None, 2.5], "b": ["é", "x", ""]}
    assert cells(read('{"a": 1, "b": "[x]"}'.encode(encoding))) == {"a": [1], "b": ["[x]"]}


def test_bad_json_lines_are_named() -> None:
    assert "line 1: no JSON object" in refused('// made today\n{"a": 1}\n', name="t.jsonl")
    assert "line 3: no JSON object" in refused('{"a": 1}\n{"a": 2}\n{"a": \n')
    assert "line 2: no JSON object" in refused('{"a": 1}\n{"a": ' + "[" * 100_000)
    assert "#omit=b" in refused('{"a": 1, "b": {"c": 1}}\n{"a": 2}\n')


def test_limits_hold_before_the_rows_are_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    feather.write_feather(pa.table({"a": np.zeros(1 << 18)}), tmp_path / "f", compression="zstd")
    monkeypatch.setattr(options, "MAX_BYTES", 1 << 20)
    monkeypatch.setattr(ipc, "open_file", None)
    assert "more than 1 MiB unpacked" in refused((tmp_path / "f").read_bytes())
    for module in (arrow, statistical):
        monkeypatch.setattr(module, "MAX_OBJECT_CELLS", 100)
    assert "more than 100 cells" in refused(survey(tmp_path / "t.sav").read_bytes())
    assert "more than 100 cells" in refused("".join(f'{{"k{i}": 1}}\n' for i in range(20)))


def _zip(name: str) -> bytes:
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr(zipfile.ZipInfo(name), "a,y\n1,2\n")
    return content.getvalue()


def _sqlite() -> bytes:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("create table t (a)")
        return database.serialize()


OTHERS: dict[str, Any] = {
    "SQLite": _sqlite(),
    "Word": _zip("word/document.xml"),
    "npz": _zip("x.npy"),
    "zip file": _zip("t.csv"),
    "tar archive": tarfile.TarInfo("t.csv").tobuf(),
    "pickle": pickle.dumps({"a": [1]}),
    "file of R": gzip.compress(b"X\n\0\0\0\3\0\4\2\2", mtime=0),
    "Access": b"\0\1\0\0Standard ACE DB\0",
    "DuckDB": b"12345678DUCK@\0\0\0",
    "dBase": b"\3\x7c\1\x1f\2\0\0\0\x41\0\x0b\0\0\0",
    "HDF5": b"\x89HDF\r\n\x1a\n",
    "MATLAB": b"MATLAB 5.0 MAT-file, Platform",
    "NumPy": b"\x93NUMPY\1\0",
    "Avro": b"Obj\1\4",
    "ORC": b"ORC\n\6\0",
    "7z": b"7z\xbc\xaf\x27\x1c",
    "JSON, but not": b'{"a": {"0": 1}, "y": {"0": 2}}',
    "not JSON lines": b'\xef\xbb\xbf{\n  "a": 1\n}\n',
    "XML": "<rows>\n<row/></rows>".encode("utf-16"),
    "SQL script": b"-- MySQL dump 10.13\n",
}


@pytest.mark.parametrize("name", OTHERS)
def test_another_format_is_refused_by_its_name(name: str) -> None:
    assert name in refused(OTHERS[name])


@pytest.mark.parametrize("name", ["ORC", "Obj", "BM", "CDF", "ID3", "FEA1", "ARROW1", "RDX2", "X"])
def test_a_column_may_be_called_like_a_signature(name: str) -> None:
    assert cells(read(f"{name},y\n1,2\n3,4\n")) == {name: [1, 3], "y": [2, 4]}
