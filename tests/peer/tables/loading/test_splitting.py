"""Subjects and copies stay on one side of a split, at all sites, and rows follow time."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from PIL import Image

from peer.base.logs import warn_once
from peer.data.dataset.partition import deal
from peer.data.dataset.splits import keep_sides, split
from peer.data.loading.loading import read_data
from peer.data.sources.images import picture_keys
from peer.learning.training.folds import folds
from peer.learning.training.schedule import validation
from peer.plan import Plan
from simulations.engine.pool import Engine

PLAN = Plan(n=2, data="own", method="auto", table={"label": "y"}, partition={"kind": "sites"})


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()


def people(count, seed=0):
    r = np.random.default_rng(seed)
    frame = pd.DataFrame(r.normal(size=(count, 3)).round(3), columns=["a", "b", "c"])
    return frame.assign(sex=r.choice(["F", "M"], count), y=r.choice(["ill", "well"], count))


def visits(ids, name="patient_id", each=4, seed=0):
    return people(len(ids) * each, seed).assign(**{name: np.repeat(ids, each)})


def read(frame, options="", name="t.csv"):
    if name.endswith("parquet"):
        frame.astype(dict.fromkeys("abc", "float32")).to_parquet(name)
    else:
        frame.to_csv(name, index=False)
    return read_data(f"{name}#{options}", PLAN)


def sides(frame, options="", name="t.csv"):
    (site,) = read(frame, options, name).sites
    return frame.iloc[site.train], frame.iloc[site.test]


def rows(frame):
    return set(zip(frame.a, frame.b, frame.c, strict=True))


@pytest.mark.parametrize(
    ("name", "ids"),
    [
        ("patient_id", [f"P{i}" for i in range(60)]),
        ("subject", range(1, 13)),
        ("MRN", range(700_000, 760_000, 1000)),
        ("customer", [f"{a}{b}" for a in "abcdef" for b in "uvwxyz"]),
        ("CowID", range(60)),
        ("pseudonym", [f"{i:x}z" for i in range(60)]),
        ("Patient No.", range(30)),
    ],
)
def test_a_repeating_identifier_keeps_its_rows_together(name, ids, caplog):
    frame = visits(ids, name)
    data = deal(read(frame).dataset(), PLAN.model_copy(update={"n": 1}), 0, own=True)
    train, test = sides(frame)
    assert len(test)
    assert not set(train[name]) & set(test[name])
    assert f"{name!r} names {len(ids)} subjects in {len(frame)} rows" in caplog.text
    held = validation(PLAN, 0, len(train), data.ties)
    for fitted, scored in [
        (np.setdiff1d(range(len(train)), held), held),
        *folds(PLAN, 0, data, 3, 999),
    ]:
        assert not set(train[name].iloc[fitted]) & set(train[name].iloc[scored])


@pytest.mark.parametrize(
    ("name", "ids", "options"),
    [
        ("shop", range(30), ""),
        ("product_id", range(30), ""),
        ("patient_age", range(30), ""),
        ("subject", ["art", "maths", "music", "physics", "sport", "latin"], ""),
        ("patient_id", range(30), "keep=patient_id"),
    ],
)
def test_a_category_or_a_kept_column_names_no_subjects(name, ids, options, caplog):
    train, test = sides(visits(ids, name, 8), options)
    assert set(train[name]) & set(test[name])
    assert "subjects" not in caplog.text


def test_an_omitted_subject_still_keeps_its_rows_together():
    frame = visits(range(30))
    train, test = sides(frame, "omit=patient_id")
    assert not set(train.patient_id) & set(test.patient_id)
    assert "patient_id" not in read(frame, "omit=patient_id").summary().model_dump_json()


def test_a_subject_has_one_side_at_all_sites_and_rows_without_one_are_alone(caplog):
    one = visits([*range(60), *[None] * 20], "who")
    other = visits([f"{i:03}" for i in range(20, 90)], "who", each=1, seed=1)
    (train, test), (others, tested) = (sides(own, "subject=who") for own in (one, other))
    assert not set(train.who) & set(tested.who.astype(int))
    assert not set(test.who) & set(others.who.astype(int))
    assert 5 < test.who.isna().sum() < 30
    assert "subjects" not in caplog.text


def test_subjects_that_share_a_copy_share_a_side():
    frame = visits(range(100), each=2)
    train, test = sides(pd.concat([frame, frame.assign(patient_id=frame.patient_id + 500)]))
    assert not rows(train) & rows(test)
    assert not set(train.patient_id) & set(test.patient_id)


@pytest.mark.parametrize("options", ["train_rows=42", "shard=1/3"])
def test_fewer_training_rows_are_whole_subjects(options):
    train, _ = sides(visits(range(60)), options)
    assert set(train.patient_id.value_counts()) == {4}
    assert len(train) == 40 or "shard" in options


def test_the_users_split_stays_and_its_danger_is_told(caplog):
    frame = visits(range(30)).assign(part=["train", "test", "train", "train"] * 30)
    assert len(sides(pd.concat([frame, frame.assign(part="train")]), "split_column=part")[1]) == 30
    assert "30 test rows share their 'patient_id' with training rows" in caplog.text
    assert "30 test samples equal a training sample" in caplog.text


@pytest.mark.parametrize("times", [2, 3, 10])
def test_copies_stay_on_one_side_and_are_counted(times, caplog):
    frame = pd.concat([people(110)] * times).assign(id=range(110 * times))
    train, test = sides(frame)
    assert not rows(train) & rows(test)
    assert 0.1 < len(test) / len(frame) < 0.3
    assert f"{110 * (times - 1)} of {110 * times:,} samples repeat another one;" in caplog.text


def test_a_row_has_one_side_in_every_file():
    everyone = people(300)
    found = [
        sides(everyone.sample(250, random_state=0).assign(id=range(250))),
        sides(everyone.sample(100, random_state=1).iloc[:, ::-1], name="t.parquet"),
        sides(everyone.sample(200, random_state=2).assign(ref=[f"R{i}" for i in range(200)])),
        sides(everyone.assign(origin=["north", "south"] * 150, row=[*range(150)] * 2)),
    ]
    train, test = (rows(pd.concat(own)) for own in zip(*found, strict=True))
    assert not train & test


def test_a_copy_in_another_unit_has_the_same_side_once_it_is_converted():
    frame = people(200).assign(a=lambda own: (37.4 + own.a).round(1))
    converted = sides(frame.assign(a=(frame.a * 1.8 + 32).round(1)), "convert=a:0.555556:-17.7778")
    assert list(converted[1].index) == list(sides(frame)[1].index)


def test_sites_with_common_rows_hold_out_nearly_the_same_for_validation():
    everyone, found = people(600), []
    for index, frame in enumerate((everyone[:500], everyone[100:])):
        local = read(frame)
        train, ties = (
            frame.iloc[local.sites[0].train],
            deal(local.dataset(), PLAN, 0, own=True).ties,
        )
        held = rows(train.iloc[validation(PLAN, index, len(train), ties)])
        found.append((held, rows(train) - held))
    for (held, _), (_, trained) in (found, found[::-1]):
        assert len(held & trained) < len(held) / 8


def test_the_laboratory_splits_a_site_as_its_peer_does(caplog):
    everyone = people(120)
    frames = {"north": everyone[:90], "south": everyone[30:]}
    both = pd.concat(own.assign(site=name) for name, own in frames.items())
    both.to_csv("all.csv", index=False)
    for site in read_data("all.csv#group=site", PLAN, dealt=True).sites:
        assert rows(both.iloc[site.test]) == rows(sides(frames[site.name])[1])
    assert "60 of 180 samples repeat another one;" in caplog.text


@pytest.mark.parametrize("seed", range(5))
def test_a_small_site_has_test_rows_and_trains_on_every_class(seed):
    train, test = sides(people(5, seed).assign(y=["a", "a", "a", "b", "c"]))
    assert set(train.y) == {"a", "b", "c"}
    assert len(test)


@pytest.mark.parametrize(("count", "flags", "echoes"), [(400, 4, 1), (30, 6, 1), (400, 4, 5)])
def test_few_distinct_rows_are_different_people(count, flags, echoes, caplog):
    r = np.random.default_rng(0)
    frame = pd.DataFrame(np.tile(r.integers(0, 2, (count, flags)), echoes)).add_prefix("x")
    (site,) = read(frame.assign(y=r.integers(0, 2, count))).sites
    assert (site.unit, len(site.test)) == (None, count // 5)
    assert "repeat" not in caplog.text


@pytest.mark.parametrize("width", [3, 100])
def test_copies_of_arrays_have_one_side_at_all_sites(width, caplog):
    x, found = np.random.default_rng(0).normal(size=(90, width)), []
    for chosen in (np.arange(180) % 60, np.arange(89, 20, -1)):
        np.savez("a.npz", x=x[chosen], y=chosen % 2)
        found.append(read_data("a.npz", Plan(n=2)).dataset())
    train, test = ({v for d in found for v in getattr(d, s)[:, 0]} for s in ("train_x", "test_x"))
    assert not train & test
    assert "120 of 180 samples repeat" in caplog.text


def test_copies_of_pictures_stay_on_one_side_in_any_format(caplog):
    r = np.random.default_rng(0)
    for number in range(20):
        image = Image.fromarray(r.integers(0, 255, (8, 8, 3), dtype="u1"))
        Path("f", "ab"[number % 2]).mkdir(parents=True, exist_ok=True)
        for suffix in ("png", "bmp"):
            image.save(f"f/{'ab'[number % 2]}/{number}.{suffix}")
    for dealt in (False, True):
        data = read_data("images:f", Plan(n=2), dealt=dealt).dataset()
        assert not {x.tobytes() for x in data.train_x} & {x.tobytes() for x in data.test_x}
    assert "20 of 40 samples repeat" in caplog.text
    keys = picture_keys(["f/a/0.png", "f/a/0.bmp", "f/a/2.png"])
    assert keys[0] == keys[1] != keys[2]


def test_dealt_tables_are_drawn_by_place():
    frame = people(100)
    frame.to_csv("t.csv", index=False)
    data = read_data("t.csv#label=y", Plan(n=2), dealt=True)
    y = (frame.y == "well").to_numpy(int)
    assert np.array_equal(data.sites[0].test, split(y, 0 * y, 0.2, 0, "")[1])
    assert deal(data.dataset(), Plan(n=2), 0, own=False).train_unit is None


def test_new_rows_join_the_stored_side_of_their_subject():
    first = visits(range(50), each=1)
    options = "subject=patient_id&standardise=no"
    before, stored = keep_sides(read(first, f"{options}&test=0.5").dataset(), None)
    grown = pd.concat([visits(range(50), each=2, seed=1), first])
    after, _ = keep_sides(read(grown, options).dataset(before.encoding), stored)
    assert np.array_equal(after.train_x[: len(before.train_x)], before.train_x)
    assert len(after.test_y) == 3 * len(before.test_y)
    assert not set(after.train_unit) & set(after.test_unit)


def months():
    month = np.arange(120)
    part = np.where(month < 84, "train", "test")
    return people(120).assign(year=2010 + month // 12, month=month % 12 + 1, part=part)


@pytest.mark.parametrize(
    ("change", "options"),
    [
        (lambda f: f.sample(frac=1, random_state=0), "split_by_time=year|month&omit=part"),
        (lambda f: f.sample(frac=1, random_state=0), "split_column=part"),
        (
            lambda f: f.assign(
                year=[f"{y}-{m:02}-01" for y, m in zip(f.year, f.month, strict=True)]
            )[::-1],
            "split_column=part",
        ),
        (lambda f: f.drop(columns=["year", "month"]), "split_column=part"),
    ],
)
def test_rows_follow_time_where_the_test_rows_do(change, options):
    frame = change(months())
    (site,) = read(frame, options).sites
    assert site.in_time
    assert frame.index[np.concatenate([site.train, site.test])].tolist() == [*range(120)]


@pytest.mark.parametrize(
    "change",
    [
        lambda f: f.assign(part=np.random.default_rng(0).permutation(f.part)),
        lambda f: f.sample(frac=1, random_state=0).assign(part=f.part.to_numpy()),
        lambda f: f.drop(columns=["year", "month"]).sort_values(["part", "y"], ascending=False),
    ],
)
def test_other_split_columns_say_nothing_of_time(change):
    assert not read(change(months()), "split_column=part").sites[0].in_time


def test_the_engine_has_the_ties_of_a_device():
    for name, frame in (("north", visits(range(30))), ("south", people(120, 1))):
        part = (
            ["train"] * 90 + ["test"] * 30
            if name == "south"
            else (["test"] * 4 + ["train"] * 8) * 10
        )
        frame.assign(part=part).to_csv(f"{name}.csv", index=False)
    spec = "north.csv|south.csv#split_column=part"
    dataset = read_data(spec, PLAN, dealt=True).dataset()
    with Engine(PLAN, data=spec, workers=0) as engine:
        for index in range(2):
            ties = deal(dataset, PLAN, index, own=False).ties
            found = engine.at_learner(index, lambda learner: learner.whole.ties)
            assert found.in_time == ties.in_time == bool(index)
            assert np.array_equal(found.unit, ties.unit)
