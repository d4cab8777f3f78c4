"""The common linear model in the columns' units."""

import pickle
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest

from panmesh import load_model
from peer.base.logs import collected_warnings
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.schema import Schema
from peer.data.encoding.layout import width_of
from peer.errors import UserError
from peer.export.learned import model_of_tensors
from peer.plan.tables.data import Encoding
from peer.tables.encoding.inputs import inputs_of
from peer.tables.export.coefficients import coefficients, table_of
from peer.tables.models.estimators import Linear

COLUMNS = [
    {"name": "age", "centre": 50, "scale": 12, "fill": 48, "indicator": True},
    {"name": "ward", "kind": "category", "categories": ["a", "b", "c"], "indicator": True},
    {"name": "pay", "centre": 900, "scale": 700, "indicator": True,
     "log": {"centre": 6, "scale": 0.8, "shift": 3}},
    {"name": "day", "kind": "date", "centre": 400.5, "scale": 200, "indicator": True},
    {"name": "smoker", "kind": "yes-no", "centre": 0.3, "scale": 0.5, "indicator": True},
]  # fmt: skip
LABELS = {
    "two": (2, {}),
    "three": (3, {}),
    "number": (1, {"target": {"centre": 70, "scale": 4}}),
    "logarithm": (1, {"target": {"scale": 9}, "log_target": {"centre": 2, "scale": 0.5}}),
}


def drawn(label, rng):
    """Return a card with every kind of column, and a random linear model of its inputs."""
    outputs, keys = LABELS[label]
    encoding = Encoding.model_validate({"columns": COLUMNS, **keys})
    width = sum(map(width_of, encoding.columns))
    task = "regression" if outputs == 1 else "classification"
    card = ModelCard("mlp", None, 0, Schema((width,), outputs), encoding=encoding, task=task)
    return card, Linear(rng.normal(size=(width, outputs)), rng.normal(size=outputs))


def terms_by_hand(cells):
    """Return the value [m] of each term for cells [m, columns], as a reader of the table would."""
    gaps = np.isnan(cells).T
    age, ward, pay, day, smoker = np.where(gaps.T, [48, 0, 900, 400, 0], cells).T
    return {
        ("", "intercept"): np.ones(len(cells)),
        ("age", "per unit"): age,
        ("age", "missing against 48"): gaps[0],
        ("ward", "'b' against 'a'"): ward == 1,
        ("ward", "'c' against 'a'"): ward == 2,
        ("ward", "missing against 'a'"): gaps[1],
        ("pay", "per unit"): pay,
        ("pay", "per unit of ln(x + 3)"): np.log(pay + 3),
        ("pay", "missing against 900"): gaps[2],
        ("day", "per day"): day,
        ("day", "sine of the year"): np.sin(2 * np.pi * day / 365.2425),
        ("day", "cosine of the year"): np.cos(2 * np.pi * day / 365.2425),
        ("day", "sine of the week"): np.sin(2 * np.pi * day / 7),
        ("day", "cosine of the week"): np.cos(2 * np.pi * day / 7),
        ("day", "missing against 1971-02-05"): gaps[3],
        ("smoker", "yes against no"): smoker,
        ("smoker", "missing against no"): gaps[4],
    }


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("label", LABELS)
def test_the_terms_add_up_to_the_linear_model(label, seed):
    rng = np.random.default_rng(seed)
    card, linear = drawn(label, rng)
    cells = rng.integers([20, 0, 100, 0, 0], [80, 3, 3000, 800, 2], (200, 5)).astype(float)
    cells[rng.random(cells.shape) < 0.2] = np.nan
    scores = linear.scores(inputs_of(cells.copy(), card.encoding), np)
    if target := card.encoding.log_target or card.target:
        expected = scores * target.scale + target.centre
    else:
        expected = np.log(scores[:, 1:] / scores[:, :1])
    table = table_of(linear, card)
    terms = terms_by_hand(cells)
    assert [*zip(table.column, table.term, strict=True)] == [*terms] * expected.shape[1]
    found = table.coefficient.to_numpy().reshape(-1, len(terms)) @ np.array([*terms.values()])
    np.testing.assert_allclose(found.T, expected, atol=2e-3)
    if label != "number":
        ratios = table["factor" if label == "logarithm" else "odds_ratio"]
        np.testing.assert_allclose(ratios, np.exp(table.coefficient))


def test_a_category_that_the_fit_left_out_is_marked_and_is_no_reference():
    card, linear = drawn("two", np.random.default_rng(0))
    linear.weight[8] = 0  # four numbers and four waves come before the first category
    table = table_of(linear, card)
    assert table[~table.estimated].term.tolist() == ["'a' against 'b'"]


def test_a_federation_finds_the_rule_of_its_table(source):
    table = load_model(source("sums-numbers")).coefficients()
    found = table.set_index(["column", "term"]).coefficient
    assert found["weight", "per unit"] == pytest.approx(2, abs=0.1)
    assert found["age", "per unit"] == pytest.approx(-1, abs=0.1)
    assert found["ward", "'west' against 'east'"] == pytest.approx(-8, abs=1)
    assert found["", "intercept"] == pytest.approx(-62, abs=5)


def test_every_form_of_a_model_has_the_same_odds_ratios(source, tmp_path):
    model = load_model(source("sums-classes"))
    expected = model.coefficients()
    odds = expected.set_index("column").odds_ratio
    assert set(expected["class"]) == {"top"} and odds["weight"] > 1 > odds["age"]
    model.export(file := str(tmp_path / "model.safetensors"))
    for other in (load_model(file), pickle.loads(pickle.dumps(model))):
        pd.testing.assert_frame_equal(other.coefficients(), expected)
    local = model.checkpoint.local
    before_blend = {name: local[name] for name in local if not name.startswith("final/")}
    pd.testing.assert_frame_equal(coefficients(model.card, before_blend), expected)


def test_a_site_with_another_unit_is_told_whose_unit_it_is(source):
    model = load_model(source("sums-numbers"))
    card = replace(model.card, dialect=Dialect(convert="weight:0.45"))
    with collected_warnings() as notes:
        coefficients(card, model.checkpoint.local)
    assert len(notes) == 1 and "in the federation's units" in notes[0]


@pytest.mark.parametrize("kind", ["fedavg-classes", "common-classes"])
def test_a_model_without_them_says_where_they_are(kind, source):
    with pytest.raises(UserError, match=r"hint: three or more sites .* state directory"):
        load_model(source(kind)).coefficients()


def test_stored_coefficients_of_another_shape_are_refused(source):
    model = load_model(source("sums-classes"))
    tensors = model.arrays | {"final/blend/common.bias": np.zeros(5)}
    with pytest.raises(ValueError, match="another shape"):
        model_of_tensors(model.card, tensors, model.checkpoint.plan, 1)
