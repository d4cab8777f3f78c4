"""What pandas, R, Excel and different sites make of one table: read alike, or told."""

import numpy as np
import pandas as pd
import pytest

from peer.data.loading.loading import read_data
from peer.plan import Plan
from tests.peer.tables.files.helpers import cells, read
from tests.support.predicting import model_inputs
from tests.support.tables import card_of, clinic


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def sites(*frames, options="label=state"):
    for site, frame in enumerate(frames):
        frame.to_csv(f"{site}.csv", index=False)
    plan = Plan(n=2, data="own", partition={"kind": "sites"})
    return read_data(f"csv:*.csv#{options}", plan, dealt=True)


def test_a_role_is_of_the_column_that_is_spelled_so():
    frame = pd.DataFrame(np.random.default_rng(0).random((60, 3)), columns=["X", "x", "Y"])
    frame["y"] = np.arange(60) % 2
    found = sites(frame, options="label=y&omit=X")
    data = found.dataset()
    assert data.features == ("x", "Y")
    inputs = model_inputs(frame, card_of(data))
    np.testing.assert_array_equal(inputs[found.sites[0].train], data.train_x)


def test_the_dots_of_r_stand_for_blanks():
    dotted = clinic(1).rename(columns=lambda name: name.replace(" ", "."))
    expected = sites(clinic(0), clinic(1)).dataset().train_x
    np.testing.assert_array_equal(sites(clinic(0), dotted).dataset().train_x, expected)


def test_an_index_that_was_saved_again_and_again_is_no_feature():
    table = read(",Unnamed: 0.1,Unnamed: 0,a,y\n0,0,5,1.5,0\n1,1,2,2.5,1\n")
    assert [name for name in table.header if name not in table.index] == ["a", "y"]


def test_amounts_in_the_accounting_format():
    table = read('a,y\n" $ 1,234.00 ",0\n $ -   ,1\n $ (5.50),0\n-   €,1\n-,0\n')
    assert cells(table)["a"] == [1234, 0, -5.5, 0, None]


def test_an_empty_row_that_shifts_the_numbers_of_later_rows_is_told():
    assert "line 3: rows of empty cells" in read("a,y\n1,0\n,\n2,1\n").notes[0]
    assert not read("a,y\n1,0\n\n2,1\n,\n").notes


@pytest.mark.parametrize("months", [["Oct", "Feb", "Sep"], ["01/2024", "02/2023", "11/2023"]])
def test_months_order_rows_in_time(months):
    frame = clinic(0, 60).assign(month=months * 20)
    (site,) = sites(frame, options="label=state&split_by_time=month").sites
    assert set(frame.month[site.test]) == {months[0]}


@pytest.mark.parametrize(
    ("change", "warning"),
    [
        ({"ward": lambda f: f.ward.str[0]}, "2: 80 of 80 cells of 'ward' are S, e, w, and"),
        ({"state": lambda f: f.state.str[0]}, "#recode=state:i:ill@2|state:w:well@2"),
        ({"age": lambda f: f.age / 100}, "too small, add #convert=age:100@2"),
        ({"age": lambda f: np.where(f.age < 48, "<48", f.age.astype(str))}, "cells say <48"),
        ({"Unnamed: 0": lambda f: f.seen}, "left out Unnamed: 0: the index"),
    ],
)
def test_what_cannot_be_matched_is_told(change, warning, caplog):
    sites(clinic(0), clinic(1), clinic(2)).dataset()
    assert warning not in caplog.text
    sites(clinic(0), clinic(1), clinic(2).assign(**change)).dataset()
    assert warning in caplog.text


def test_numbers_stay_places_in_a_list_of_yes_and_no():
    clinic(0).assign(state=np.arange(80) % 2).to_csv("t.csv", index=False)
    found = read_data("t.csv", Plan(n=2, class_names=("yes", "no"), table={"label": "state"}))
    np.testing.assert_array_equal(found.dataset().train_y, found.sites[0].train % 2)
