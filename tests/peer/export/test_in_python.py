"""A model of a table as a Python program meets it: its text, its frames, its notes and errors."""

import re
import traceback
from dataclasses import replace

import numpy as np
import polars as pl
import pytest

from panmesh import Plan, load_model
from peer.base.logs import collected_warnings
from peer.errors import UserError
from peer.tables.export.reading import read_cells
from tests.peer.export.asking import peer
from tests.peer.export.kinds import COLUMNS, table
from tests.support.trained import trained

ROWS = table(7, 300, 2).assign(city="Bonn")
FLAG_OR_OPTION = re.compile(r"--[a-z]|#[a-z_]+=")


def learned(folder, rows, **roles):
    rows.to_csv(file := folder / "own.csv", index=False)
    return trained(Plan(n=2, rounds=1, data="own", table={"label": "y", **roles}), str(file))[0]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return learned(tmp_path_factory.mktemp("python"), ROWS, group="city")


def shown_by_python(call):
    with pytest.raises(UserError) as refusal:
        call()
    return "".join(traceback.format_exception_only(refusal.value))


def test_it_says_what_it_predicts_and_from_what(model):
    assert repr(model.with_threshold(0.2)) == (
        "<LearnedModel: classification of y (0 = low, 1 = top) from weight, ward, pulse, smoker "
        "and 1 more; threshold 0.2>"
    )


@pytest.mark.parametrize("frame", [ROWS, pl.from_pandas(ROWS), ROWS.assign(y=None, city="Ulm")])
def test_a_frame_may_still_have_the_label_and_the_site(frame, model):
    with collected_warnings() as notes:
        np.testing.assert_array_equal(model.scores(frame), model.scores(ROWS[COLUMNS]))
        assert model.estimator().predict(frame).tolist() == model.labels(model.predict(frame))
    assert notes == []


@pytest.mark.parametrize("rows", [1, 101, 6000])
def test_a_single_unknown_category_gets_a_note(rows, model, tmp_path):
    new = table(8, rows)[COLUMNS].assign(weight=70, pulse=70, age=70)
    new.loc[rows // 2, "ward"] = "casualty"
    new.to_csv(file := tmp_path / "new.csv", index=False)
    with collected_warnings() as notes:
        model.predict(new)
        read_cells(file, model.card)
    of_frame, of_file = (note for note in notes if "casualty (1)" in note)
    assert f"1 of {rows:,} cells of 'ward'" in of_frame
    assert "#" not in of_frame and "add #recode=ward:casualty:" in of_file


@pytest.mark.parametrize(
    ("cells", "advice"),
    [
        ({"ward": "nortth"}, "write 'north' for 'nortth'"),
        ({"age": ROWS.age.mask(ROWS.index < 9, -999)}, "write None or null instead"),
        ({"weight": ROWS.weight * 1000}, "multiply them by 0.001"),
        ({"pulse": ROWS.pulse + 4321}, "convert them to the unit"),
    ],
)
def test_a_note_says_what_to_change_in_the_frame(cells, advice, model):
    with collected_warnings() as notes:
        model.predict(ROWS.assign(**cells))
    (note,) = notes
    assert advice in note and not FLAG_OR_OPTION.search(note)


@pytest.mark.parametrize(
    ("rows", "advice"),
    [
        (ROWS.rename(columns={"age": "years"}), "rename 'years' to 'age'"),
        (ROWS.rename(columns={"ward": "unit"}), "rename 'unit' to 'ward'"),
        (ROWS.drop(columns="age").assign(id=ROWS.index), "rename it to 'age'"),
        (ROWS.drop(columns="ward").assign(height=170), "rename it to 'ward'"),
        (ROWS.assign(age="old"), "replace its words by numbers"),
        (ROWS.assign(smoker=2), "write yes or no"),
        (pl.from_pandas(ROWS).lazy(), "give a data frame with the columns weight, ward"),
        ("new.csv", "give a data frame"),
        ([[1, 2], [3]], "give a data frame"),
        (None, "give a data frame"),
    ],
)
def test_an_error_shows_its_hint_and_no_option(rows, advice, model):
    text = shown_by_python(lambda: model.predict(rows))
    assert text.count(advice) == 1 and not FLAG_OR_OPTION.search(text)


def test_python_hears_of_arguments_and_the_command_of_flags(model, tmp_path, monkeypatch):
    monkeypatch.setattr(model, "card", replace(model.card, task="mine:task"))
    model.export(file := tmp_path / "custom.safetensors")
    assert 'load_model(..., task="mine:task")' in shown_by_python(lambda: load_model(file))
    assert not FLAG_OR_OPTION.search(shown_by_python(lambda: load_model(tmp_path)))
    with pytest.raises(UserError) as refusal:
        peer(f"predict new.csv --state {file}")
    assert "--task 'mine:task'" in refusal.value.hint


def test_new_rows_without_the_column_of_train_and_test_are_not_told_to_rename(tmp_path):
    model = learned(tmp_path, table(0, 60, 2).assign(split=["train", "test"] * 30))
    text = shown_by_python(lambda: model.predict(ROWS[COLUMNS].assign(id=ROWS.index)))
    assert "train again with it as the split column" in text and "rename" not in text
