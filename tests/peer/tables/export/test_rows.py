"""Rows to predict: empty ones, codes of yes and no, and values that the training never met."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pyreadstat
import pytest
from typer.testing import CliRunner

from panmesh import Plan, held_out, load_model
from peer.base.logs import collected_warnings, warn_once
from peer.cli.main import app
from peer.data.dataset.dialect import Dialect
from peer.errors import UserError
from peer.tables.files.reading import from_frame
from tests.peer.export.asking import ask, served
from tests.support.bootstrapped import federate
from tests.support.predicting import model_inputs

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


@pytest.mark.parametrize("cell", [3, 0.5, -1, "3"])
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


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(
    ("odd", "told"),
    [
        (dict.fromkeys(ROW), "has no value in any of the model's columns"),
        ({}, "has no value in any of the model's columns"),
        (ROW | {"smoker": "unknown"}, "'unknown' in column 'smoker' is not yes or no"),
    ],
)
def test_an_empty_row_or_a_word_gets_a_prediction_and_a_note(state, odd, told, tmp_path):
    model = load_model(state)
    rows = [ROW, odd]
    frame = pd.DataFrame(rows)
    expected = pytest.approx(model.predict([ROW, odd | {"smoker": None}]), rel=1e-4)
    estimator = model.estimator()
    for predict in (
        lambda: model.predict(rows),
        lambda: model.predict(frame),
        lambda: [*model.predict(frame[:1]), *model.predict(frame[1:])],
        lambda: model.predict(model.cells(rows)),
        lambda: estimator.predict(frame[estimator.feature_names_in_].to_numpy()),
    ):
        with collected_warnings() as notes:
            assert predict() == expected
        assert told in " ".join(notes)

    with served(state) as port:
        status, reply = ask(port, rows)
    assert status == 200
    assert [own["prediction"] for own in reply["predictions"]] == expected
    assert told in " ".join(reply["warnings"])

    frame.to_csv(tmp_path / "new.csv", index_label="id")
    warn_once.cache_clear()
    result = CliRunner().invoke(app, ["predict", str(tmp_path / "new.csv"), "--state", str(state)])
    assert [*map(float, result.stdout.split())] == expected
    assert told in result.stderr


def test_held_out_rows_with_codes_are_predicted(state):
    assert load_model(state).estimator().score(*held_out(state)) > 0.95


def test_a_row_without_any_value_is_held_out_like_others(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    table = pd.DataFrame({"x": [*np.sin(range(39)), None], "y": ["ill", "well"] * 20})
    table.assign(part=["train"] * 30 + ["test"] * 10).to_csv("mine.csv", index=False)
    plan = Plan(n=2, rounds=1, method="random", data="own", table={"label": "y"})
    state = federate(plan, tmp_path, "mine.csv#split_column=part")[0].state
    assert held_out(state)[0].x.isna().tolist() == [False] * 9 + [True]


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
