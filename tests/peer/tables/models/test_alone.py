"""Alone means alone: on a site's own columns, scales and categories, whatever the others have."""

import json
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.numpy import load_file

from peer import Plan, load_model
from peer.base.sources import Sources
from peer.data.loading.loading import read_data
from peer.export.learned import model_of_tensors
from peer.learning.blend.access import concluded, summary_of
from peer.learning.blend.summary import pool
from peer.learning.blend.weighing.weights import Advice
from peer.learning.build import prepare
from peer.learning.learner import local_state, restore, tensors_of
from peer.tables.encoding.inputs import inputs_of
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from tests.support.bootstrapped import federate

PLAN = Plan(
    n=3, rounds=4, method="auto", data="own", task={"kind": "regression"},
    table={"label": "y", "split_column": "part"},
    partition={"kind": "sites", "names": ["0", "1", "2"]},
    training={"optimiser": "adamw", "lr": 0.02, "steps": 10, "batch": 32},
)  # fmt: skip
ODD = 2
"""The site whose table differs."""


def patients(seed, count=650):
    """Return rows whose label has a noise of 1; the first 150 are for training."""
    rng = np.random.default_rng(seed)
    temp, sex = rng.normal(37.4, 0.8, count).round(1), rng.choice(["F", "M"], count)
    age = rng.integers(25, 90, count)
    y = 8 * (temp - 37.4) + 6 * (sex == "M") + 0.1 * age + rng.normal(size=count)
    part = np.where(np.arange(count) < 150, "train", "test")
    return pd.DataFrame({"age": age, "temp": temp, "sex": sex, "y": y.round(2), "part": part})


def with_effect(rows, name, values, effect):
    return rows.assign(**{name: values, "y": (rows.y + effect).round(2)})


def with_lactate(rows):
    lactate = np.random.default_rng(len(rows)).normal(4, 1, len(rows)).round(2)
    return with_effect(rows, "lactate", lactate, 4 * lactate - 16)


def with_wards(rows):
    ward = np.arange(len(rows)) % 38  # four training rows each: too few for a summary
    return with_effect(rows, "ward", [f"w{own}" for own in ward], 10 * np.sin(ward))


ODDITIES = {
    "fahrenheit": lambda rows: rows.assign(temp=(rows.temp * 1.8 + 32).round(1)),
    "larger values": lambda rows: rows.assign(age=rows.age * 300 + 20_000),
    "own column": with_lactate,
    "coded": lambda rows: rows.assign(sex=rows.sex.map({"M": 1, "F": 2})),
    "own words": lambda rows: rows.assign(sex=rows.sex.map({"M": "man", "F": "woman"})),
    "rare categories": with_wards,
}


def write(folder, odd, others=lambda rows: rows):
    for index in range(3):
        rows = (odd if index == ODD else others)(patients(index))
        rows.to_csv(folder / f"{index}.csv", index=False)
    return f"{folder}/*.csv"


def finish(spec, plan=PLAN):
    """Average all sites' models, which trusts the odd one most. Return learners, models, card."""
    data = read_data(spec, plan, "number", dealt=True).dataset(quiet=True)
    learners, cards = zip(
        *(prepare(plan, i, dealt=True, dataset=data) for i in range(3)), strict=True
    )
    model = learners[0].initial()
    for t in range(1, plan.rounds + 1):
        model = np.mean([learner.fit(model, t) for learner in learners], axis=0)
    advice = Advice(pool(map(summary_of, learners)))
    return learners, [concluded(learner, model, advice) for learner in learners], cards[0]


def verdicts(spec, plan=PLAN):
    learners, models, _ = finish(spec, plan)
    return [own.evaluate(model).verdict for own, model in zip(learners, models, strict=True)]


@pytest.mark.parametrize("oddity", ODDITIES)
def test_a_site_whose_data_do_not_fit_loses_nothing(oddity, tmp_path):
    learners, models, card = finish(write(tmp_path, ODDITIES[oddity]))
    found = [own.evaluate(model).verdict for own, model in zip(learners, models, strict=True)]
    assert found[ODD].alone < 1.5
    assert all(verdict.federated <= 1.03 * verdict.alone for verdict in found)

    tensors = tensors_of(learners[ODD], models[ODD])
    model_of_tensors(card, tensors, PLAN.digest, 4).export(
        tmp_path / "m.safetensors", "safetensors"
    )
    rows = pd.read_csv(tmp_path / f"{ODD}.csv").query("part == 'test'")
    errors = load_model(tmp_path / "m.safetensors").predict(rows) - rows.y
    assert np.sqrt(np.square(errors).mean()) == pytest.approx(found[ODD].federated, rel=1e-4)


def test_a_model_keeps_its_rules_when_a_restart_brings_others(tmp_path):
    learners, models, card = finish(spec := write(tmp_path, ODDITIES["fahrenheit"]))
    tensors, rows = tensors_of(learners[ODD], models[ODD]), pd.read_csv(tmp_path / f"{ODD}.csv")
    rule = {"convert": "temp:5/9:-160/9"}
    mended = replace(card, dialect=replace(card.dialect, **rule))
    before, after = (model_of_tensors(own, tensors, PLAN.digest, 4) for own in (card, mended))
    np.testing.assert_array_equal(after.predict(rows), before.predict(rows))

    data = read_data(f"{spec}#convert={rule['convert']}@{ODD}", PLAN, "number", dealt=True)
    assert [dict(own.rules) for own in data.dataset(quiet=True).own] == [{}, {}, rule]


def test_the_model_alone_is_the_same_beside_any_others(tmp_path):
    def far(rows):
        return ODDITIES["own words"](rows).assign(temp=rows.temp * 1000, y=rows.y * 500 + 1e4)

    alike = verdicts(write(tmp_path, with_lactate, with_lactate))[ODD]
    unlike = verdicts(write(tmp_path, with_lactate, far))[ODD]
    assert unlike.alone == pytest.approx(alike.alone, rel=1e-2)
    assert unlike.is_own_only
    assert unlike.federated == unlike.alone


def test_a_site_with_far_smaller_labels_is_not_drowned(tmp_path):
    spec = write(tmp_path, lambda rows: rows.assign(y=rows.y / 100), lambda rows: rows)
    assert all(verdict.federated <= 1.03 * verdict.alone for verdict in verdicts(spec))


def test_a_site_of_a_dozen_rows_falls_back_too(tmp_path):
    found = verdicts(write(tmp_path, lambda rows: ODDITIES["fahrenheit"](rows)[137:]))[ODD]
    assert found.is_own_only
    assert found.alone < 2.5


@pytest.mark.parametrize("shift", [0, -500])
def test_labels_that_are_never_negative_get_no_negative_prediction(shift, tmp_path):
    def costs(rows):
        return rows.assign(y=np.exp(5 + rows.y / 8).round() + shift)

    learners, models, card = finish(write(tmp_path, costs, costs))
    model = model_of_tensors(card, tensors_of(learners[0], models[0]), PLAN.digest, 4)
    rows = pd.DataFrame({"age": 25, "temp": np.linspace(33, 38, 30), "sex": "F"})
    module = model._forms.traceable()[0]  # what the exports to torch and ONNX trace
    for found in (model.predict(rows), module(torch.from_numpy(model.cells(rows))).detach()):
        assert (found.min() >= 0) == (shift == 0)


def test_networks_of_changed_rows_are_trained_again(tmp_path):
    before = prepare(PLAN, ODD, data=write(tmp_path, lambda rows: rows).replace("*", "2"))[0]
    before.fit(before.initial(), 1)
    same = prepare(PLAN, ODD, data=f"{tmp_path}/2.csv")[0]
    with_lactate(patients(ODD)).to_csv(tmp_path / "2.csv", index=False)
    card = prepare(PLAN, 0, data=f"{tmp_path}/0.csv")[1]
    data = read_data(f"{tmp_path}/2.csv", PLAN, "number", card=card).dataset()
    wider = prepare(PLAN, ODD, data="", dataset=data)[0]

    def rounds_of(learner):
        return {track: training.rounds for track, training in learner.progress.trainings.items()}

    for learner, rounds in ((same, {"own": 1, "trial": 1}), (wider, {})):
        restore(learner, local_state(before))
        assert rounds_of(learner) == rounds
    wider.fit(wider.initial(), 2)
    assert rounds_of(wider) == {"own": 2, "trial": 2}


def test_a_blend_is_scored_with_its_own_columns_after_rows_have_come(tmp_path):
    def odd(rows):
        return with_wards(with_lactate(rows))

    learners, models, card = finish(write(tmp_path, odd))
    before, rows = learners[ODD].evaluate(models[ODD]), pd.read_csv(tmp_path / "2.csv")
    more = rows[:9].assign(ward="w37", lactate=9.0)  # other scales, and another order of categories
    pd.concat([rows, more]).to_csv(tmp_path / "2.csv", index=False)
    data = read_data(f"{tmp_path}/2.csv", PLAN, "number", card=card).dataset(quiet=True)
    newer = prepare(PLAN, ODD, data="", dataset=data)[0]
    restore(newer, local_state(learners[ODD]))
    assert newer.alone.encoding != newer.progress.blend.own == learners[ODD].alone.encoding
    assert newer.evaluate(models[ODD]).loss == pytest.approx(before.loss, rel=1e-5)


def test_the_federations_inputs_are_the_same_from_the_cells_of_both(tmp_path):
    def odd(rows):  # too rare for the federation, which takes it as missing
        return rows.assign(sex=np.where(rows.index < 3, "none", rows.sex))

    data = read_data(write(tmp_path, odd), PLAN, "number", dealt=True).dataset(quiet=True)
    cells = data.train_cells[:, : len(data.encoding.columns)].copy()
    np.testing.assert_array_equal(inputs_of(cells, data.encoding), data.train_x)


@pytest.fixture(scope="module")
def live(tmp_path_factory):
    """Live peers, of which the odd one has codes and a column of its own."""
    folder = tmp_path_factory.mktemp("odd")
    write(folder, lambda rows: ODDITIES["coded"](with_lactate(rows)))
    return folder, federate(PLAN, folder, str(folder / "{}.csv"))


@pytest.mark.ci
def test_the_batched_laboratory_has_the_own_models_of_live_peers(live, tmp_path):
    folder, results = live
    with PopulationMaker(ComputeOptions(sources=Sources(data=f"{folder}/*.csv"))) as maker:
        run_population(PLAN, tmp_path / "run", maker=maker, models=True)
    ours = load_file(tmp_path / "run/models/peer-002.safetensors")
    theirs = load_model(results[ODD].state).arrays
    own = [name for name in theirs if name.startswith("final/")]
    assert {"final/blend/own.encoding", "final/blend/linear/weight"} <= set(own)
    assert all(np.array_equal(ours[name], theirs[name]) for name in own)


def test_exports_take_the_sites_own_columns(live, tmp_path, caplog):
    folder, results = live
    model, rows = load_model(results[ODD].state), pd.read_csv(folder / f"{ODD}.csv")
    assert model.columns == ("age", "sex", "temp", "lactate", "sex")
    expected = model.predict(rows)
    assert np.abs(expected - rows.y).mean() < 1
    model.export(tmp_path / "m.pt2", "torch")
    extra = {"cells.json": ""}
    program = torch.export.load(tmp_path / "m.pt2", extra_files=extra).module()
    found, cells = program(torch.from_numpy(model.cells(rows))), json.loads(extra["cells.json"])
    assert [own["kind"] for own in cells if own["name"] == "sex"] == ["category", "number"]
    np.testing.assert_allclose(found.detach()[:, 0], expected, atol=1e-3)

    # Programs that know the federation's columns only go on, and are told what they lack.
    assert np.corrcoef(model.predict(model.cells(rows)[:, :3]), expected)[0, 1] > 0.7
    assert "lack lactate, sex, which count as missing" in caplog.text


def test_the_federations_inputs_alone_serve_where_they_tell_all(live):
    folder, results = live
    model = load_model(results[0].state)
    rows = pd.read_csv(folder / "0.csv")
    inputs = model.inputs(rows)
    found = model.classes_of(inputs[:, : model.card.schema.shape[0]])
    assert inputs.shape[1] > model.card.schema.shape[0]
    np.testing.assert_allclose(found, model.predict(rows), atol=1e-3)
