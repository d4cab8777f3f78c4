"""No test row has been trained on, nor has its subject or its future."""

import numpy as np
import pandas as pd
import pytest

from peer.data.dataset.splits import keep_sides
from peer.data.loading.loading import read_data
from peer.plan import Plan

PLAN = Plan(n=2, data="own", method="auto", table={"label": "y"}, partition={"kind": "sites"})


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def table(seed, *, repeats=False, drifts=False):
    """Return shuffled rows whose labels follow the person in `ref`, the `date`, or both."""
    rng = np.random.default_rng(seed)
    each = int(rng.integers(4, 9)) if repeats else 1
    count = 150 * each if repeats else 400
    person = np.arange(count) // each
    day = 2 * person + np.arange(count) % each
    score = rng.normal(size=count)[person] + drifts * 6 * (person / person.max() - 0.5)
    frame = pd.DataFrame(rng.normal(size=(count, 3)).round(4), columns=[*"abc"])
    frame["date"] = np.datetime64("2022-01-01") + (day if drifts else rng.integers(0, 900, count))
    frame["y"] = np.where(score > 0, "ill", "well")
    if repeats:
        codes = rng.permutation(10_000)[person]
        frame["ref"] = codes if seed % 2 else [f"K{code:x}" for code in codes]
    return frame.sample(frac=1, random_state=seed, ignore_index=True)


def read(frame, options=""):
    frame.to_csv("t.csv", index=False)
    return read_data(f"t.csv#{options}", PLAN)


def sides(frame, options=""):
    (site,) = read(frame, options).sites
    assert len(site.test) >= len(frame) / 10
    return frame.iloc[site.train], frame.iloc[site.test]


@pytest.mark.parametrize("is_omitted", [False, True])
@pytest.mark.parametrize(("repeats", "drifts"), [(True, False), (False, True), (True, True)])
@pytest.mark.parametrize("seed", range(4))
def test_test_rows_are_of_new_persons_and_of_later_days(seed, repeats, drifts, is_omitted):
    options = ("omit=date" + "|ref" * repeats) * is_omitted
    train, test = sides(table(seed, repeats=repeats, drifts=drifts), options)
    assert not repeats or set(train.ref).isdisjoint(test.ref)
    assert (train.date.max() < test.date.min()) == drifts


@pytest.mark.parametrize("seed", range(4))
def test_keep_undoes_the_choice(seed):
    train, test = sides(table(seed, repeats=True), "keep=ref")
    assert set(train.ref) & set(test.ref)
    train, test = sides(table(seed, drifts=True), "keep=date")
    assert train.date.max() > test.date.min()


@pytest.mark.parametrize("split", ["drawn", "by the user", "in time"])
@pytest.mark.parametrize("seed", range(4))
def test_no_row_that_was_trained_on_is_ever_tested(seed, split):
    rng, whole = np.random.default_rng(seed), table(seed, drifts=split == "in time")
    whole = whole.sort_values("date", ignore_index=True)
    stored, encoding, trained = None, None, set()
    for size in (200, 300, 250, 400, 150, 400):
        frame, options = whole[:size].sample(frac=1, random_state=rng), ""
        if split == "by the user":
            frame["part"], options = rng.choice(["train", "test"], size), "split_column=part"
        dataset = read(frame, options).dataset(encoding)
        encoding = dataset.encoding
        dataset, stored = keep_sides(dataset, stored)
        trained |= {row.tobytes() for row in dataset.train_x}
        assert trained.isdisjoint(row.tobytes() for row in dataset.test_x), size
    assert len(dataset.test_x)


def test_a_row_keeps_its_side_under_another_scale():
    first = read(table(0)[:200]).dataset()
    _, stored = keep_sides(first, None)
    data = read(table(0))
    grown = data.dataset()
    assert grown.encoding.columns != first.encoding.columns
    dataset, _ = keep_sides(grown, data.rescaled_sides(stored, first.encoding, grown))

    def cells(x, encoding):
        return {*np.round(x[:, 0] * encoding.columns[0].scale + encoding.columns[0].centre, 4)}

    tested = cells(dataset.test_x.astype(float), grown.encoding)
    assert cells(first.test_x.astype(float), first.encoding) <= tested
    assert len(cells(first.train_x.astype(float), first.encoding) & tested) <= 1  # by chance
