"""Runs each cell of `table.py`, and checks that the table is whole."""

from pathlib import Path

import pytest

from panmesh import UserError
from tests.promises.cells import PASSES, Fault, Refusal, entries_in, marks_of, run_cell
from tests.promises.columns import COLUMNS, KINDS
from tests.promises.rows import ROWS
from tests.promises.table import BEGIN_WITH_TRIPLE, NOT_OK, TABLE

DOCS = Path(__file__).parents[2] / "docs"
NAMES = entries_in(TABLE)
ENTRIES = {cell: name if name == PASSES else NOT_OK.get(name) for cell, name in NAMES.items()}
CELLS = [(row, column) for row in ROWS for column in COLUMNS]


def is_in_ci(row, column):
    """CI tries each promise on each kind of code, and the kinds take turns with the loaders."""
    turn = [*KINDS].index(column.kind) + (row in BEGIN_WITH_TRIPLE)
    return column.has_validation == bool(turn % 2)


def case_of(row, column):
    tier = pytest.mark.ci if is_in_ci(row, column) else pytest.mark.release
    marks = [tier, *marks_of(ENTRIES.get((row, column)))]
    return pytest.param(row, column, marks=marks, id=f"{row}-{column}")


@pytest.mark.filterwarnings("ignore")  # a warning excuses no broken promise
@pytest.mark.parametrize(("row", "column"), [case_of(*cell) for cell in CELLS])
def test_promise(row, column):
    run_cell(ROWS[row], column, ENTRIES.get((row, column)))


@pytest.mark.quick
def test_the_table_has_exactly_the_cells_of_all_rows_and_columns():
    assert NAMES.keys() == set(CELLS)


@pytest.mark.quick
def test_ci_has_every_column_and_each_promise_for_every_kind_and_both_loaders():
    assert ROWS.keys() > BEGIN_WITH_TRIPLE
    assert {column for row, column in CELLS if is_in_ci(row, column)} == set(COLUMNS)
    for row in ROWS:
        columns = [column for column in COLUMNS if is_in_ci(row, column)]
        assert [column.kind for column in columns] == [*KINDS]
        assert {column.has_validation for column in columns} == {False, True}


@pytest.mark.quick
def test_each_name_in_the_table_is_explained_and_each_explanation_is_used():
    assert set(NAMES.values()) == {PASSES, *NOT_OK}


@pytest.mark.quick
def test_the_manual_names_each_refusal():
    for refusal in NOT_OK.values():
        if isinstance(refusal, Refusal):
            page = (DOCS / refusal.page).read_text(encoding="utf-8")
            assert refusal.words in " ".join(page.split())


def holds(column):
    """A promise that every column keeps."""


@pytest.mark.quick
def test_a_cell_without_an_entry_fails_although_its_promise_holds():
    header = TABLE.strip().splitlines()[0]
    entries = entries_in(f"{header}\nholds\n  pair ok ok")
    run_cell(holds, COLUMNS[0], entries.get(("holds", COLUMNS[0])))
    with pytest.raises(pytest.fail.Exception, match="no known entry for holds and flower-pair"):
        run_cell(holds, COLUMNS[-2], entries.get(("holds", COLUMNS[-2])))


@pytest.mark.quick
def test_a_refusal_that_does_not_come_fails():
    with pytest.raises(pytest.fail.Exception, match="DID NOT RAISE"):
        run_cell(holds, COLUMNS[0], Refusal("no", "page.md", "words"))


@pytest.mark.quick
def test_only_its_own_error_counts_as_a_known_fault():
    (mark,) = marks_of(Fault("it diverges", UserError, "diverged"))
    assert mark.kwargs["strict"]
    is_known = mark.kwargs["raises"].matches
    assert is_known(UserError("the model has diverged", "lower the rate"))
    assert not is_known(UserError("the file is missing", "name another"))
    assert not is_known(ValueError("the model has diverged"))
