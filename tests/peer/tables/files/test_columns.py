"""What cells become, and what is ambiguous."""

from __future__ import annotations

import pytest

from peer.data.dataset.dialect import Dialect
from tests.peer.tables.files.helpers import cells, read, refused

JANUARY_31 = 19753


def column(*values: str) -> str:
    return "a;y\n" + "".join(f"{value};0\n" for value in values)


@pytest.mark.parametrize(
    ("cell", "value"),
    [
        ("1,5", 1.5), ("0,052", 0.052), ("1,234.5", 1234.5), ("1.234,5", 1234.5), ("1.234", 1.234),
        ("1\u202f234", 1234), ("1'234.5", 1234.5), ("1,234,567", 1234567), ("1,234E+02", 123.4),
        ("-$1.50", -1.5), ("5,5 €", 5.5), ("5 %", 5), ("\u22125", -5), ("(5)", -5), ("5-", -5),
        ("\uff11\uff12", 12), ("12:30", 12.5), ("12:30 AM", 0.5), ("3.4028235e38", 3.4028235e38),
    ],
)  # fmt: skip
def test_numbers(cell: str, value: float) -> None:
    assert cells(read(column(cell)))["a"] == [value]


@pytest.mark.parametrize("cell", ["1_000", "0x1F", "1.2.3", "3kg", "True", "yes", "1,2,3", "1-5"])
def test_text(cell: str) -> None:
    assert cells(read(column(cell, cell)))["a"] == [cell, cell]


@pytest.mark.parametrize(
    ("cell", "hours"),
    [
        ("2024-01-31", 0), ("2024/1/31", 0), ("31.01.2024", 0), ("1/31/24", 0), ("31-Jan-24", 0),
        ("Wed, January 31st, 2024", 0), ("31JAN2024", 0), ("2024-01-31T12:00:00.000Z", 12),
        ("2024-01-31 08:00+02:00", 6), ("1/31/2024 6:00 PM", 18), ("01.02.2024", 24),
    ],
)  # fmt: skip
def test_dates(cell: str, hours: int) -> None:
    table = read(column(cell))
    assert (table.columns[0].kind, cells(table)["a"]) == ("date", [JANUARY_31 + hours / 24])


@pytest.mark.parametrize("cell", ["", '""', "NaN", "n.a.", "?", "\u2014", "\\N", "#DIV/0!", "."])
def test_missing_cells(cell: str) -> None:
    table = read(column("1,5", cell))
    assert (cells(table)["a"], table.notes) == ([1.5, None], ())
    assert cells(read(column(cell)))["a"] == [None]
    assert cells(read(column("1", cell), text=["A"]))["a"] == ["1", cell.strip('"')]


@pytest.mark.parametrize("cell", ["inf", "-Infinity", "1e39", "-1e400", "9" * 40, "tall", "True"])
def test_a_stray_cell_is_missing_with_a_note(cell: str) -> None:
    table = read(column("1", cell, "2"))
    assert cells(table)["a"] == [1, None, 2]
    assert "t.csv, line 3: " in table.notes[0]


def test_a_frequent_word_among_few_numbers_is_a_category() -> None:
    assert read(column(*["2", "3", "4", "5more"] * 9)).columns[0].kind == "text"


@pytest.mark.parametrize(
    ("cell", "option", "word", "other", "proof", "value"),
    [
        ("1,234", "decimal", "comma", "point", "0,5", 1.234),
        ("1,234", "decimal", "point", "comma", "0.5", 1234),
        ("01/02/2024", "dates", "dmy", "mdy", "13/01/2024", JANUARY_31 + 1),
        ("02/01/2024", "dates", "mdy", "dmy", "01/13/2024", JANUARY_31 + 1),
    ],
)
def test_an_ambiguous_cell_needs_an_option_or_a_proof(
    *, cell: str, option: str, word: str, other: str, proof: str, value: float
) -> None:
    said = refused(column("", cell))
    assert f"line 3: '{cell}' in column 'a'" in said
    assert f"#{option}={word}" in said
    right, wrong = Dialect(**{option: word}), Dialect(**{option: other})
    beside = read(f"a;b\n{cell};{proof}\n", fallback=wrong)
    assert getattr(beside.dialect, option) == word
    below = read(column(cell, proof), fallback=wrong)
    for table in (beside, below, read(column(cell), right), read(column(cell), fallback=right)):
        assert cells(table)["a"][0] == value
    skipped = read(column(cell), skip=["a", "absent"])
    assert (skipped.header, cells(skipped)) == (("a", "y"), {"y": [0]})


def test_the_decimal_mark_of_another_separator_is_no_fallback() -> None:
    german = Dialect("semicolon", "comma")
    assert cells(read("a;b\n1.234;2\n", fallback=german))["a"] == [1234]
    assert cells(read("a,b\n1.234,2\n", fallback=german))["a"] == [1.234]
    assert "#decimal=comma" in read("a;b\n1.234;2\n").notes[0]


def test_orders_of_dates() -> None:
    assert "line 3: '01/13/2024'" in refused(column("13/01/2024", "01/13/2024"))
    assert cells(read(column("24/01/31"), Dialect(dates="ymd")))["a"] == [JANUARY_31]


def test_numbers_that_are_asked_for_as_text() -> None:
    assert cells(read(column("3,0", "07", "1.200,5"), text=["a"]))["a"] == ["3.0", "07", "1200.5"]
    assert cells(read(column("5%", "10%"), text=["a"]))["a"] == ["5%", "10%"]
    prices = column(*(f"${i},000.50" for i in range(1, 9)))
    assert cells(read(prices, text=["a"]))["a"][:2] == ["1000.5", "2000.5"]
    assert cells(read('a,y\n0.5,"1,2"\n', text=["y"]))["y"] == ["1,2"]
