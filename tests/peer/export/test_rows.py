"""Rows to predict: empty ones, codes of yes and no, and values that the training never met."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pyreadstat
import pytest

from panmesh import Plan, held_out, load_model
from peer.base.logs import collected_warnings
from peer.data.tables.reading import from_frame
from peer.data.tables.table import Dialect
from peer.errors import UserError
from peer.export.prediction import model_inputs
from peer.export.rows import any_rows
from tests.support.bootstrapped import federate

ROW = {"age": 50, "male": 1, "smoker": "No", "ward": "East"}


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    """A state that has learned from a survey whose codes are 1 for Yes and 2 for No."""
    folder = tmp_path_factory.mktemp("survey")
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.integers(1, 3, (200, 2)), columns=["smoker", "ward"], dtype=float)
    table = table.assign(age=rng.integers(20, 80, 200), male=rng.integers(0, 2, 200))
    table["y"] = 10 * (table.smoker == 1) + 5 * (table.ward == 2) + table.age / 10 + table.male
    table.loc[:19, ["smoker", "ward", "age", "male"]] = np.nan
    labels = {"smoker": {1: "Yes", 2: "No"}, "ward": {1: "East", 2: "West"}}
    pyreadstat.write_sav(table, file := folder / "survey.sav", variable_value_labels=labels)
    plan = Plan(
        n=2, rounds=2, method="auto", data="own", table={"label": "y"}, task={"kind": "regression"}
    )
    return federate(plan, folder, str(file))[0].state


def test_codes_count_as_their_value_labels(state):
    model = load_model(state)
    named = [ROW, ROW | {"smoker": "Yes", "ward": "West"}]
    coded = [ROW | {"smoker": 2, "ward": 1}, ROW | {"smoker": 1.0, "ward": 2.0}]
    with collected_warnings() as notes:
        np.testing.assert_array_equal(model.predict(coded), model.predict(named))
    assert notes == []
    np.testing.assert_allclose(model.predict(coded), [6, 21], atol=1)
    answers = [ROW | {"smoker": False}, named[1] | {"smoker": True}]
    np.testing.assert_array_equal(model.predict(answers), model.predict(named))


@pytest.mark.parametrize("cell", [3, 0.5, -1, "maybe"])
def test_an_unknown_answer_is_refused(state, cell):
    with pytest.raises(UserError, match=r"row 2: .* 'smoker' is neither yes nor no") as refusal:
        load_model(state).predict([ROW, ROW | {"smoker": cell}])
    assert "2 for No" in refusal.value.hint


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_cells_with_an_unknown_answer_are_refused(state):
    model = load_model(state)
    cells = model.cells(ROW)
    cells[0, model.columns.index("smoker")] = 2
    with pytest.raises(UserError, match="neither yes nor no"):
        model.predict(cells)


def test_a_row_without_any_value_is_refused_and_is_not_held_out(state):
    model, rows = load_model(state), [ROW, dict.fromkeys(ROW)]
    with pytest.raises(UserError, match="row 2 has no value"):
        model.predict(rows)
    with any_rows():
        assert len(model.predict(rows)) == 2
    assert model.estimator().score(*held_out(state)) > 0.95


@pytest.mark.parametrize(
    ("cells", "told"),
    [
        ({"male": 2}, "(0 and 1), such as 2 in row 1"),
        ({"male": 0.5}, "(0 and 1), such as 0.5 in row 1"),
        ({"male": "F"}, "'F' in column 'male', which holds numbers, is read as 0"),
        ({"age": 130}, "such as 130 in row 1"),
        ({"age": 200}, "such as 200 in row 1, which it clips"),
    ],
)
def test_an_odd_value_gets_one_note(state, cells, told):
    with collected_warnings() as notes:
        load_model(state).predict(ROW | cells)
    assert len(notes) == 1 and told in notes[0]


def test_a_row_gets_the_same_answer_beside_rows_that_are_written_otherwise(state):
    card = replace(load_model(state).card, dialect=Dialect(decimal="point"))
    rows = [ROW | {"male": "1,0"}, {"AGE": "61.125", "Male": 0, "smoker": "Yes", "ward": "West"}]
    with collected_warnings() as notes:
        together = model_inputs(rows, card)
    np.testing.assert_array_equal(together, [model_inputs(row, card)[0] for row in rows])
    assert notes == []


def test_a_column_that_one_row_lacks_or_that_stands_twice_gets_a_note(state):
    model = load_model(state)
    with collected_warnings() as notes:
        model.predict([ROW, {name: cell for name, cell in ROW.items() if name != "age"}])
        model.predict(pd.DataFrame([ROW | {"Age": 30}]))
    assert "row 2 has no 'age'" in notes[0] and "ignored Age" in notes[1]


def test_dates_that_are_read_in_another_order_than_the_trainings_get_a_note():
    trained = Dialect(dates="dmy")
    assert from_frame({"day": ["03/11/2024", "23/04/2024"]}, "rows", fallback=trained).notes == ()
    (note,) = from_frame({"day": ["03/11/2024", "04/23/2024"]}, "rows", fallback=trained).notes
    assert "'03/11/2024' in column 'day' is read in the order mdy" in note
