"""A known rule comes back from the common linear model, in the columns' own units."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset, Schema
from peer.data.loading.loading import read_data
from peer.masking.requests import in_one_place
from peer.plan import Plan
from peer.plan.tables.data import ColumnEncoding, Encoding, LogScale, Scale
from peer.tables.common.linear import linear_model
from peer.tables.common.rare import rare_inputs
from peer.tables.common.rows import FOLDS, Rows, Site
from peer.tables.common.site.summed import estimator_of
from peer.tables.encoding.inputs import cells_of, inputs_of
from peer.views.report.tables.contrasts import OwnColumn, own_columns
from peer.views.report.tables.effects import MOST_EFFECTS, of_weights
from tests.support.tables import card_of

ROWS = 6000


def listed(page: Any) -> dict[tuple[str, str], float]:
    return {(row.column, row.change): row.value for row in page["rows"]}


def fitted(encoding: Encoding, cells: Any, outputs: Any, names: Any = None) -> Any:
    """Return the effects of the linear model that gives exactly these outputs [m, k]."""
    x = inputs_of(cells.copy(), encoding).astype(float)
    weight = np.linalg.lstsq(np.column_stack([x, np.ones(len(x))]), outputs, rcond=1e-6)[0][:-1]
    schema = Schema(shape=x.shape[1:], classes=outputs.shape[1], class_names=names)
    task = "classification" if names else "regression"
    card = ModelCard("mlp", None, 0, schema, encoding=encoding, task=task)
    columns = [OwnColumn(c, c.name, own) for c, own in zip(encoding.columns, cells.T, strict=True)]
    return of_weights(weight, card, columns, np.array([1, 1, 0]))


def summed_weights(dataset: Dataset) -> Any:
    """Return the common linear model's weights, of three sites that share the training rows."""
    members = (0, 1, 2)
    sites = []
    for at in members:
        x, y = dataset.train_x[at::3], dataset.train_y[at::3]
        fold = np.arange(len(y)) % FOLDS
        sites.append(Site(at, x, y, fold, np.ones(len(y)), 1, encoding=dataset.encoding))
    hidden = in_one_place(rare_inputs(sites, members))
    rows = Rows([*map(hidden.applied_to, sites)], members, 0, 1)
    return estimator_of(in_one_place(linear_model(rows)), 1).weight


def test_a_federation_finds_the_rule_in_a_sites_names_and_units(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    pounds = rng.normal(160, 20, ROWS).round()
    ward = rng.choice(["E", "west", "north"], ROWS, p=[0.3, 0.5, 0.2])
    ward[:8] = "annex"
    smokes = rng.random(ROWS) < 0.4
    is_gap = rng.random(ROWS) < 0.2
    cost = 3 * pounds + 80 * (ward == "E") - 50 * smokes + 40 * is_gap + rng.normal(900, 5, ROWS)
    frame = {
        "lbs": pounds,
        "ward": ward,
        "smoker": np.where(smokes, "yes", "no"),
        "pulse": np.where(is_gap, np.nan, rng.normal(70, 10, ROWS).round()),
        "cost": cost,
    }
    pd.DataFrame(frame).to_csv(tmp_path / "mine.csv", index=False)
    data = f"{tmp_path / 'mine.csv'}#rename=lbs:weight&convert=weight:0.4536&recode=ward:E:east"
    plan = Plan(n=3, method="auto", table={"label": "cost"}, task={"kind": "regression"})
    local = read_data(data, plan, "number", dealt=True)
    dataset = local.dataset(quiet=True)
    (site,) = local.sites
    encoding = dataset.encoding
    columns = own_columns(site, encoding.columns, cells_of(site.table, site.train, encoding))
    card = replace(card_of(dataset), task="regression")
    page = of_weights(summed_weights(dataset), card, columns, dataset.train_y)
    assert page["unknown"] == [("ward", "'annex' against 'west'")]
    assert listed(page) == pytest.approx(
        {
            ("ward", "'east' (here 'E') against 'west'"): 80,
            ("lbs", "20 more"): 60,
            ("smoker", "yes against no"): -50,
            ("pulse", "missing against 70"): 40,
            ("pulse", "10 more"): 0,
            ("ward", "'north' against 'west'"): 0,
        },
        abs=2,
    )
    assert [row.column for row in page["rows"][:4]] == ["ward", "lbs", "smoker", "pulse"]


def test_a_hidden_input_is_not_shown_as_no_effect() -> None:
    ward = ColumnEncoding(name="ward", kind="category", categories=("a", "b", "mine"))
    dose = ColumnEncoding(name="dose", centre=3, indicator=True)
    encoding = Encoding(columns=(dose, ward, ColumnEncoding(name="rare", kind="yes-no")))
    cells = np.array([[1, 2, 0], [2, 2, 0], [2, 2, 0], [2, 1, 0], [4, 1, 1], [4, 0, 0]], float)
    base = inputs_of(np.array([[3, -1, 0.0]]), encoding)
    changed = inputs_of(np.array([[4, -1, 0], [3, 0, 0], [3, 1, 0.0]]), encoding)
    weight = (changed - base).T @ np.array([[2], [5], [1.0]]) + 1e-15
    card = ModelCard("mlp", None, 0, Schema((6,), 1), encoding=encoding, task="regression")
    columns = [OwnColumn(c, c.name, own) for c, own in zip(encoding.columns, cells.T, strict=True)]
    page = of_weights(weight, card, columns, np.zeros(0))
    assert listed(page) == pytest.approx({("ward", "'a' against 'b'"): 4, ("dose", "1 more"): 2})
    assert page["unknown"] == [
        ("dose", "missing against 2"),
        ("ward", "'mine' against 'b'"),
        ("rare", "yes against no"),
    ]


def test_a_doubling_and_a_large_offset_change_a_long_tailed_label_by_per_cents() -> None:
    rng = np.random.default_rng(0)
    days = np.tile([1, 2, 4, 9, 60], 40)
    clock = rng.normal(0, 20, 200)
    columns = (
        ColumnEncoding(name="days", centre=10, scale=20, log=LogScale(centre=1, scale=1.5)),
        ColumnEncoding(name="clock", centre=1.7e9, scale=20),
    )
    label = LogScale(centre=5, scale=2)
    encoding = Encoding(columns=columns, target=Scale(scale=900), log_target=label, double=True)
    outputs = (np.log(days) / 2 - clock / 100)[:, None] / label.scale
    page = fitted(encoding, np.column_stack([days, 1.7e9 + clock]), outputs)
    wanted = {("days", "a doubling, from 4 to 8"): 2**0.5 - 1, ("clock", "20 more"): np.expm1(-0.2)}
    assert page["kind"] == "share"
    assert listed(page) == pytest.approx(wanted, abs=1e-4)


def test_a_date_has_a_trend_and_a_best_weekday() -> None:
    days = np.arange(19_000.0, 20_001)
    encoding = Encoding(
        columns=(ColumnEncoding(name="seen", kind="date", centre=19_500, scale=290),)
    )
    sunday = 3  # 4 January 1970
    outputs = days / 364 + np.cos(2 * np.pi * (days - sunday) / 7)
    found = listed(fitted(encoding, days[:, None], outputs[:, None]))
    assert found["seen", "a year later"] == pytest.approx(1, abs=0.01)
    assert found["seen", "weekday: Sunday against Wednesday"] == pytest.approx(1.9, abs=0.02)


def test_odds_ratios_of_two_classes_and_of_many() -> None:
    smoker = np.array([[0.0], [1.0]])
    encoding = Encoding(columns=(ColumnEncoding(name="smoker", kind="yes-no", scale=0.5),))
    two = fitted(encoding, smoker, smoker * np.log([1, 3]), ("well", "ill"))
    assert two["positive"] == "ill"
    assert listed(two) == pytest.approx({("smoker", "yes against no"): 3})
    many = fitted(encoding, smoker, smoker * np.log([1, 2, 12]), ("a", "b", "c"))
    assert many["against"] == "b"
    assert {row.outcome: row.value for row in many["rows"]} == pytest.approx({"c": 6, "a": 0.5})


def test_a_wide_table_lists_its_largest_effects() -> None:
    cells = np.random.default_rng(0).normal(size=(400, 100))
    encoding = Encoding(columns=tuple(ColumnEncoding(name=f"x{at}") for at in range(100)))
    page = fitted(encoding, cells, cells @ np.arange(1, 101)[:, None])
    assert [row.column for row in page["rows"]] == [f"x{99 - at}" for at in range(MOST_EFFECTS)]
    assert page["more"] == 100 - MOST_EFFECTS
