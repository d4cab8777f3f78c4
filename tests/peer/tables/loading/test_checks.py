"""The check of the data: what it tells simulated sites, devices and whoever predicts."""

import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from peer.base.logs import collected_warnings, warn_once
from peer.cli.inspection import inspect
from peer.data.encoding.summary import merge
from peer.data.loading.loading import infer_task, read_data
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.tables.data import TablePlan
from peer.wording import for_rows
from tests.support.predicting import model_inputs, read_inputs
from tests.support.tables import card_of

ROWS = 250
DAYS = pd.date_range("2022-01-01", periods=ROWS, freq="3D")
ROLES = TablePlan(label="y")


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def told(caplog):
    """Returns the warnings since it was last called."""

    def take():
        found = list(caplog.messages)
        caplog.clear()
        warn_once.cache_clear()
        return found

    return take


def patients(seed, rows=ROWS):
    rng = np.random.default_rng(seed)
    frame = pd.DataFrame(
        {
            "age": rng.integers(25, 90, rows),
            "weight": rng.normal(78, 13, rows).round(1),
            "height": rng.normal(170, 9, rows).round(),
            "temp": rng.normal(37.4, 0.8, rows).round(1),
            "chol": rng.normal(240, 50, rows).round(),
            "income": rng.lognormal(10, 0.7, rows).round(),
            "grade": rng.integers(1, 6, rows),
            "smoker": rng.integers(0, 2, rows),
            "sex": rng.choice(["F", "M"], rows),
            "pain": rng.choice(["typical", "atypical", "absent"], rows),
        }
    )
    return frame.assign(y=(frame.age / 10 + 2 * frame.temp - 60 + rng.normal(size=rows)).round(1))


def ill(frame, names=("well", "ill")):
    return np.where(frame.y > 20.5, names[1], names[0])


def every(step, column, value):
    return lambda frame: frame[column].mask(frame.index % step == 0, value)


def drawn(*values):
    return lambda frame: np.random.default_rng(99).choice(values, len(frame))


def read(spec, *, dealt=False, task=None, **keys):
    task = task or infer_task(spec, ROLES)[0]
    keys = {"table": ROLES, "partition": {"kind": "sites"} if dealt else {}, **keys}
    plan = Plan(n=2, data="own", task={"kind": task}, **keys)
    return read_data(spec, plan, "number" if task == "regression" else "classes", dealt=dealt)


def alone(frame, options="", **keys):
    frame.to_csv("t.csv", index=False)
    return read(f"t.csv{options}", **keys)


def simulated(frames, options=""):
    for site, frame in enumerate(frames):
        frame.to_csv(f"s{site}.csv", index=False)
    return read(f"s*.csv{options}", dealt=True).dataset()


def live(count, told):
    """Returns the notes of each device, which has its own file and the agreed encoding."""
    devices = [read(f"s{site}.csv") for site in range(count)]
    encoding = merge({at: own.summary() for at, own in enumerate(devices)}, devices[0].plan)
    told()
    return [notes_of(device, encoding, told) for device in devices]


def notes_of(device, encoding, told):
    """A device in a known other unit is refused, and its hint stands for its notes."""
    try:
        device.dataset(encoding, quiet=True)
    except UserError as error:
        return [f"refused: {error.hint}"]
    return told()


def option_in(note):
    return re.search(r"#\w+=[^\s,;]+", note)[0]


@pytest.mark.parametrize("label", [lambda frame: frame.y, ill, drawn(*range(10))])
@pytest.mark.parametrize("count", [2, 5])
def test_sound_sites_get_no_note(count, label, told):
    simulated([patients(site, 150).assign(y=label) for site in range(count)])
    assert (told(), live(count, told)) == ([], [[]] * count)


def test_labels_that_would_all_count_as_negative_are_refused(told):
    first = alone(patients(0).assign(y=ill), "#positive=ill", task="classification")
    encoding = merge({0: first.summary()}, first.plan)
    late = patients(1).assign(y=lambda frame: ill(frame, ("fine", "sick")))
    with pytest.raises(UserError, match=r"are fine, sick, .* none would count") as error:
        alone(late, "#positive=ill", task="classification").dataset(encoding)
    assert "#recode=y:" in error.value.hint
    founder = alone(late, "#positive=ill", task="classification")
    proposal = merge({0: first.summary(), 1: founder.summary()}, first.plan)
    with pytest.raises(UserError, match="are fine, sick, where the federation has ill, well"):
        founder.dataset(proposal)
    first.dataset(proposal)
    mended = alone(late, "#positive=ill&recode=y:sick:ill|y:fine:well", task="classification")
    assert set(mended.dataset(encoding).train_y) == {0, 1}
    alone(late.assign(y="fine"), "#positive=ill", task="classification").dataset(encoding)
    assert any("are fine, where the federation has" in note for note in told())


def test_zeros_for_missing_values_hide_no_unit(told):
    first = alone(patients(0))
    late = patients(1).assign(chol=lambda f: every(4, "chol", 0)(f) / 38.67)
    encoding = merge({0: first.summary()}, first.plan)
    assert [*map(option_in, notes_of(alone(late), encoding, told))] == ["#convert=chol:38.67"]
    notes = notes_of(alone(late, "#convert=chol:38.67"), encoding, told)
    assert {*map(option_in, notes)} == {"#missing=chol:0"}


def test_a_measurement_that_is_0_in_every_row_gets_a_note(told):
    alone(patients(0).assign(chol=0)).dataset()
    (found,) = told()
    assert "250 of 250 cells of 'chol' are 0; if" in found
    assert option_in(found) == "#missing=chol:0"


@pytest.mark.parametrize(
    ("change", "note", "option"),
    [
        ({"temp": every(25, "temp", -9999)}, "10 of 250 cells of 'temp'", "#missing=temp:-9999"),
        ({"y": every(25, "y", -999)}, "10 of 250 cells of 'y'", "#missing=y:-999"),
        ({"age": every(10, "age", 99)}, "25 of 250", "#missing=age:99"),
        ({"age": every(25, "age", -1)}, "10 of 250", "#missing=age:-1"),
        ({"temp": every(5, "temp", 0)}, "50 of 250", "#missing=temp:0"),
        ({"temp": every(250, "temp", 999.9)}, "1 of 250", "#missing=temp:999.9"),
        ({"grade": drawn(1, 2, 3, 4, 5, 98, 99)}, "are 98, 99", "#missing=grade:98|grade:99"),
        ({"grade": drawn(1, 2, 3, -9, 9)}, "are -9, 9", "#missing=grade:-9|grade:9"),
        ({"y": drawn(0, 1, 0, 1, -99)}, "cells of 'y' are -99", "#missing=y:-99"),
        ({"gross": lambda f: (1.19 * f.y).round(2)}, "250 of 250 checked", "#omit=gross"),
        ({"log": lambda f: -np.exp(f.y)}, "by 'log' alone", "#omit=log"),
        ({"band": lambda f: ill(f, "ab")}, "by 'band' alone", "#omit=band"),
        ({"score": lambda f: f.y, "y": ill}, "by 'score' alone", "#omit=score"),
        ({"to": lambda f: np.where(f.y > 20.5, f.sex, "home"), "y": ill}, "'to'", "#omit=to"),
        ({"onset": lambda f: DAYS.where(f.y > 20.5), "y": ill}, "'onset'", "#omit=onset"),
        ({"area": drawn("02139", "10027", "07030")}, "look like codes", "#categorical=area"),
        ({"dx": drawn("008.45", "250.00", "486")}, "look like codes", "#categorical=dx"),
        ({"zip": drawn(19104, 10027, 60601)}, "250 of 250 cells of 'zip'", "#categorical=zip"),
        ({"a": DAYS.strftime("%Y%m%d")}, "look like dates", "#dates=ymd"),
        ({"a": DAYS.strftime("%d%m%Y")}, "look like dates", "#omit=a"),
        ({"a": 44562 + 3 * np.arange(ROWS)}, "look like dates", "#dates=ymd"),
        ({"day": DAYS, "y": lambda f: (f.y - 20.5).cumsum()}, "'day'", "#split_by_time=day"),
        ({"day": DAYS, "y": lambda f: f.y + f.index / 60}, "'day'", "#split_by_time=day"),
        ({"seen_at": 1_640_995_200_000 + 86_400_000 * 3 * np.arange(ROWS)}, "dates", "#dates=ymd"),
        ({"day": DAYS.where(DAYS.day > 3, "1900-01-01")}, "1900-01-01", "#missing=day:1900-01-01"),
        ({"weight": every(25, "weight", 0)}, "10 of 250", "#missing=weight:0"),
        (
            {"age": lambda f: every(25, "age", -1)(f).mask(f.index == 1, -3.1)},
            "10 of 250",
            "#missing=age:-1",
        ),
        ({"y": drawn("ill", "well", "Unknown")}, "are 'Unknown'", "#missing=y:Unknown"),
    ],
)
def test_a_fault_of_one_table_gets_a_note_whose_option_ends_it(change, note, option, told):
    frame = patients(0).assign(**change)
    alone(frame).dataset()
    (found,) = told()
    assert (note in found, option_in(found)) == (True, option)
    alone(frame, option).dataset()
    assert [own for own in told() if "no label; left out" not in own] == []


@pytest.mark.parametrize(
    "change",
    [
        {"month": drawn("01", "02", "11")},
        {"trend": drawn(-1, 0, 1)},
        {"digit": drawn(*range(10))},
        {"percent": drawn(*range(100))},
        {"price": drawn(9.99, 19.99, 49.99, 99.99)},
        {"pool": lambda f: f.weight * f.smoker},
        {"salary": lambda f: f.income + 20_000},
        {"day": DAYS},
        {"cost": lambda f: 40_500 + 20 * f.weight},
        {f"change{n}": np.random.default_rng(n).normal(0, 3, ROWS).round() for n in range(20)},
    ],
)
def test_ordinary_columns_get_no_note(change, told):
    alone(patients(0).assign(**change)).dataset()
    assert told() == []


@pytest.mark.parametrize("label", [lambda frame: frame.y, ill])
@pytest.mark.parametrize("names", [np.arange(50) * 7 + 1000, [f"Q{n:x}" for n in range(50)]])
def test_a_subject_of_any_name_is_found_by_its_labels(names, label, told):
    people = patients(1, 50).assign(y=label)
    frame = patients(0).assign(case=np.repeat(names, 5), y=np.repeat(people.y.to_numpy(), 5))
    alone(frame)
    (note,) = told()
    assert ("names 50 subjects in 250 rows" in note, option_in(note)) == (True, "#subject=case")
    for option in ("#subject=case", "#keep=case"):
        alone(frame, option)
        assert told() == []


def test_a_subject_is_found_although_its_label_changes_at_times(told):
    rng = np.random.default_rng(0)
    label = np.repeat(rng.random(60) < 0.5, 4) ^ (rng.random(240) < 0.12)
    alone(patients(0, 240).assign(case=np.repeat([f"N-{n}" for n in range(60)], 4), y=label))
    assert list(map(option_in, told())) == ["#subject=case"]


def test_a_rule_for_all_sites_need_match_at_only_one(told):
    frames = [patients(0).assign(temp=every(25, "temp", -999)), patients(1), patients(2)]
    simulated(frames, "#missing=temp:-999")
    assert told() == []
    simulated(frames, "#missing=temp:-999|age:-99")
    assert sum("no cell matches #missing=age:-99" in note for note in told()) == 3


def test_rows_that_are_converted_already_are_not_given_another_conversion(told):
    frame = patients(0).eval("temp = temp * 1.8 + 32")
    card = card_of(alone(frame, "#convert=temp:5/9:-160/9").dataset())
    model_inputs(patients(1).drop(columns="y"), card)
    stored, unfit = told()
    assert stored.endswith("#convert=temp:5/9:-160/9")
    assert unfit.endswith("convert them to the unit of the site's own table")
    patients(1).to_csv(file := Path("new.csv"), index=False)
    read_inputs(file, card)
    assert option_in(told()[1]) == "#convert=temp:1"


def test_a_column_that_reveals_a_rare_class_gets_a_note(told):
    alone(patients(0).assign(y=lambda f: f.index % 40 == 0, to=lambda f: f.sex.mask(f.y, "ward")))
    assert list(map(option_in, told())) == ["#omit=to"]


def test_a_file_in_the_order_of_its_labels_has_no_subjects(told):
    alone(patients(0).assign(y=ill).sort_values("y").drop(columns=["age", "temp"]))
    assert told() == []


def test_a_rare_code_is_no_misspelling_of_a_similar_one(told):
    encoding = alone(patients(1).assign(sale=drawn("ConLD", "New"))).dataset().encoding
    alone(patients(0).assign(sale=drawn("ConLI", *["ConLD", "New"] * 40))).dataset(encoding)
    assert told() == []


def test_a_single_child_is_not_taken_for_another_unit(told):
    card = card_of(alone(patients(1)).dataset())
    model_inputs(patients(0, 1).drop(columns="y").assign(age=5, weight=19, height=67), card)
    (note,) = told()
    assert "'height' are outside the scale of the model" in note and "unit" not in note


@pytest.mark.parametrize("days", [DAYS.strftime("%Y%m%d"), 44562 + 3 * np.arange(ROWS)])
def test_numbers_become_dates_on_request_and_stay_so_in_predictions(days):
    expected = alone(patients(0).assign(day=DAYS)).dataset()
    found = alone(frame := patients(0).assign(day=days), "#dates=ymd")
    np.testing.assert_array_equal((data := found.dataset()).train_x, expected.train_x)
    inputs = model_inputs(frame, card_of(data))
    np.testing.assert_array_equal(inputs[found.sites[0].train], data.train_x)


def test_labels_with_leading_zeros_are_classes(told):
    codes = [f"0{number}.5" for number in range(10, 35)]
    assert alone(patients(0).assign(y=drawn(*codes))).dataset(quiet=True).classes == 25
    assert told() == []


@pytest.mark.parametrize(
    ("label", "hints"),
    [
        (drawn(250.01, 428.0, 486, 401.9), ["--task classification"]),
        (lambda f: np.random.default_rng(99).poisson(2.5, len(f)), ["--task regression"]),
        (
            lambda f: np.where(f.y < 19, "<19", f.y.round().astype(str)),
            ["--task regression", "#recode=y:<19:19"],
        ),
    ],
)
def test_a_label_of_the_other_kind_gets_a_note(label, hints, told):
    alone(patients(0).assign(y=label))
    (note,) = told()
    assert all(hint in note for hint in hints)


@pytest.mark.parametrize("count", [2, 3, 6])
@pytest.mark.parametrize(
    ("change", "rule"),
    [
        ("temp = temp * 1.8 + 32", "temp:0.555556:-17.7778"),
        ("weight = weight * 2.2046", "weight:0.453592"),
        ("height = height / 2.54", "height:2.54"),
        ("income = income * 1000", "income:0.001"),
    ],
)
def test_only_the_site_in_another_unit_is_told_the_rule(change, rule, count, told):
    frames = [patients(0).eval(change), *map(patients, range(1, count))]
    name = rule.partition(":")[0]
    (scale,) = (own for own in simulated(frames).encoding.columns if own.name == name)
    assert scale.centre == pytest.approx(patients(1)[name].mean(), rel=0.15)
    (note,) = told()
    assert note.startswith("s0: 250 of 250 values of")
    assert option_in(note) == f"#convert={rule}@s0"
    (own,), *others = live(count, told)
    assert (option_in(own), others) == (f"#convert={rule}", [[]] * (count - 1))
    assert own.startswith("refused")
    simulated(frames, option_in(note))
    assert told() == []


def test_an_owner_can_confirm_a_unit_that_seems_to_be_another(told):
    first = alone(patients(0))
    encoding, tall = merge({0: first.summary()}, first.plan), patients(1).eval("age = age * 10")
    (refusal,) = notes_of(alone(tall), encoding, told)
    assert refusal.endswith("if the unit is the same, add #convert=age:1")
    assert alone(tall, "#convert=age:1").dataset(encoding).encoding == encoding


@pytest.mark.parametrize(
    ("change", "option"),
    [
        ({"chol": lambda f: f.chol / 38.67}, "#convert=chol:38.67"),
        ({"height": lambda f: f.height / 100}, "#convert=height:100"),
        ({"age": lambda f: f.age / 10}, "#convert=age:10"),
        ({"y": lambda f: f.y * 100}, "#convert=y:0.01"),
        ({"smoker": lambda f: f.smoker + 1}, "#recode=smoker:1:0|smoker:2:1"),
        ({"sex": lambda f: f.smoker + 1}, "#recode=sex:"),
        ({"lactate": lambda f: f.age / 7}, "#rename=lactate:NEW"),
        ({"weight": lambda f: f.weight * 27}, "#convert=weight:FACTOR:OFFSET"),
    ],
)
def test_only_the_odd_one_of_three_sites_is_told(change, option, told):
    simulated([patients(0).assign(**change), patients(1), patients(2)])
    assert len(told()) == 1
    (own,), *others = live(3, told)
    assert (option in own, others) == (True, [[], []])
    assert ("are they in the same unit?" in own) == ("FACTOR" in option)


@pytest.mark.parametrize(
    ("usual", "odd", "option"),
    [
        ((0, 1), (1, 2), "#recode=y:1:0@s0|y:2:1@s0"),
        (("well", "ill"), ("healthy", "sick"), "#recode=y:healthy:NEW@s0|y:sick:NEW@s0"),
        (("well", "ill"), ("well", "sick"), "#recode=y:sick:ill@s0"),
    ],
)
def test_labels_in_another_spelling_are_told_on_devices_too(usual, odd, option, told):
    simulated([patients(i).assign(y=ill(patients(i), usual if i else odd)) for i in range(3)])
    (note,) = told()
    assert option_in(note) == option
    for (own,) in live(3, told):
        assert all(str(name) in own for name in (*usual, *odd))


def test_a_late_site_is_told_its_rules(told):
    encoding = alone(patients(1).assign(y=ill)).dataset().encoding
    late = patients(0).assign(y=ill)
    alone(late.assign(pain=every(2, "pain", "asymptomatic"))).dataset(encoding)
    alone(late.replace("typical", "typicl")).dataset(encoding)
    unknown, misspelt = told()
    assert "125 of 250 cells of 'pain'" in unknown
    assert option_in(unknown) == "#recode=pain:asymptomatic:NEW"
    assert option_in(misspelt) == "#recode=pain:typicl:typical"
    for frame, keys, option in (
        (late.rename(columns={"temp": "temperature"}), {}, "#rename=temperature:temp"),
        (late.replace("ill", "sick"), {}, "#recode=y:sick:ill"),
        (late.replace("ill", "sick"), {"class_names": ("ill", "well")}, "#recode=y:sick:ill"),
    ):
        with pytest.raises(UserError) as caught:
            alone(frame, **keys).dataset(encoding)
        assert option_in(caught.value.hint) == option


def test_a_new_column_or_class_is_a_case_for_bootstrap_change(told):
    encoding = alone(patients(1).assign(y=ill)).dataset().encoding
    late = patients(0).assign(y=ill)
    alone(late.assign(troponin=late.age / 7)).dataset(encoding)
    (note,) = told()
    assert "no such column; bootstrap change adds it once most sites have it" in note
    late.assign(y=every(2, "y", "cured")).to_csv("t.csv", index=False)
    with pytest.raises(UserError) as caught:
        read_data("t.csv", Plan(n=0, data="own", table=ROLES), "classes").dataset(encoding)
    assert caught.value.hint.endswith('["ill", "well", "cured"], and run bootstrap change')


def test_categories_beyond_the_limit_are_counted(told):
    frame = patients(0, 2000).assign(item=drawn(*(f"item-{number}" for number in range(220))))
    data = alone(frame).dataset()
    (listed,) = (column.categories for column in data.encoding.columns if column.name == "item")
    (note,) = told()
    assert f"{(~frame.item.isin(listed)).sum()} of 2,000 cells of 'item' are beyond" in note


@pytest.mark.parametrize("rows", [1, 3, 100])
@pytest.mark.parametrize(
    ("change", "option"),
    [
        ({}, None),
        ({"temp": lambda f: f.temp * 1.8 + 32}, "#convert=temp:0.555556:-17.7778"),
        ({"chol": lambda f: f.chol / 38.67}, "#convert=chol:38.67"),
        ({"temp": every(9, "temp", -999)}, "#missing=temp:-999"),
        ({"pain": every(9, "pain", "silent")}, "#recode=pain:silent:NEW"),
    ],
)
def test_rows_to_predict_are_checked(change, option, rows, told):
    card = card_of(alone(patients(1)).dataset())
    frame = patients(0, rows).drop(columns="y").assign(**change)
    frame.to_csv(file := Path("new.csv"), index=False)
    with collected_warnings() as notes:
        read_inputs(file, card)
    assert told() == notes
    assert list(map(option_in, notes)) == [option] * bool(option)
    model_inputs(frame, card)
    assert told() == [for_rows(note).replace("new.csv", "the inputs") for note in notes]


@pytest.mark.parametrize("as_json", [False, True])
def test_inspect_gives_the_notes_of_a_start(as_json, told):
    alone(patients(0).assign(temp=every(25, "temp", -9999), id=range(ROWS))).dataset()
    expected = told()
    inspect("t.csv", ROLES, None, toml=False, as_json=as_json)
    assert (told(), len(expected)) == (expected, 2)


def test_many_sites_get_few_notes(told):
    simulated([patients(i, 40).assign(temp=every(9, "temp", -999)) for i in range(12)])
    (note,) = told()
    assert "and 9 more: 60 of 480 cells of 'temp'" in note


def test_what_a_sample_has_found_is_counted_on_all_rows(told):
    alone(patients(0, 10_000)[["temp", "y"]].assign(temp=every(100, "temp", -999)))
    assert "100 of 10,000 cells" in told()[0]
