"""Rows that sum up other rows are no samples; samples that are called so stay."""

import pytest

from tests.peer.tables.files.helpers import cells, read

EAST = "site,a,b\neast,1,10.5\neast,2,20\neast,3,30\n"
WEST = "west,4,1\nwest,5,2\nwest,9,2.5\n"


@pytest.mark.parametrize(
    ("between", "below"),
    [
        ("Subtotal,6,60.5\n", "Subtotal,18,5.5\n"),
        ("east Total,6,60.5\n", "west Total,18,5.5\nGrand Total,24,66\n"),
        ("east Ergebnis,,60.5\n\n", "west Ergebnis,,5.5\nGesamtergebnis,,66\n"),
        ("east,Total,60.5\n", "west,Total,5.5\n"),
        ("", "Average,4,11\n"),
        ("", "Mean,4,11\nSD,2.8,11.8\nMin,1,1\nMax.,9,30\nMedian,3.5,6.5\nCount,6,6\n"),
        ("", "Total,24,66\nMean,4,11\n"),
    ],
)
def test_subtotals_and_means_are_left_out(between, below):
    table = read(EAST + between + WEST + below)
    assert cells(table) == cells(read(EAST + WEST))
    assert table.columns[0].levels == ("east", "west")
    assert any(f"line {5 if between else 8}: left out" in note for note in table.notes)


@pytest.mark.parametrize("name", ["total loss", "Average"])
def test_a_category_of_such_a_name_stays(name):
    table = read(f"{EAST}{name},6,3\n{WEST}{name},4,11\n")
    assert (len(table), table.notes) == (8, ())


def test_sums_in_some_columns_only_are_told():
    table = read(f"{EAST}east total,2,60.5\n{WEST}west total,6,5.5\n")
    assert len(table) == 8
    assert "line 5: may be a subtotal ('east total'), and 1 more" in table.notes[0]


def test_a_last_row_of_sums_needs_no_name():
    rows = EAST + 3 * WEST
    assert cells(read(rows + ",60,77\n")) == cells(read(rows))
    assert len(read(rows + ",60,5\n")) == 13
    assert len(read("a,b\n" + "0,0\n" * 20 + "1,1\n1,1\n")) == 22
