"""The estimator by scikit-learn's rules, the order of its columns, and what a pickle keeps."""

import pickle
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import torch
from scipy import sparse
from sklearn.model_selection import cross_val_score
from sklearn.utils import estimator_checks

from panmesh import held_out, load_model
from peer.data.dataset.card import SiteTable
from peer.errors import UserError
from peer.export.answers.printing import prediction_cells
from peer.export.learned import model_of_tensors
from peer.plan import Plan
from peer.plan.tables.data import Scale
from peer.tables.export.columns import table_columns
from tests.peer.export.asking import ask, records, served
from tests.peer.export.kinds import COLUMNS, table
from tests.peer.export.test_every_way import dicts, run_torch
from tests.support.trained import trained

NUMBERS = ["weight", "pulse", "age"]


def of_numbers(folder, rows, task="regression", model=None):
    """Return a network that one site has trained on a table with the label y."""
    rows.to_csv(file := folder / "own.csv", index=False)
    plan = Plan(
        n=2,
        rounds=4,
        data="own",
        adaptive=True,
        model="custom" if model else "mlp",
        table={"label": "y"},
        task={"kind": task},
        training={"optimiser": "adamw", "lr": 0.01, "steps": 15, "batch": 32},
    )
    return trained(plan, str(file), model)[0]


def with_site(model, site):
    card = replace(model.card, site=site)
    return model_of_tensors(card, model.arrays, model.checkpoint.plan, model.checkpoint.t)


@pytest.fixture(scope="module")
def pressures(tmp_path_factory):
    return of_numbers(tmp_path_factory.mktemp("order"), table(0, 200)[[*NUMBERS, "y"]])


def test_an_array_in_the_order_of_the_table_scores_as_the_table(pressures):
    estimator = pressures.estimator()
    new = table(1, 100)
    expected = estimator.score(new[NUMBERS], new.y)
    assert expected > 0.85
    array = new[NUMBERS].to_numpy()
    for given in (array, torch.tensor(array), sparse.csr_array(array), [*map(tuple, array)]):
        with pytest.warns(UserWarning, match="in this order: weight, pulse, age;"):
            assert estimator.score(given, new.y) == expected
    with pytest.warns(UserWarning, match="in this order"):
        folds = cross_val_score(estimator, array, new.y, cv=2)
    np.testing.assert_array_equal(folds, cross_val_score(estimator, new[NUMBERS], new.y, cv=2))


def test_one_warning_points_at_the_caller(source):
    model = load_model(source("blend-numbers"))
    rows = table(1, 3)[COLUMNS]
    calls = [(own, model.cells(rows)) for own in (model.predict, model.scores, model.interval)]
    for method, array in (*calls, (model.estimator().predict, rows.to_numpy())):
        with pytest.warns(UserWarning) as caught:
            method(array)
        assert [own.filename for own in caught] == [__file__]


def test_a_stored_model_without_the_order_keeps_its_own(pressures):
    estimator = with_site(pressures, None).estimator()
    new = table(1, 20)
    assert [*estimator.feature_names_in_] == ["age", "pulse", "weight"]
    with pytest.warns(UserWarning, match="in this order: age, pulse, weight;"):
        found = estimator.predict(new[estimator.feature_names_in_].to_numpy())
    np.testing.assert_array_equal(found, pressures.predict(new))


def test_the_order_skips_unknown_names_and_ends_with_those_that_the_table_lacks(pressures):
    card = replace(pressures.card, site=SiteTable(order=("id", "Weight", "y", "pulse")))
    assert table_columns(card) == ["weight", "pulse", "age"]
    twice = replace(card.schema, features=("age", "pulse", "weight", "pulse"))
    renamed = replace(card.dialect, rename="kilos:weight")
    assert table_columns(replace(card, schema=twice, dialect=renamed)) == ["kilos", "pulse", "age"]


def test_held_out_rows_have_the_order_of_the_table(source):
    state = source("sums-classes")
    assert [*held_out(state, state.parent / "0.csv")[0].columns] == COLUMNS


# The other checks fit an estimator to new data of their own, or expect scikit-learn's errors.
# Those of subsets and of the rows' order ask for more digits than float32 has: test_every_way.py
# checks both within its precision.
@pytest.mark.parametrize(
    "check",
    [
        "check_estimator_cloneable",
        "check_estimator_repr",
        "check_estimator_tags_renamed",
        "check_valid_tag_types",
        "check_mixin_order",
        "check_no_attributes_set_in_init",
        "check_get_params_invariance",
        "check_do_not_raise_errors_in_init_or_set_params",
        "check_estimators_pickle",
        "check_estimators_overwrite_params",
        "check_dont_overwrite_parameters",
        "check_dict_unchanged",
        "check_f_contiguous_array_estimator",
        "check_pipeline_consistency",
    ],
)
@pytest.mark.filterwarnings("ignore:the array does not name")
def test_checks_of_scikit_learn(check, of_three_numbers):
    getattr(estimator_checks, check)("panmesh", of_three_numbers)


@pytest.fixture(scope="module", params=["classification", "regression"])
def of_three_numbers(request, tmp_path_factory):
    rows = pd.DataFrame(np.random.default_rng(0).uniform(0, 3, (80, 3)), columns=NUMBERS)
    y = rows.weight if request.param == "regression" else (rows.weight > 1.5).astype(int)
    model = of_numbers(tmp_path_factory.mktemp("checks"), rows.assign(y=y), request.param)
    return model.estimator().estimator


def test_a_pickle_knows_that_its_model_was_made_alone(source):
    model = load_model(source("local-numbers"))
    assert not pickle.loads(pickle.dumps(model)).is_made_alone
    model.checkpoint = replace(model.checkpoint, index=1, matcher={"made_alone": True})
    other = pickle.loads(pickle.dumps(model))
    assert other.is_made_alone
    assert (other.checkpoint.index, other.checkpoint.t) == (1, 3)


FROZEN = [1.0]


def partly_frozen(shape, classes):
    first = torch.nn.Linear(shape[0], 8).requires_grad_(False)
    first.bias.data.fill_(FROZEN[0])
    return torch.nn.Sequential(first, torch.nn.BatchNorm1d(8), torch.nn.Linear(8, classes))


def test_a_pickle_notices_other_frozen_weights(tmp_path, monkeypatch):
    rows = table(0, 60)[[*NUMBERS, "y"]]
    model = of_numbers(tmp_path, rows, model=f"{__name__}:partly_frozen")
    saved = pickle.dumps(model)
    np.testing.assert_array_equal(pickle.loads(saved).predict(rows), model.predict(rows))
    monkeypatch.setitem(globals(), "FROZEN", [2.0])
    with pytest.raises(UserError, match="does not fit what its factory makes now"):
        pickle.loads(saved)


def test_numbers_get_the_digits_of_their_label():
    values = np.array([1_700_000_012.3456])
    assert prediction_cells(values, None, Scale(centre=1.7e9, scale=20)) == [["1700000012.346"]]
    assert prediction_cells(values, None, Scale(centre=1.7e9, scale=1e9)) == [["1.7e+09"]]


def test_a_large_offset_loses_nothing_on_any_way(tmp_path):
    rows = table(0, 200)[[*NUMBERS, "y"]]
    rows = rows.assign(weight=rows.weight + 1.7e9, y=rows.y + 1.7e9)
    model = of_numbers(tmp_path, rows)
    expected = model.predict(rows)
    assert np.std(expected - rows.y) < 7
    assert model.cells(rows).dtype == np.float64
    assert model.inputs_text().startswith("takes float64")
    model.export(file := tmp_path / "model.safetensors", "safetensors")
    model.export(program := tmp_path / "model.pt2", "torch")
    written = records(f"predict {tmp_path / 'own.csv'} --state {file} --csv")
    with served(file) as port:
        sent = ask(port, dicts(rows[NUMBERS]))[1]["predictions"]
    for found in (
        [float(row["prediction"]) for row in written],
        [row["prediction"] for row in sent],
        run_torch(program, model.cells(rows))[0][:, 0],
    ):
        np.testing.assert_allclose(found, expected, rtol=0, atol=1e-3)
