"""No total sets apart a few rows, or fewer than three sites, by their gaps or categories."""

import numpy as np
import pytest

from peer.data.dataset.partition import deal
from peer.data.encoding.layout import Layout
from peer.data.loading.loading import read_data
from peer.masking.requests import Regrouped
from peer.tables.common import linear
from peer.tables.common.common import common_models
from peer.tables.common.site.summed import site_of
from tests.privacy.drawn import first_plan, patients, seeds


def tables(count=4):
    return [
        patients(i)[["age", "weight", "smoker", "ward", "diagnosis"]].copy() for i in range(count)
    ]


def dealt(frames, level):
    """Return the data set of some sites, and the rows that each gives to the sums."""
    for i, table in enumerate(frames):
        table.assign(part=["train"] * 100 + ["test"] * 20).to_csv(f"{i}.csv", index=False)
    keys = {"n": len(frames), "partition.kind": "sites", "table.split_column": "part"}
    plan = first_plan(level, **keys)
    dataset = read_data("?.csv", plan, dealt=True).dataset()
    return dataset, [site_of(plan, i, deal(dataset, plan, i, own=False)) for i in range(plan.n)]


@pytest.fixture
def summed_inputs(monkeypatch):
    """Return what runs a fit up to its sum of X'X, and returns that X [sites, rows, inputs + 1]."""
    seen, gram = [], linear._Problem.gram
    monkeypatch.setattr(linear._Problem, "gram", lambda own: seen.append(own.x) or gram(own))

    def run(program, answer=None):
        seen.clear()
        while not seen:
            answer = program.send(answer)
        return seen[0].reshape(-1, 100, seen[0].shape[1])

    return run


def program_of(sites, **options):
    return common_models(sites, 0, tuple(range(len(sites))), 1, **options)


def can_be_read(x, site, rows=slice(None)):
    """Tell whether the inputs combine to a mark of just these rows; X'X then holds their sum."""
    mark = np.zeros(x.shape[:2])
    mark[site, rows] = 1
    flat = x.reshape(mark.size, -1)
    weights = np.linalg.lstsq(flat, mark.ravel(), rcond=None)[0]
    return np.abs(flat @ weights - mark.ravel()).max() < 0.1


@pytest.mark.parametrize("level", [1, 2])
@pytest.mark.parametrize("seed", seeds(21))
def test_a_few_odd_cells_mark_nobody(seed, level, summed_inputs):
    rng = np.random.default_rng(seed)
    odd = [
        ("weight", None),
        ("ward", None),
        ("ward", "burns"),
        ("hiv", "yes"),
        ("flag", 1),
        ("on", 0),
        ("coded", 1),
    ]
    column, cell = odd[seed % len(odd)]
    frames = [table.assign(hiv="no", flag=0, on=1, coded=2) for table in tables()]
    site, rows = rng.integers(4), rng.choice(100, rng.choice([1, 1, 2, 9]), replace=False)
    frames[site].loc[rows, column] = cell
    x = summed_inputs(program_of(dealt(frames, level)[1]))
    assert not can_be_read(x, site, rows)
    assert can_be_read(x, *np.nonzero([table.smoker[:100] == "yes" for table in frames]))


@pytest.mark.parametrize("level", [1, 2])
@pytest.mark.parametrize("cells", ["abcd", "aaab", [0, 0, 0, 1], [1.5, 1.5, 1.5, None]])
def test_no_input_marks_a_site(cells, level, summed_inputs):
    frames = [table.assign(hospital=cell) for table, cell in zip(tables(), cells, strict=True)]
    x = summed_inputs(program_of(dealt(frames, level)[1]))
    assert not can_be_read(x, 3)


def test_the_network_lacks_the_rare_inputs_and_the_own_models_have_them():
    frames = [table.assign(hiv="no", flag=0) for table in tables()]
    frames[0].loc[:30, ["ward", "hiv"]] = "burns", "yes"
    frames[0].loc[0, "flag"] = 1
    for table in frames:
        table.loc[0, "age"] = None
        table.loc[:9, "weight"] = None
    dataset, _ = dealt(frames, 2)
    for encoding, is_own in ((dataset.encoding, False), (dataset.own_of(0).own, True)):
        gaps = {encoding.columns[at].name for at in Layout.of(encoding).indicators}
        assert gaps == ({"age", "weight"} if is_own else {"weight"})
        names = {column.name for column in encoding.columns}
        assert ("smoker" in names, "hiv" in names, "flag" in names) == (True, is_own, is_own)
        assert any("burns" in column.categories for column in encoding.columns) == is_own


def test_an_input_that_a_dropout_makes_rare_is_hidden_from_then_on(summed_inputs):
    frames = tables()
    for table in frames[1:]:
        table.loc[:4, "weight"] = None
    program = program_of(dealt(frames, 1)[1])
    assert can_be_read(summed_inputs(program), slice(1, 4), slice(5))
    assert not can_be_read(summed_inputs(program, Regrouped((0, 1, 2)))[:3], slice(1, 3), slice(5))
