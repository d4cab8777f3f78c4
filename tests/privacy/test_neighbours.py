"""Under a plan that a floor accepts, two files that differ by one person give the same classes and
inputs, and sums that differ by no more than the noise is made for."""

import random
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, time
from itertools import count, product

import numpy as np
import pandas as pd
import pytest

from peer.base.sources import Sources
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.learning.from_samples import card_of
from peer.tables.common.site.summed import private_site_of
from peer.tables.files.reading import SUFFIXES
from tests.peer.tables.common.test_private import questions
from tests.privacy.devices import read
from tests.privacy.drawn import drawn_change, first_plan, patients, seeds
from tests.privacy.formats import FILES, FORMATS, READ_ALIKE, TYPED, given_as, typed

ROWS = 100
OPTIONS = ["", "", "#omit=name", "#subject=name", "#test=0.5", "#train_rows=40", "#shard=0/2"]
OPTIONS += ["#split_by_time=year", "#shard=1/2&subject=name", "#decimal=point&dates=dmy"]


def _set(column, cells):
    def trouble(table):
        table[column] = [*cells, *table[column][len(cells) :]]

    return trouble


def _copies(table):
    table[:30] = table.iloc[[0] * 30].assign(name=table.name[:30].to_numpy()).to_numpy()


TROUBLES = {
    "a tenth of the labels are none": _set("diagnosis", ["none"] * 10),
    "a class of one row": _set("diagnosis", ["rabies"]),
    "a label in capitals": _set("diagnosis", ["ILL"]),
    "a number among the labels": _set("diagnosis", ["1"]),
    "one word too many for numbers": _set("weight", ["?!"] * 6 + ["70 kg", "80,5"] * 47),
    "one word too many for dates": _set("seen", ["later"] * 21),
    "one more makes the words slips": _set("smoker", ["1"] * 95 + ["yes"] * 5),
    "one row proves the decimal mark": _set("weight", ["70,5"] + ["1.234"] * 99),
    "one row proves the order of dates": _set("seen", ["01.13.2022"] + ["02.03.2022"] * 99),
    "one date among numbers": _set("seen", ["2022-01-05"] + ["20220301"] * 99),
    "a code without a label": _set("smoker", ["9"]),
    "a second code without a label": _set("smoker", ["9", "8"]),
    "a huge number": _set("age", [1e30]),
    "a gap": _set("weight", [""]),
    "another site": _set("country", ["there"]),
    "copies": _copies,
}
"""What can make one row, the first, decide how the others are read."""


def shift(plan, table, options, monkeypatch, *, state="state", first=0, form="csv"):
    """Return how far the person of the row `first` moves a site's sums, in units of their
    sensitivity; under DP-SGD, how many training rows differ. Raises UserError for a refusal."""
    subject = "name" if "subject=" in options else plan.table.subject
    person = table[subject.lower().replace("_", " ")] if subject else table.index
    table = typed(table) if form in TYPED else table
    found = []
    for rows in (table, table[person != person[first]]):
        found.append(read(plan, given_as(form, rows, options=options), state, epsilon=8)[1])
    assert len({(own.shape, own.classes, own.class_names) for own in found}) == 1
    if not plan.epsilon:
        one, other = (Counter(zip(map(bytes, d.train_x), d.train_y, strict=True)) for d in found)
        return (one - other).total() + (other - one).total()
    one, other = (questions(private_site_of(0, own), plan, monkeypatch) for own in found)
    pairs = zip(one, other, strict=True)
    return max(np.linalg.norm(a - b) / sensitivity for (a, sensitivity), (b, _) in pairs)


@pytest.mark.parametrize("seed", seeds(60))
def test_one_person_moves_no_sum_beyond_its_sensitivity(seed, monkeypatch):
    rng = random.Random(seed)
    form = FORMATS[seed % len(FORMATS)]
    for attempt in count():
        assert attempt < 50, "nearly all plans are refused"
        keys, plan = drawn_change(rng, first_plan(3))
        table = patients(seed, ROWS).astype(object)
        for name in (troubles := rng.sample([*TROUBLES], 2)):
            TROUBLES[name](table)
        options, first = rng.choice(OPTIONS), rng.choice([0, 0, 0, rng.randrange(ROWS)])
        try:
            moved = shift(
                plan, table, options, monkeypatch, state=f"{attempt}", first=first, form=form
            )
        except UserError:
            continue
        assert moved <= 1, (form, keys, troubles, options, first)
        return


def test_every_format_is_drawn():
    known = [*FILES, *" ".join(READ_ALIKE.values()).split()]
    assert SUFFIXES - {f".{suffix}" for suffix in known} == set()


@pytest.mark.parametrize("level", [1, 3])
@pytest.mark.parametrize("form", ["sav", "dta"])
def test_yes_and_no_keep_their_meaning_beside_odd_codes(form, level):
    table = patients(0)[["age", "weight", "smoker", "ward", "seen", "diagnosis"]]
    TROUBLES["a second code without a label"](table)
    inputs = []
    for own in (form, "tsv"):
        found = read(first_plan(level), given_as(own, table))[1]
        inputs.append(np.concatenate([found.train_x, found.test_x]))
    assert np.array_equal(*inputs)


def test_yes_and_no_keep_their_meaning_after_a_restart_beside_sites_with_numbers():
    plan = first_plan(1)
    encoding = first_plan(3, **{"encoding.columns": [{"name": "smoker"}]}).encoding
    data = given_as("sav", patients(0)).data
    before = read_data(data, plan).dataset(encoding)
    card = replace(card_of(plan, before, Sources()), site=before.site_table_of(0))
    now = read_data(data, plan, card=card).dataset()
    assert set(before.train_x[:, 0]) == set(now.train_x[:, 0]) == {0, 1}


_STAMP = "2022-01-05T10:00:00"
_MOMENT = datetime(2022, 1, 5, 10, 0, 0, 250_000)
OF_ONE_FORMAT = {
    "an odd code": ("sav", ["9", "yes", "no"], {"kind": "yes-no"}, ""),
    "a code between the labels": ("dta", ["1.5", "yes", "no"], {"kind": "yes-no"}, ""),
    "a word in times": ("jsonl", ["x", _STAMP], {"kind": "category", "categories": [_STAMP]}, ""),
    "a key of one row": ("jsonl", [1, ""], {"optional": True}, ""),
    "a date among hours": ("xlsx", [_MOMENT, time(3), datetime(1900, 1, 1, 6)], {}, ""),
    "a text like the numbers": ("xlsx", ["1.234", 1.234], {}, "#decimal=comma"),
    "a text like the objects": ("pandas", ["1.234", 1.234], {}, "#decimal=comma"),
    "a file of text": ("parts", ["x", 1.234], {}, "#decimal=comma"),
    "a rule that matches once": (
        "parquet", [datetime(2000, 1, 1), _MOMENT], {"kind": "date"},
        "#recode=smoker:2000-01-01:2022-01-01",
    ),
}  # fmt: skip
"""A format, a column's first cell and those that the other rows repeat, its encoding, options."""


@pytest.mark.parametrize("case", OF_ONE_FORMAT)
def test_no_reader_lets_one_row_decide(case, monkeypatch):
    form, (first, *others), column, options = OF_ONE_FORMAT[case]
    table = patients(0, ROWS).assign(smoker=pd.Series([first, *others * ROWS], dtype=object))
    columns = [{"name": "smoker", **column}, {"name": "age", "centre": 55, "scale": 12}]
    plan = first_plan(3, **{"encoding.columns": columns})
    assert shift(plan, table, options, monkeypatch, form=form) <= 1


def test_labels_beside_a_frame_are_read_one_by_one(monkeypatch):
    table = patients(0, ROWS).assign(diagnosis=["70,5"] + ["1.234"] * 99)
    plan = first_plan(3, **{"task.kind": "regression", "encoding.target": {"scale": 100}})
    with pytest.raises(UserError, match="can be read in two ways"):
        shift(plan, table, "", monkeypatch, form="frame and labels")
    assert shift(plan, table, "#decimal=comma", monkeypatch, form="frame and labels") <= 1


@pytest.mark.parametrize("trouble", TROUBLES)
def test_no_row_changes_how_another_is_read(trouble, monkeypatch):
    table = patients(0, ROWS).astype(object).assign(part=["train"] * 80 + ["test"] * 20)
    TROUBLES[trouble](table)
    plan = first_plan(3, **{"table.split_column": "part"})
    options = ""
    if "proves" in trouble:
        options = "#dates=mdy" if "dates" in trouble else "#decimal=comma"
        with pytest.raises(UserError, match="can be read in two ways") as refusal:
            shift(plan, table, "", monkeypatch)
        assert options in refusal.value.hint
    moved = shift(plan, table, options, monkeypatch)
    assert moved <= 1
    assert moved > 0 or "class of one" in trouble or "number among the labels" in trouble


def test_the_numbers_of_the_rows_do_not_decide_the_split(monkeypatch):
    moves = [shift(first_plan(3), patients(0), "", monkeypatch, first=row) for row in range(3)]
    assert 0 < max(moves) <= 1


@pytest.mark.parametrize("floors", [{}, {"epsilon": 4}])
@pytest.mark.parametrize(
    "keys",
    [
        {"partition.kind": "natural", "table.group": "country", "n": 3},
        {"table.train_rows": 50},
        {"table.split_by_time": "year"},
    ],
    ids=lambda keys: next(iter(keys)),
)
def test_a_draw_in_which_rows_compete_is_refused(keys, floors):
    patients(0).to_csv("site.csv", index=False)
    with pytest.raises(UserError, match=next(iter(keys)).removeprefix("table.")):
        read(first_plan(3, **keys), "site.csv", **floors)


@pytest.mark.parametrize("level", [1, 3])
@pytest.mark.parametrize(
    ("columns", "start"), [("seen", "2022-10-01"), (["in year", "month"], [2022, 10])]
)
def test_the_test_rows_begin_where_the_plan_says(columns, start, level):
    table = patients(0)
    seen = pd.to_datetime(table.seen).dt
    table.assign(month=seen.month_name(), **{"in year": seen.year}).to_csv("site.csv", index=False)
    plan = first_plan(level, **{"table.split_by_time": columns, "table.test_from": start})
    later = table[table.seen >= "2022-10-01"]
    test_y = read(plan, "site.csv")[1].test_y
    assert (len(test_y), test_y.sum()) == (len(later), (later.diagnosis == "ill").sum())


def test_a_table_with_commas_and_dotted_dates_is_read_as_a_clean_one():
    table = patients(0)
    table.to_csv("clean.csv", index=False)
    table["seen"] = pd.to_datetime(table.seen).dt.strftime("%d.%m.%Y")
    table[table.columns[::-1]].to_csv("saved.csv", sep=";", decimal=",")
    clean, saved = (read(first_plan(3), file)[1] for file in ("clean.csv", "saved.csv"))
    assert np.array_equal(clean.train_x, saved.train_x)


def test_one_sample_of_an_array_changes_no_other_one():
    x = np.random.default_rng(0).integers(0, 3, (200, 3)).astype(float)
    plan = first_plan(3, encoding={}, classes=2)
    found = []
    for first in (0, 1):
        np.savez("site.npz", x=x[first:], y=(np.arange(200) % 2)[first:])
        data = read(plan, "site.npz", epsilon=4)[1]
        found.append(Counter(zip(map(bytes, data.train_x), data.train_y, strict=True)))
    assert (found[1] - found[0]).total() == 0
    assert (found[0] - found[1]).total() <= 1


@pytest.mark.parametrize("kind", ["number", "yes-no", "date", "category"])
@pytest.mark.parametrize("column", ["seen", "smoker", "month", "age"])
def test_one_cell_of_the_plans_kind_gives_no_column_that_kind(column, kind, monkeypatch):
    table = patients(0).astype(object).assign(month=["March", "July"] * 60)
    listed = {"name": column, "kind": kind, "categories": ["3"] * (kind == "category")}
    columns = {"encoding.columns": [listed, {"name": "weight", "centre": 75, "scale": 10}]}
    splits = [{}, {"table.split_by_time": column, "table.test_from": 6}]
    for attempt, (cell, split) in enumerate(product(["3", "2022-01-05", "yes"], splits)):
        table.loc[0, column] = cell
        with suppress(UserError):
            plan = first_plan(3, **columns, **split)
            assert shift(plan, table, "", monkeypatch, state=f"{attempt}") <= 1, (cell, split)


def test_no_plan_uses_the_numbers_of_the_rows(monkeypatch):
    plan = first_plan(3, **{"encoding.columns": [{"name": "Unnamed: 0"}]})
    with pytest.raises(UserError, match="numbers the rows"):
        shift(plan, patients(0), "", monkeypatch)


def test_a_category_with_a_separator_of_thousands_is_the_listed_one():
    patients(0).assign(dose=["1,000", "1,000,000"] * 60).to_csv("site.csv", index=False)
    dose = {"name": "dose", "kind": "category", "categories": ["1000", "1000000"]}
    data = read(first_plan(3, **{"encoding.columns": [dose]}), "site.csv")[1]
    assert np.concatenate([data.train_x, data.test_x]).sum(axis=0).tolist() == [60, 60]


def test_a_stored_model_keeps_its_order_of_dates():
    table, plan = patients(0), first_plan(3)
    table.assign(seen=pd.to_datetime(table.seen).dt.strftime("%m/%d/%Y")).to_csv("site.csv")
    before = read_data("site.csv#dates=mdy", plan).dataset()
    now = read_data("site.csv", plan, card=card_of(plan, before, Sources())).dataset()
    assert np.array_equal(now.train_x, before.train_x)
