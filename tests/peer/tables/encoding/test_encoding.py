"""Summaries, their merge, and the inputs that an encoding makes."""

import numpy as np
import pandas as pd
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from peer.data.encoding.moments import moments_of
from peer.data.encoding.summary import ColumnSummary, Moments, Summary, merge, pooled
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.export.modules import Encoded
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.tables.encoding import inputs
from tests.support.predicting import model_inputs
from tests.support.tables import card_of, clinic

PLAN = Plan(n=2, data="own")
QUICK = settings(max_examples=60, derandomize=True)
absurd = st.builds(Moments, st.floats(-1e39, 1e39), st.floats(0, 1e39))


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def local(frame, options="label=state&omit=cost", plan=PLAN, targets="classes"):
    frame.to_csv("t.csv", index=False)
    return read_data(f"t.csv#{options}", plan, targets)


def test_what_columns_become(caplog):
    data = local(clinic(0)).dataset()
    assert [(c.name, c.kind, c.indicator) for c in data.encoding.columns] == [
        ("age", "number", False), ("blood pressure", "number", True), ("floor", "number", False),
        ("seen", "date", False), ("smoker", "yes-no", False), ("ward", "category", False),
    ]  # fmt: skip
    assert data.shape == (13,)
    assert not data.train_x[:, 2].any()
    assert "left out patient id: an identifier" in caplog.text
    assert "left out remark: an identifier or free text" in caplog.text
    kept = local(clinic(0), "label=state&keep=Patient_ID&categorical=floor").dataset()
    assert "patient id" in kept.features
    assert kept.encoding.columns[kept.features.index("floor")].categories == ("2",)


def test_inputs_by_hand_in_numpy_and_torch():
    encoding = Encoding(
        clip=5,
        columns=[
            {"name": "a", "centre": 10, "scale": 2, "indicator": True},
            {"name": "b", "kind": "category", "categories": ["u", "v"]},
            {"name": "c", "kind": "date"},
        ],
    )
    cells = np.array([[14, 1, 0], [np.nan, -1, np.nan], [1e30, 0, 0]], dtype=np.float32)
    wanted = [[2, 0, 0, 1, 0, 1, 0, 1, 0], [0, 0, 0, 0, 0, 0, 0, 0, 1], [5, 0, 0, 1, 0, 1, 1, 0, 0]]
    np.testing.assert_allclose(inputs.inputs_of(cells.copy(), encoding), wanted, atol=1e-6)
    module = Encoded(torch.nn.Identity(), encoding)
    module = torch.export.export(module, (torch.from_numpy(cells),)).module()
    np.testing.assert_allclose(module(torch.from_numpy(cells)), wanted, atol=1e-6)


def test_an_unseen_category_and_a_new_gap_do_not_stop_a_prediction():
    card = card_of(local(clinic(0)).dataset())
    x = model_inputs(clinic(1, 2).assign(ward=["roof", "EAST"], age=np.nan), card)
    assert x[:, 9:12].tolist() == [[0, 0, 0], [1, 0, 0]]
    assert x[:, 0].tolist() == [0, 0]


def test_a_summary_holds_no_single_value_and_no_rare_category():
    frame = clinic(0).assign(part="train", bonus=0.0)
    frame.loc[:3, "ward"] = "secret"
    frame.loc[0, ["age", "bonus", "state"]] = 987654.0, 4321.0, "unique"
    frame["scarce"] = pd.Series([111.5, 222.5, 333.5, 444.5])
    summary = local(frame, "label=state&split_column=part").summary()
    text = summary.model_dump_json()
    assert not any(word in text for word in ("secret", "unique", "came back"))
    moments = {column.name: column.moments for column in summary.columns}
    assert (moments["bonus"], moments["scarce"], moments["patient id"]) == ((0, 0), None, None)
    assert moments["age"] == pytest.approx((frame.age[1:].mean(), frame.age[1:].std()), abs=0.5)
    assert Summary.model_validate_json(text) == summary


def test_test_rows_enter_no_scale():
    frame = clinic(0).assign(part=["train", "test"] * 40)
    before = local(frame, "label=cost&split_column=part", targets="number").summary()
    frame.loc[1::2, ["age", "cost", "ward"]] = 7.0, 9.0, "roof"
    assert local(frame, "label=cost&split_column=part", targets="number").summary() == before


def test_the_sample_of_a_long_column_follows_no_period():
    assert moments_of(np.tile([0.0, 10.0], 20_000)[None]) == [(5, 5)]


@QUICK
@given(absurd, st.integers(2, 8))
def test_one_absurd_summary_cannot_ruin_a_scale(lie, honest):
    mean, deviation = pooled([lie, *(Moments(50 + i, 10) for i in range(honest))])
    assert abs(mean - 50) < 40
    assert 8 < deviation < 65


@pytest.mark.parametrize("lie", [(1e30, 1e30), (1e9, 1), (50, 1e9), (0, 1e-30), (0, 0)])
def test_of_two_summaries_the_ordinary_one_counts(lie):
    mean, deviation = pooled([Moments(*lie), Moments(50, 10)])
    assert 25 <= mean <= 50
    assert 10 <= deviation <= 30


def test_one_absurd_summary_changes_neither_columns_nor_classes():
    honest = {i: local(clinic(i)).summary() for i in (1, 2)}
    flood = tuple(f"x{i}" for i in range(100))
    columns = [ColumnSummary(name, "category", categories=flood) for name in ("age", "ward", "new")]
    wanted = merge(honest, PLAN)
    found = merge({0: Summary(columns=columns, classes=flood, target=(1, 1)), **honest}, PLAN)
    assert (found.columns[:-1], found.classes, found.target) == (
        wanted.columns[:-1],
        ("ill", "well"),
        None,
    )
    assert set(wanted.columns[-1].categories) <= set(found.columns[-1].categories)


kinds = st.sampled_from(
    ["number", "yes-no", "category", "date", "date-time", "identifier", "empty"]
)
words = st.sampled_from(["a", "A", "b", "1", " "])
few = st.lists(words, max_size=2).map(tuple)
column = st.builds(ColumnSummary, words, kinds, st.booleans(), st.none() | absurd, few)
summaries = st.builds(Summary, columns=st.lists(column, max_size=3), classes=few, target=absurd)


@QUICK
@given(st.lists(summaries, min_size=1, max_size=4))
def test_any_summaries_merge_whatever_their_order_of_arrival(sites):
    found = merge(dict(enumerate(sites)), PLAN)
    assert merge(dict(reversed(list(enumerate(sites)))), PLAN) == found
    assert Encoding.model_validate_json(found.model_dump_json(exclude_defaults=True)) == found


def test_sites_differ_in_spelling_gaps_and_classes():
    first = local(clinic(0).assign(state="well", age=np.nan))
    second = local(clinic(1).rename(columns=str.upper).iloc[:, ::-1])
    encoding = merge({0: first.summary(), 1: second.summary()}, PLAN)
    one, other = first.dataset(encoding), second.dataset(encoding)
    assert one.schema == other.schema
    assert (one.class_names, set(one.train_y)) == (("ill", "well"), {1})
    assert other.train_x[:, 0].std() == pytest.approx(1, abs=0.05)


def test_a_site_may_lack_a_few_columns(caplog):
    sites = [local(clinic(0).drop(columns="age")), local(clinic(1)), local(clinic(2))]
    data = sites[0].dataset(merge({i: site.summary() for i, site in enumerate(sites)}, PLAN))
    assert (set(data.train_x[:, 0]), set(data.train_x[:, -2])) == ({0}, {1})
    assert "has no column 'age': it counts as missing" in caplog.text
    with pytest.raises(UserError, match="no column 'ward'"):
        model_inputs(clinic(0).drop(columns=["age", "ward"]), card_of(data))


def test_the_largest_of_many_towns_is_not_clipped():
    mean, deviation = pooled([Moments(6000 / rank, 600 / rank) for rank in range(1, 100)])
    assert 2 < (6000 - mean) / deviation < 3.1


def test_other_codes_and_another_unit_of_the_label_are_warned_of(caplog):
    encoding = local(clinic(0), "label=cost", targets="number").dataset().encoding
    assert "unit" not in caplog.text
    other = clinic(1).eval("cost = cost / 1000").assign(ward=[1, 2] * 40)
    local(other, "label=cost&convert=cost:1", targets="number").dataset(encoding)
    assert "1,000 times too small, add #convert=cost:1000" in caplog.text
    assert "80 of 80 cells of 'ward' hold categories that the federated model" in caplog.text


def test_a_site_in_another_unit_is_refused():
    encoding = local(clinic(0)).dataset().encoding
    with pytest.raises(UserError, match="'age' seems to be in another unit") as refusal:
        local(clinic(1).eval("age = age * 365")).dataset(encoding)
    assert "values of 'age' do not fit the scale of the federated model" in refusal.value.hint


def test_under_privacy_only_the_plan_gives_the_encoding():
    private = Plan(n=2, data="own", privacy={"noise": 1.0}, class_names=sorted({*clinic(0).state}))
    data = local(clinic(0), plan=private)
    assert data.summary() is None
    with pytest.raises(UserError) as caught:
        data.dataset()
    assert "give the plan an [encoding]" in caught.value.hint
    public = local(clinic(9)).dataset().encoding
    plan = Plan.from_toml(private.model_copy(update={"encoding": public}).to_toml())
    data = local(clinic(0), plan=plan)
    assert (data.summary(), data.dataset().encoding) == (None, public)


def test_too_many_values_are_refused(monkeypatch):
    monkeypatch.setattr(inputs, "MAX_VALUES", 1000)
    with pytest.raises(UserError, match="80 rows of 13 inputs exceed 1,000 values"):
        local(clinic(0)).dataset()


def test_the_letter_case_of_a_site_makes_no_other_site(caplog):
    clinic(0).assign(town=["bonn"] + ["Bonn"] * 39 + ["Ulm"] * 38 + ["ULM"] * 2).to_csv("t.csv")
    plan = Plan(n=2, data="own", partition={"kind": "sites"})
    sites = read_data("t.csv#label=state&group=town", plan, dealt=True).sites
    assert {site.name: len(site.train) + len(site.test) for site in sites} == {
        "Bonn": 40,
        "Ulm": 40,
    }
    assert "the site 'bonn' counts as 'Bonn'" in caplog.text


def test_a_scale_that_nobody_asked_for_is_told(caplog):
    frame = clinic(0)[["age", "state"]]
    local(frame, "label=state&standardise=yes").dataset()
    assert "are scaled" not in caplog.text
    local(frame, "label=state").dataset()
    assert "#standardise=no keeps them raw" in caplog.text


def test_threads_give_the_same_inputs(monkeypatch):
    frame = clinic(0, 700)
    alone = local(frame).dataset()
    monkeypatch.setattr("peer.tables.files.table.LONG", 1)
    monkeypatch.setattr("peer.tables.encoding.summarising._BLOCK", 1)
    monkeypatch.setattr(inputs, "_BLOCK", 1)
    threaded = local(frame).dataset()
    assert threaded.encoding == alone.encoding
    np.testing.assert_array_equal(threaded.train_x, alone.train_x)
