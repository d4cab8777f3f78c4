"""Notes on a measurement that is always 0, on a column of train and test, and on a label's name."""

# ruff: noqa: F811

import logging

import numpy as np
import pandas as pd
import pyreadstat
import pytest

from peer.cli.doctor import doctor
from peer.errors import UserError
from peer.settings import PeerSettings
from tests.peer.tables.loading.test_checks import (
    _here,  # noqa: F401 a fixture
    alone,
    live,
    option_in,
    patients,
    read,
    simulated,
    told,  # noqa: F401 a fixture
)

ZEROS = "are 0; if that stands for a missing value, add #missing="


@pytest.mark.parametrize("rows", [8, 46])
@pytest.mark.parametrize("name", ["chol", "Serum creatinine", "heart_rate"])
def test_a_measurement_that_is_always_zero(name, rows, told):
    frame = patients(0, rows).drop(columns="chol").assign(**{name: 0})
    alone(frame)
    (note,) = told()
    assert f"{rows} of {rows} cells of {name!r} {ZEROS}" in note
    alone(frame, option_in(note))
    assert not told()


def test_the_doctor_tells_of_the_zeros_once(told, tmp_path, monkeypatch, capsys):
    patients(0, 46).assign(chol=0).to_csv("mine.csv", index=False)
    plan = tmp_path / "plan.toml"
    plan.write_text(
        'n = 2\ndata = "own"\ntable.label = "y"\ntask.kind = "regression"\n', encoding="utf-8"
    )
    monkeypatch.setattr(logging.getLogger("peer"), "propagate", False)  # as without pytest
    doctor(PeerSettings(data="mine.csv", plan=plan, state=tmp_path / "state"))
    assert "".join(capsys.readouterr()).count("add #missing=chol:0") == 1


def test_a_few_real_values_do_not_hide_the_zeros(told):
    alone(patients(0, 46).assign(chol=[0] * 42 + [180, 210, 240, 305]))
    (note,) = told()
    assert "42 of 46 cells of 'chol' are 0" in note


@pytest.mark.parametrize("name", ["high_chol", "HighBP", "weight_loss", "icu_days", "stroke"])
def test_answers_and_counts_may_be_zero(name, told):
    values = [0, 1] * 30 if name != "icu_days" else [0] * 45 + [*range(5, 20)]
    frames = [patients(site, 60)[["age", "temp", "y"]] for site in range(3)]
    simulated([own.assign(**{name: values if site else 0}) for site, own in enumerate(frames)])
    assert (told(), live(3, told)) == ([], [[]] * 3)


def test_an_area_that_most_sites_often_lack_may_be_zero(told):
    frames = [patients(site, 60)[["age", "chol", "y"]] for site in range(4)]
    for frame, zeros in zip(frames, (60, 30, 20, 0), strict=True):
        frame["porch"] = frame.pop("chol").mask(frame.index < zeros, 0)
    simulated(frames)
    assert not [note for note in told() if ZEROS in note]


@pytest.mark.parametrize("name", ["chol", "marker"])
def test_the_other_sites_show_that_zero_is_no_value(name, told):
    frames = [patients(site, 46).rename(columns={"chol": name}) for site in range(4)]
    frames[2][name] = 0
    simulated(frames)
    assert [note for note in told() if "missing" in note] == [
        f"s2.csv: 46 of 46 cells of {name!r} {ZEROS}{name}:0"
    ]
    first, _, blank, _ = live(4, told)
    assert not first
    assert any(ZEROS in note for note in blank) == (name == "marker")  # chol was told on reading
    pd.concat(own.assign(site=f"at {at}") for at, own in enumerate(frames)).to_csv("all.csv")
    read("all.csv#group=site", dealt=True).dataset()
    assert f"at 2: 46 of 46 cells of {name!r} {ZEROS}{name}:0" in told()


@pytest.mark.parametrize(
    ("words", "tested"),
    [
        (["train", "train", "train", "test"], 25),
        (["Training", "TEST", "Training", "validation"], 25),
        (["train", "val", "train", ""], 25),
    ],
)
def test_a_column_of_train_and_test_is_offered_as_the_split(words, tested, told):
    frame = patients(0, 100).assign(**{"the set": words * 25})
    alone(frame)
    (note,) = told()
    assert "add #split_column=the" in note
    dataset = alone(frame, note.partition(" add ")[2]).dataset()
    assert (len(dataset.test_y), "the set" in dataset.features, told()) == (tested, False, [])
    alone(frame, "#test=0.5")
    assert "#omit=the" in told()[0]


@pytest.mark.parametrize("words", [["train", "bus"], ["test", "control"], ["train", "train"]])
def test_other_words_are_no_split(words, told):
    alone(patients(0, 100).assign(kind=words * 50))
    assert not told()


@pytest.mark.parametrize(("own", "guess"), [("outcome", "COLUMN"), ("diseases", "diseases")])
def test_a_label_under_another_name_gets_the_rule(own, guess):
    frame = patients(0, 40).rename(columns={"y": own})
    keys = {"task": "regression", "table": {"label": "disease"}}
    with pytest.raises(UserError, match="has no column 'disease'") as error:
        alone(frame, **keys)
    assert error.value.hint.endswith(f"add #rename={guess}:disease")
    alone(frame, f"#rename={own}:disease", **keys)


def test_a_rare_class_may_have_the_value_label_none(told):
    frame = patients(0, 100).assign(y=[0] * 5 + [1] * 45 + [2] * 50)
    labels = {"y": {0: "None", 1: "Mild", 2: "Severe"}}
    pyreadstat.write_sav(frame, "t.sav", variable_value_labels=labels)
    dataset = read("t.sav").dataset()
    counts = np.bincount(np.append(dataset.train_y, dataset.test_y))
    assert dict(zip(dataset.class_names, counts, strict=True)) == {
        "Mild": 45,
        "None": 5,
        "Severe": 50,
    }
