"""Value labels, transport files of several tables, and encodings in SPSS, Stata and SAS."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyreadstat
import pytest

from peer.data.dataset.dialect import Dialect
from peer.tables.encoding.summarising import summarise
from peer.tables.files.reading import read_table
from peer.tables.sources.mending import of_site
from peer.tables.sources.tables import joined
from tests.peer.tables.files.helpers import cells, read, refused

YES_NO = {1: "Yes", 2: "No"}


def sav(path: Path, codes: list[int], labels: dict[int, str], **declared: Any) -> Path:
    frame = pd.DataFrame({"x": codes, "site": ["north", "south"] * (len(codes) // 2)})
    pyreadstat.write_sav(frame, path, variable_value_labels={"x": labels}, **declared)
    return path


def test_a_table_has_the_cell_of_each_code(tmp_path: Path) -> None:
    labels = YES_NO | {3: "Quit", 9: "No answer"}
    path = sav(tmp_path / "t.sav", [1, 2, 9, 1], labels, missing_ranges={"x": [9]})
    table = read_table(path)
    assert table.value_labels == {"x": {"1": "Yes", "2": "No", "3": "Quit", "9": ""}}
    assert table.take(np.arange(1)).value_labels == table.value_labels
    mended = read_table(path, Dialect(rename="x:smoker", recode="smoker:1:now|smoker:quit:No"))
    assert mended.value_labels == {"smoker": {"1": "now", "2": "No", "3": "No", "9": ""}}
    as_numbers = read_table(path, Dialect(recode="x:Yes:1|x:No:0|x:Quit:0.5"))
    assert as_numbers.value_labels == {"x": {"1": "1", "2": "0", "3": "0.5", "9": ""}}
    assert not read_table(path, numbers=["x"]).value_labels
    assert not read_table(path, skip=["x"]).value_labels


def test_value_labels_follow_sites_and_joined_files(tmp_path: Path) -> None:
    path = sav(tmp_path / "a.sav", [1, 2, 2, 1], YES_NO)
    table = read_table(path, Dialect(recode="x:Yes:often@South"), sites=["site"])
    for whole in (table, joined([table, table])):
        assert of_site(whole, "north").value_labels == {"x": {"1": "Yes", "2": "No"}}
        assert of_site(whole, "south").value_labels == {"x": {"1": "often", "2": "No"}}
    other = read_table(sav(tmp_path / "b.sav", [1, 2], {0: "No", 1: "Yes", 2: "Quit"}))
    assert joined([table, other]).value_labels == {"x": {"0": "No", "1": "Yes"}}


@pytest.mark.parametrize("suffix", ["sav", "dta"])
@pytest.mark.parametrize("zeros", [10, 96, 100])
@pytest.mark.parametrize("label", ["None", "No stay", "-"])
def test_a_count_with_a_name_for_zero_stays_a_count(
    label: str, zeros: int, suffix: str, tmp_path: Path
) -> None:
    days = [0] * zeros + [1 + row % 4 for row in range(100 - zeros)]
    write = getattr(pyreadstat, f"write_{suffix}")
    labels = {"x": {0: label, 99: "Refused"}}
    write(pd.DataFrame({"x": days}), path := tmp_path / "t", variable_value_labels=labels)
    for dialect in (Dialect(), Dialect(missing="x:Refused")):
        assert cells(read_table(path, dialect)) == {"x": days}


@pytest.mark.parametrize(
    ("level", "labels", "expected"),
    [
        ("scale", {0: "None", 1: "One", 2: "Two", 3: "Three"}, [0, 1, 2, 3]),
        ("ordinal", {0: "None", 3: "Worst"}, [0, 1, 2, 3]),
        ("nominal", {0: "Bus", 3: "Car"}, ["Bus", "1", "2", "Car"]),
        ("nominal", {0: "None"}, [0, 1, 2, 3]),
        ("unknown", {0: "Bus", 1: "Car", 2: "Tram"}, ["Bus", "Car", "Tram", "3"]),
        ("unknown", {0: "None", 1: "25%", 2: "50%", 3: "100%"}, ["None", "25%", "50%", "100%"]),
        ("unknown", {0: "None", 1: "10", 2: "20", 3: "50"}, [0, 1, 2, 3]),
    ],
)
def test_no_valid_code_becomes_missing(
    level: str, labels: dict[int, str], expected: list[object], tmp_path: Path
) -> None:
    path = sav(tmp_path / "t.sav", [0, 1, 2, 3] * 20, labels, variable_measure={"x": level})
    table = read_table(path)
    assert (cells(table)["x"][:4], table.notes) == (expected, ())
    assert not summarise(table.columns, np.arange(80), identifiers=(), keep=())[0][0].missing


def test_two_named_values_are_no_scale(tmp_path: Path) -> None:
    path = sav(tmp_path / "t.sav", [1, 2], YES_NO, variable_measure={"x": "scale"})
    assert cells(read_table(path))["x"] == ["Yes", "No"]


def test_a_label_that_spells_a_gap_gets_a_remedy(tmp_path: Path) -> None:
    path = sav(tmp_path / "t.sav", [1, 2, 3, 3], {1: "EU", 2: "AS", 3: "NA"})
    (note,) = read_table(path).notes
    assert "'NA' (2 cells), which counts as missing" in note
    assert "#recode=x:3:NAME" in note
    mended = read_table(path, Dialect(recode="x:3:America"))
    assert (cells(mended)["x"], mended.notes) == (["EU", "AS", "America", "America"], ())


def transport(folder: Path, name: str, version: int = 5, **columns: list[Any]) -> bytes:
    path = folder / "member.xpt"
    pyreadstat.write_xport(
        pd.DataFrame(columns), path, table_name=name, file_format_version=version
    )
    return path.read_bytes()


@pytest.mark.parametrize("version", [5, 8])
@pytest.mark.parametrize("start", [0, 240], ids=["whole files", "one library"])
def test_sheet_chooses_a_table_of_a_transport_file(
    start: int, version: int, tmp_path: Path
) -> None:
    content = transport(tmp_path, "PATIENTS", version, A=[1, 2, 3])
    content += transport(tmp_path, "LAB", version, B=[4, 5], C=[6, 7])[start:]
    assert "holds 2 tables | choose by #sheet=NAME among" in refused(content)
    assert all(name in refused(content, Dialect(sheet="3")) for name in ("PATIENTS", "LAB"))
    assert cells(read(content, Dialect(sheet="patients"))) == {"A": [1, 2, 3]}
    assert cells(read(content, Dialect(sheet="2"))) == {"B": [4, 5], "C": [6, 7]}


@pytest.mark.parametrize(
    ("encoding", "unit"),
    [
        (None, "µg/l"),
        ("latin-1", "µg/l"),
        ("latin_1", "µg/l"),
        ("mac_roman", "µg/l"),
        ("iso8859_2", "łg/l"),
        ("euc_jp", "日/l"),
        ("shift_jis", "日/l"),
        ("utf_8", "µ/l"),
    ],
)
def test_a_transport_file_may_have_any_encoding(
    encoding: str | None, unit: str, tmp_path: Path
) -> None:
    content = transport(tmp_path, "LAB", UNIT=["XXXX", "mg"])
    table = read(
        content.replace(b"XXXX", unit.encode(encoding or "cp1252")), Dialect(encoding=encoding)
    )
    assert cells(table) == {"UNIT": [unit, "mg"]}
    assert ["read as Windows-1252" in note for note in table.notes] == [True] * (encoding is None)


def test_a_wrong_encoding_is_named(tmp_path: Path) -> None:
    content = transport(tmp_path, "LAB", UNIT=["XXXX", "mg"]).replace(b"XXXX", b"\xb5g/l")
    assert "#encoding=" in refused(content, Dialect(encoding="utf-8"))
