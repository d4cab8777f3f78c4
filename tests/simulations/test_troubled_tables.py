"""Ordinary troubles of columns and labels cost an exported model no signal, or get a note."""

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import roc_auc_score

from peer.base.logs import collected_warnings
from peer.learning.blend.blend import shares_of
from tests.support.simulator.light import shrink_forests
from tests.support.troubled import LIMIT, Troubles, fit_sites, outcome_of

QUICK = {"rounds": 4, "training.steps": 4}


@pytest.fixture(autouse=True)
def _small_forests(monkeypatch, request):
    if "drawn" not in request.node.name:
        shrink_forests(monkeypatch, 8)


def plain(rng, rows):
    """Return a table whose label has a noise of 1, and the label without noise, scaled."""
    table = pd.DataFrame({"age": rng.integers(20, 90, rows), "sugar": rng.normal(100, 15, rows)})
    table["ward"] = rng.choice(["a", "b"], rows)
    z = (table.age - 55) / 40 + (table.sugar - 100) / 10 + (table.ward == "a") - 0.5
    return table.assign(y=50 + 3 * z + rng.normal(size=rows)), z.to_numpy()


def learn(make, folder, rows=300, **keys):
    """Return the models of three sites' tables, their notes, and new rows with their labels."""
    tables = [make(np.random.default_rng(site), rows, site) for site in range(3)]
    models, notes, _ = fit_sites(tables, folder, **QUICK | keys)
    new = make(np.random.default_rng(9), 2000, None)
    return models, notes, new.drop(columns="y"), new.y.to_numpy()


def rmse(model, x, y):
    return np.sqrt(np.square(model.predict(x) - y).mean())


def mostly_zero(rng, rows, site):
    table, _ = plain(rng, rows)
    days = (rng.random(rows) < 0.03) * rng.integers(1, 21, rows)
    return table.assign(days=days, y=table.y + 5 * days)


def many_orders(rng, rows, site):
    table, _ = plain(rng, rows)
    power = rng.normal(4, 1.5, rows)
    return table.assign(copies=np.ceil(10**power), y=table.y + 4 * power)


def far_offset(rng, rows, site):
    table, _ = plain(rng, rows)
    return table.assign(sugar=table.sugar + 2e9, y=table.y + 3e11)


def few_matter(rng, rows, site):
    table = pd.DataFrame(rng.normal(size=(rows, 300)).round(2)).add_prefix("g")
    return table.assign(y=3 * table.g7 - 2 * table.g200 + rng.normal(size=rows))


def long_tailed(rng, rows, site):
    table, z = plain(rng, rows)
    return table.assign(y=np.exp(6 + 0.8 * z + rng.normal(0, 0.3, rows)))


def often_zero(rng, rows, site):
    table, z = plain(rng, rows)
    return table.assign(y=(rng.logistic(size=rows) < 1.5 * z - 2.5) * rng.gamma(4, 200, rows))


@pytest.mark.ci("mostly_zero-models", "many_orders-sums", "far_offset-sums")
@pytest.mark.parametrize("share", ["models", "sums"])
@pytest.mark.parametrize("make", [mostly_zero, many_orders, far_offset])
def test_a_troubled_column_loses_no_signal_and_gets_no_note(make, share, tmp_path):
    models, notes, x, y = learn(make, tmp_path, share=share)
    assert [note for note in notes if "so rare" not in note] == []
    with collected_warnings() as said:
        assert max(rmse(model, x, y) for model in models) < 1.1
        for row in x.nlargest(3, x.columns[-1] if make is not far_offset else "age").index:
            models[0].predict(x.loc[[row]])
    assert not [note for note in said if "unit" in note]
    # The common models must have the signal, too, and not only each site's own.
    weights = [shares_of(model.checkpoint.local) for model in models]
    assert np.mean([sum(w for n, w in own.items() if "-linear" in n) for own in weights]) > 0.3


@pytest.mark.parametrize(("make", "told"), [(mostly_zero, "clips"), (far_offset, "lose digits")])
def test_another_plan_keeps_its_encoding_and_is_told_what_that_loses(make, told, tmp_path):
    (model, *_), notes, _, _ = learn(make, tmp_path, adaptive=False)
    assert not {"log", "double"} & {*model.card.encoding.model_dump_json().split('"')}
    assert all(column.clip is None for column in model.card.encoding.columns)
    assert notes and all(told in note and "adaptive = true" in note for note in notes)


def test_a_value_beyond_the_range_is_extrapolated_and_named(tmp_path):
    (model, *_), _, x, _ = learn(lambda rng, rows, _: plain(rng, rows)[0], tmp_path)
    rows = pd.DataFrame({"age": 55, "sugar": [100, 220, 340], "ward": "a"})
    with collected_warnings() as notes:
        model.predict(x)
        assert notes == []
        np.testing.assert_allclose(model.predict(rows), [51.5, 87.5, 123.5], rtol=0.05)
    (note,) = notes
    assert "2 of 3 values of 'sugar' are outside" in note and "220 in row 2" in note


def test_a_mistyped_label_and_a_mistyped_cell_are_named_and_do_no_harm(tmp_path):
    def mistyped(rng, rows, site):
        table, _ = plain(rng, rows)
        if site == 2:
            table.loc[7, "y"] *= 100
        if site == 1:
            table.loc[4, "sugar"] *= 100
        return table

    models, (label, cell), x, y = learn(mistyped, tmp_path)
    assert "line 609: the label 'y' is" in label and "left out of the training" in label
    assert "'sugar'" in cell and "line 306" in cell
    assert max(rmse(model, x, y) for model in models) < 1.15


@pytest.mark.parametrize("make", [long_tailed, often_zero])
def test_intervals_cover_the_highest_predictions_of_a_skewed_label(make, tmp_path):
    models, notes, x, y = learn(make, tmp_path)
    assert notes == []
    for model in models:
        predicted, (lower, upper) = model.predict(x), model.interval(x).T
        covered = (lower <= y) & (y <= upper)
        assert 0.84 < covered.mean() < 0.96 and lower.min() >= 0
        assert covered[predicted > np.quantile(predicted, 0.9)].mean() >= 0.8
    if make is long_tailed:
        assert models[0].card.encoding.log_target is not None
        assert max(np.log(model.predict(x) / y).std() for model in models) < 0.33
        assert all(abs(model.predict(x).mean() / y.mean() - 1) < 0.08 for model in models)


def test_a_percentage_stays_within_its_bounds(tmp_path):
    def percent(rng, rows, site):
        table, z = plain(rng, rows)
        return table.assign(y=(90 + 8 * z + rng.normal(0, 4, rows)).clip(0, 100).round(1))

    models, _, x, _ = learn(percent, tmp_path)
    for model in models:
        assert 99 < model.predict(x).max() <= 100 == model.interval(x).max()


def test_a_value_that_matters_and_is_too_rare_to_share_is_named(tmp_path):
    def rare(rng, rows, site):
        table, _ = plain(rng, rows)
        table.loc[:3, "ward"] = "icu"
        table.loc[4:7, "ward"] = "day care"
        return table.assign(y=table.y + 12 * (table.ward == "icu"))

    _, (note,), _, _ = learn(rare, tmp_path, rows=100)
    assert "'ward'" in note and "'icu'" in note and "day care" not in note


def test_the_far_labels_of_a_rare_event_are_not_taken_for_mistyped(tmp_path):
    def broken(rng, rows, site):
        table, _ = plain(rng, rows)
        table.loc[: 2 if site is not None else 50, "ward"] = "icu"
        return table.assign(y=table.y + 2000 * (table.ward == "icu"))

    models, notes, x, y = learn(broken, tmp_path)
    assert not [note for note in notes if "mistyped" in note]
    assert min(rmse(model, x, y) for model in models) < 10


def test_a_site_that_has_only_yes_and_no_takes_the_federations_third_answer(tmp_path):
    def paved(rng, rows, site):
        table, _ = plain(rng, rows)
        return table.assign(paved=rng.choice(["Y", "N", "P"][: 2 if site == 0 else 3], rows))

    (model, *_), _, x, y = learn(paved, tmp_path)
    assert model.columns.count("paved") == 2 and rmse(model, x, y) < 1.15


@pytest.mark.release
def test_the_few_columns_that_matter_are_found(tmp_path):
    models, _, x, y = learn(few_matter, tmp_path, rows=80)
    assert max(rmse(model, x, y) for model in models) < 1.15
    assert any("common-linear" in shares_of(model.checkpoint.local) for model in models)


def test_a_column_without_a_common_scale_is_told_and_learned_alone(tmp_path):
    def acid(rng, rows, site):
        table, t = plain(rng, rows)[0], rng.normal(size=rows)
        table = table.assign(ph=7.4 + t / 20, y=table.y + 4 * np.abs(t))
        return table.assign(ph=np.nan) if site == 2 else table

    models, notes, x, y = learn(acid, tmp_path, share="sums")
    assert any("'ph'" in note and "no common scale" in note for note in notes)
    assert max(rmse(model, x, y) for model in models[:2]) < 1.2


def test_a_site_of_one_class_ranks_rows_and_is_told_the_remedy(tmp_path):
    def ill(rng, rows, site):
        table, z = plain(rng, 3 * rows)
        table = table.assign(y=np.where(rng.logistic(size=3 * rows) < 2 * z, "ill", "well"))
        return (table[table.y == "well"] if site == 2 else table).head(rows)

    models, (note,), x, y = learn(ill, tmp_path)
    assert note.startswith("s2:") and "peer export --common" in note
    assert roc_auc_score(y == "ill", models[2].estimator().predict_proba(x)[:, 0]) > 0.9


@pytest.mark.release
def test_24_classes_get_trees(tmp_path):
    def grouped(rng, rows, site):
        x = rng.random((rows, 5))
        group = (4 * x[:, 0]).astype(int) * 6 + (3 * x[:, 1]).astype(int) * 2 + (x[:, 2] > 0.5)
        return pd.DataFrame(x).add_prefix("x").assign(y=[f"group {own}" for own in group])

    (model, *_), _, x, y = learn(grouped, tmp_path)
    assert model.estimator().score(x, y) > 0.9


@pytest.mark.ci("long_tailed")
@pytest.mark.parametrize("make", [many_orders, far_offset, long_tailed])
def test_an_onnx_file_has_the_adaptive_encoding_and_models(make, tmp_path):
    from onnx.reference import ReferenceEvaluator

    def bent(rng, rows, site):
        table = make(rng, rows, site)
        bend = np.abs(table.age - 50) / 8
        return table.assign(y=table.y * np.exp(bend / 2) if make is long_tailed else table.y + bend)

    (model, *_), _, x, y = learn(bent, tmp_path)
    assert any(name.endswith("linear/knot") for name in model.arrays)
    model.export(file := tmp_path / "model.onnx", "onnx")
    program = ReferenceEvaluator(str(file))
    (found,) = program.run(None, {program.input_names[0]: model.cells(x[:50])})
    np.testing.assert_allclose(found[:, 0], model.predict(x[:50]), rtol=0, atol=1e-3 * y.std())


@pytest.mark.ci("5")
@pytest.mark.parametrize("seed", [1, 2, 5, 8, 116])
def test_a_drawn_table_is_learned_nearly_as_well_as_by_pooling_or_told_why(seed, tmp_path):
    outcome = outcome_of(Troubles.of(seed), tmp_path)
    assert outcome.ratio <= LIMIT or outcome.names_a_cause
