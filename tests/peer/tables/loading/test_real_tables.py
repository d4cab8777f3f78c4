"""Tables as sites have them: variants of a file, labels, splits, and sites."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from peer.data.dataset.partition import deal
from peer.data.dataset.splits import keep_sides
from peer.data.loading.loading import read_data
from peer.data.sources import functions
from peer.errors import UserError
from peer.plan import Plan
from tests.support.predicting import model_inputs, read_inputs
from tests.support.tables import card_of, clinic, read


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def saved(frame, name="t.csv", **options):
    frame.to_csv(name, **({"index": False} | options))
    return name


def load(spec, targets="classes", dealt=False, **keys):
    return read_data(spec, Plan(**({"n": 2, "data": "own"} | keys)), targets, dealt=dealt).dataset()


def numbered(labels, **columns):
    return pd.DataFrame({"x": np.arange(len(labels)) / 8192, "y": labels, **columns})


VARIANTS = {
    "german": lambda f: saved(f, sep=";", decimal=",", encoding="cp1252", date_format="%d.%m.%Y"),
    "utf-16": lambda f: saved(f, sep="\t", encoding="utf-16", na_rep="?"),
    "index": lambda f: saved(f, index=True),
    "headers": lambda f: saved(f.rename(columns={"ward": " WARD", "state": "State"}).iloc[:, ::-1]),
    "booleans": lambda f: saved(f.assign(smoker=f.smoker == "yes")),
    "title": lambda f: (
        Path("t.csv").write_text(f"Visits\n\n{f.to_csv(index=False)},,,,,,,,,\n") and "t.csv"
    ),
    "xlsx": lambda f: f.to_excel("t.xlsx", index=False, startrow=2) or "t.xlsx",
    "parquet": lambda f: f.to_parquet("t.parquet") or "t.parquet",
}


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize(("label", "targets"), [("state", "classes"), ("cost", "number")])
def test_a_variant_gives_the_samples_of_the_clean_file(variant, label, targets):
    clean = load(f"{saved(clinic(0), 'clean.csv')}#label={label}", targets)
    file = VARIANTS[variant](clinic(0))
    found = load(f"{file}#label={label}", targets)
    for part in ("train_x", "train_y", "test_x", "test_y"):
        np.testing.assert_array_equal(getattr(found, part), getattr(clean, part))
    inputs = [read_inputs(Path(name), card_of(clean)) for name in (file, "clean.csv")]
    np.testing.assert_array_equal(*inputs)


def test_rows_without_a_header_may_lack_their_label():
    frame = clinic(0)[["state", "age", "ward", "cost"]]
    card = card_of(load(f"{saved(frame, header=False)}#label=1"))
    wanted = read_inputs(Path("t.csv"), card)
    nameless = pd.read_csv("t.csv", header=None)
    np.testing.assert_array_equal(model_inputs(nameless, card), wanted)
    for rows in (80, 1):
        saved(frame.iloc[:rows, 1:], header=False)
        np.testing.assert_array_equal(read_inputs(Path("t.csv"), card), wanted[:rows])


def test_data_frames_go_by_their_names(monkeypatch):
    frame = clinic(0)[["ward", "age", "state"]]
    x, y = frame[["ward", "age"]], frame.state

    def given(result, options=""):
        monkeypatch.setattr(functions, "import_data_function", lambda *_: lambda: result)
        return read_data(f"mine:data{options}", Plan(n=2))

    first = given((x, y)).dataset()
    assert (first.features, first.class_names) == (("ward", "age"), ("ill", "well"))
    for other in (given((x[["age", "ward"]], y)), given(frame, "#label=state")):
        np.testing.assert_array_equal(other.dataset(first.encoding).train_x, first.train_x)
    parted = given((x[:70], y[:70], x[70:][["age", "ward"]], y[70:])).dataset()
    assert parted.test_y.tolist() == (y[70:] == "well").tolist()
    assert given((x[["age"]].to_numpy(), y)).dataset().class_names == ("ill", "well")


@pytest.mark.parametrize(
    ("labels", "option", "names", "numbers"),
    [
        (["in order", "in\u00a0order", "worn"], "", ("in order", "worn"), [0, 0, 1]),
        (["+", "-"], "", ("+", "-"), [0, 1]),
        (["None", "mild"], "", ("None", "mild"), [0, 1]),
        (["ill", "well"], "&positive=ill", ("well", "ill"), [1, 0]),
        ([0, 1, 4], "&positive=>0", ("0", "1"), [0, 1, 1]),
        (["a", "b", "c"], "&positive=a|c", ("0", "1"), [1, 0, 1]),
    ],
)
def test_labels(labels, option, names, numbers):
    samples = read(f"{saved(numbered(labels * 5))}#label=y{option}")
    assert (samples.class_names, samples.train[1].tolist()) == (names, numbers * 5)


@pytest.mark.parametrize(
    ("labels", "warning"),
    [
        (["ok"] * 98 + ["worn"] * 2, 'class_weights = "balanced"'),
        (["ok"] * 98 + ["worn"] * 2, "no test sample is of class worn"),
        (
            ["ok", "worn", "Totl"] + ["ok", "worn"] * 9,
            "line 4: the federation's classes (ok, worn) lack",
        ),
        (["ok", "OK", "worn"] * 5, "differ only in letter case"),
        (list(range(30)) * 2, 'kind = "regression"'),
    ],
)
def test_labels_that_would_mislead(labels, warning, caplog):
    load(f"{saved(numbered(labels))}#label=y")
    assert warning in caplog.text


def test_a_plan_with_a_table_takes_labels_in_any_letter_case():
    file = saved(numbered(["ill", "ill", "ILL", "AA", "Aa"] * 2))
    samples = read(file, table={"label": "y"})
    assert (samples.class_names, samples.train[1].tolist()) == (
        ("AA", "Aa", "ill"),
        [2, 2, 2, 0, 1] * 2,
    )


def test_one_class_needs_the_plans_names():
    spec = f"{saved(numbered(['ok'] * 9))}#label=y"
    with pytest.raises(UserError, match="one class only") as caught:
        load(spec)
    assert "class_names" in caught.value.hint
    assert set(load(spec, class_names=["worn", "ok"]).train_y) == {1}


def test_a_split_by_time_tests_on_the_latest_moments():
    frame = numbered([0, 1] * 10, year=[2024] * 10 + [2023] * 10, month=[5, 1, 2, 3, 4] * 4)
    data = read_data(f"{saved(frame)}#label=y&split_by_time=year|month&omit=year", Plan(n=2))
    assert data.sites[0].test.tolist() == [4, 9, 0, 5]
    assert data.dataset().features == ("month", "x")


def test_months_written_with_a_point_are_ordered_by_year():
    frame = numbered([0, 1] * 12, when=[f"{m:02}.{y}" for y in (2020, 2021) for m in range(1, 13)])
    data = read_data(f"{saved(frame)}#label=y&split_by_time=when", Plan(n=2))
    assert data.sites[0].test.tolist() == [19, 20, 21, 22, 23]


def test_a_site_at_another_index_is_warned(caplog):
    plan = Plan(n=2, partition={"kind": "sites", "names": ["s", "t"]})
    read_data(f"{saved(clinic(0))}#label=state", plan, index=0)
    assert "start it with --index 1" in caplog.text


def test_a_split_column_holds_train_or_test():
    frame = numbered([0, 1, 0, 1], part=["Train", "train", "TEST", "valid"])
    with pytest.raises(UserError, match="line 5: 'valid' in column 'part' is neither"):
        load(f"{saved(frame)}#label=y&split_column=part")
    assert (
        len(load(f"{saved(frame.replace('valid', 'train'))}#label=y&split_column=part").test_y) == 1
    )


@pytest.mark.parametrize("partition", [{"kind": "sites"}, {"kind": "natural", "clusters": 3}])
def test_sites_keep_their_order_sizes_and_class_shares(partition):
    frame = numbered((np.arange(8021) % 20 == 0) * 1, site=[10] * 8000 + [2] * 20 + [33])
    plan = Plan(n=3, data="own", partition=partition)
    data = read_data(f"{saved(frame)}#label=y&group=site", plan, dealt=True).dataset()
    small, large, single = (deal(data, plan, index, own=False) for index in range(3))
    assert data.groups == ("2", "10", "33")
    # A site goes by the content of its rows; a table that all peers have is cut exactly.
    sizes = [18, 6432, 1] if partition["kind"] == "sites" else [16, 6400, 1]
    assert [len(own.train_y) for own in (small, large, single)] == sizes
    share = 73 / 1568 if partition["kind"] == "sites" else 0.05
    assert large.test_y.mean() == pytest.approx(share, abs=0.002)


def test_mixed_groups_are_warned_of(caplog):
    load(f"{saved(clinic(0))}#label=state&group=ward", dealt=True)
    assert "the rows of 3 groups are mixed" in caplog.text


def test_a_row_keeps_its_side_when_the_file_changes(caplog):
    frame = numbered([0, 1] * 80)
    first, sides = keep_sides(load(f"{saved(frame[:100])}#label=y&standardise=no"), None)
    assert "changed" not in caplog.text
    for rows in (frame[10:120], pd.concat([frame, frame[:30]]).sample(frac=1, random_state=0)):
        fresh = load(f"{saved(rows)}#label=y&standardise=no")
        data, sides = keep_sides(fresh, sides)
        assert not set(data.test_x.flat) & set(first.train_x.flat)
        assert set(first.test_x.flat) & set(rows.x) <= set(data.test_x.flat)
        assert len(data.train_y) + len(data.test_y) == len(rows)
        np.testing.assert_array_equal(keep_sides(fresh, sides)[0].train_x, data.train_x)
    assert "20 samples are new, 10 are gone" in caplog.text
