"""`simulate sites`, and what users do with its plan and its models."""

import io
import json
import re
import shutil
import subprocess
import sys
from contextlib import nullcontext

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors import safe_open
from safetensors.numpy import load_file, save_file
from typer.testing import CliRunner

from peer import Plan, load_model
from peer.cli.main import app as peer
from peer.errors import UserError
from peer.metrics.headline import headline_of
from peer.plan.tables.data import TablePlan
from simulations.cli.main import app as simulate
from simulations.experiments.sites import jobs
from simulations.experiments.sites.planning import plan_sites, read_sites
from simulations.running.launcher import FederationProcesses
from tests.support.live_federation import rows
from tests.support.simulator.light import lighten
from tests.support.tables import clinic, clinics

NAMES = {"ill": "=1+1", "well": "well,\nso far"}


def call(app, *words):
    done = CliRunner().invoke(app, list(map(str, words)), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


@pytest.fixture(scope="module")
def study(tmp_path_factory):
    """A regression on two sites, one of a single row, and one without training rows."""
    folder = tmp_path_factory.mktemp("sites")
    frame = clinic(0, 162).assign(
        site=["10", "<b>2"] * 80 + ["2", "new"], part=["test"] * 40 + ["train"] * 121 + ["test"]
    )
    frame.loc[3, "cost"] = np.nan
    frame.to_csv(folder / "all.csv", index=False)
    text = call(
        simulate, "sites", folder / "all.csv", "--label", "cost", "--site", "site",
        "--omit", "state",
        "--split-column", "part", "--methods", "panm-loss", "--rounds", 4, "--out", folder / "out",
    )  # fmt: skip
    return frame, folder / "out", text


def test_it_gives_verdicts_and_recommends_what_won(study):
    _, out, text = study
    assert "panm-loss against each site alone, seed 0\nVerdict of the federation: " in text
    figures = json.loads((out / "verdicts.json").read_text())
    outcomes = {
        name: own["verdicts"]["federation"]["outcome"] for name, own in figures["methods"].items()
    }
    won = [name for name, outcome in outcomes.items() if outcome == "gain"]
    # Without validation samples, only the first method is up for a recommendation.
    assert figures["recommended"] == ("panm-loss" if "panm-loss" in won else None)
    assert ("panm-loss is recommended" in text) == ("panm-loss" in won)
    assert "cannot tell (too few test rows)" in (out / "report.html").read_text()


def test_alone_federated_and_pooled_come_before_the_methods(study):
    _, out, text = study
    page = (out / "report.html").read_text()
    scores = pd.read_csv(out / "scores.csv").groupby("method").rmse.mean()
    headline = headline_of(Plan.load(out / "plan.toml"))
    models = {"alone": jobs.BEST, "federated": "panm-loss", "pooled": "pooled-linear"}
    parts = [f"{headline.format(scores[m])} {name}" for name, m in models.items()]
    places = [*map(page.index, [*parts, "<circle", 'id="sites"', "<b>panm-loss</b> averages"])]
    assert places == sorted(places)
    assert page.index('id="verdict"') < page.index('id="learning"')
    assert "it beat gradient boosting on held-out training rows" in page
    assert text.index("federated  pooled") < text.index("panm-loss averages")


def test_sites_can_train_on_a_part_of_their_rows(tmp_path):
    clinics(tmp_path)
    spec, roles = f"csv:{tmp_path}/*.csv", TablePlan(label="cost")
    whole, part = (
        read_sites(spec, *plan_sites(spec, roles, None, keys)[:2]).sites
        for keys in ({}, {"table.train_rows": 7})
    )
    for every, some in zip(whole, part, strict=True):
        assert len(set(some.train) & set(every.train)) == len(some.train) == 7
        np.testing.assert_array_equal(some.test, every.test)


def test_every_test_row_is_predicted_in_the_labels_unit(study):
    frame, out, text = study
    assert "task: regression (cost holds fractions)" in text
    found, scores = pd.read_csv(out / "predictions.csv"), pd.read_csv(out / "scores.csv")
    assert list(found) == ["method", "seed", "site", "row", "prediction"]
    assert set(found.method) == {
        "panm-loss",
        jobs.BEST,
        "pooled-boosting",
        "pooled-linear",
        "local",
        "local-linear",
        "local-trees",
    }
    scores = scores[scores.site == "10"].set_index("method")
    for method, own in found.groupby("method"):
        assert sorted(own.row) == [0, 1, 2, *range(4, 40), 161]
        assert own.site.tolist() == frame.site[own.row].tolist()
        errors = (own.prediction - frame.cost[own.row].to_numpy())[own.site == "10"]
        assert np.sqrt(np.square(errors).mean()) == pytest.approx(scores.rmse[method], rel=1e-4)
        assert scores.r2[method] > 0.5
    assert scores.chosen[jobs.BEST] == "linear"
    assert scores.rmse[jobs.BEST] == scores.rmse["local-linear"]


def test_plan_and_report_name_the_sites(study):
    _, out, _ = study
    plan, page = Plan.load(out / "plan.toml"), (out / "report.html").read_text()
    assert (plan.partition.names, plan.knows_clusters) == (("2", "10", "<b>2"), False)
    assert "Who learned with whom" in page
    assert "&lt;b&gt;2" in page
    assert not re.search(r"<b>2(?![\d.,]+</b>)", page)  # a score in bold is no name


@pytest.mark.release
def test_the_report_of_the_folder_is_the_same_page_again(study, tmp_path):
    out = shutil.copytree(study[1], tmp_path / "out")
    page = out / "report.html"
    first = page.read_bytes()
    assert call(simulate, "report", out).splitlines()[0] == str(page)
    assert page.read_bytes() == first
    page.unlink()
    call(simulate, "report", out)
    assert page.read_bytes() == first
    (out / ".report.html").unlink()  # as in a folder of an earlier release
    call(simulate, "report", out)
    assert page.read_bytes() == first


def test_a_run_does_not_replace_the_folder(study, tmp_path):
    out = shutil.copytree(study[1], tmp_path / "out")
    with pytest.raises(UserError, match="holds the results of simulate sites"):
        call(simulate, "run", "demo", "--rounds", 1, "--backend", "one-process", "--out", out)
    assert (out / "scores.csv").exists()


def test_ctrl_c_says_what_stays(tmp_path, monkeypatch):
    run = jobs.Trial.run

    def until_the_second_seed(trial, *rest):
        if trial.plan.seed:
            raise KeyboardInterrupt
        run(trial, *rest)

    monkeypatch.setattr(jobs.Trial, "run", until_the_second_seed)
    clinic(0, 60).assign(site=["a", "b"] * 30).to_csv(tmp_path / "all.csv", index=False)
    out = tmp_path / "out"
    flags = ["--label=cost", "--site=site", "--methods=fedavg", "--rounds=1", "--seeds=0,1"]
    done = CliRunner().invoke(
        simulate, ["sites", str(tmp_path / "all.csv"), *flags, f"--out={out}"]
    )
    assert "job" not in done.stdout
    assert done.exit_code == 130
    last = done.stderr.splitlines()[-1]
    assert last.startswith("stopped; the scores and predictions of the finished seeds stay in")
    assert set(pd.read_csv(out / "scores.csv").seed) == {0}


def test_predict_and_the_exports_agree_on_raw_rows(study, tmp_path):
    frame, out, _ = study
    file = out / "models" / "panm-loss" / "10.safetensors"
    lines = np.array(call(peer, "predict", out.parent / "all.csv", "--state", file).split(), float)
    own = pd.read_csv(out / "predictions.csv").query("method == 'panm-loss' and site == '10'")
    np.testing.assert_allclose(lines[own.row], own.prediction, rtol=1e-5)
    model = load_model(file)
    np.testing.assert_allclose(model.predict(frame), lines, rtol=1e-5)
    model.export(tmp_path / "m.pt2", "torch")
    outputs = torch.export.load(tmp_path / "m.pt2").module()(torch.from_numpy(model.cells(frame)))
    np.testing.assert_allclose(outputs.detach()[:, 0], lines, rtol=1e-5)


@pytest.mark.parametrize("key", ["factory", "task"])
def test_an_export_cannot_choose_an_import(study, tmp_path, key):
    file = study[1] / "models" / "local" / "10.safetensors"
    with safe_open(file, "numpy") as opened:
        metadata = opened.metadata()
    metadata["card"] = json.dumps(json.loads(metadata["card"]) | {key: "strangers:code"})
    save_file(load_file(file), tmp_path / "m.safetensors", metadata)
    with pytest.raises(UserError, match="names code of its own"):
        load_model(tmp_path / "m.safetensors")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--label cost --out new", "one site only"),
        ("--label cost --site place --out new", "no column 'place'"),
        ("--label cost --site site --omit stat --out new", "no column 'stat'"),
        ("--label state --site site --positive sick --out new", "no label is positive"),
        ("--label state --site site --task regression --out new", "line 2: the label"),
        ("--label cost --site site --metric auc --out new", "has no metric 'auc'"),
        ("--label cost --site site --out out", "holds a finished experiment"),
        ("--label cost --site site --out . --overwrite", "is not of simulate sites"),
    ],
)
def test_mistakes_write_nothing(study, monkeypatch, flags, message):
    monkeypatch.chdir(folder := study[1].parent)
    before = sorted(folder.rglob("*"))
    with pytest.raises(UserError, match=message):
        call(simulate, "sites", "all.csv", *flags.split())
    assert sorted(folder.rglob("*")) == before


def test_a_rare_class_makes_the_headline_and_a_row_may_lack_its_site(tmp_path):
    frame = clinic(0, 101).assign(state=["well"] * 95 + ["ill"] * 5 + ["gone"])
    frame.loc[100, "ward"] = None
    frame.to_csv(tmp_path / "t.csv", index=False)
    spec = f"table:{tmp_path}/t.csv"
    plan, task, *_ = plan_sites(spec, TablePlan(label="state", group="ward"), None, {})
    data = read_sites(spec, plan, task).dataset()
    assert (plan.task.metric, len(data.train_y) + len(data.test_y)) == ("balanced_accuracy", 100)


def test_inspect(study):
    words = (peer, "inspect", study[1].parent / "all.csv", "--label", "State")
    lines = {line.split("  ")[0]: line for line in call(*words).splitlines()}
    assert "left out: an identifier" in lines["patient id"]
    assert "23 missing (filled in, with an indicator)" in lines["blood pressure"]
    assert "constant" in lines["floor"]
    assert "Süd" in lines["ward"]
    assert Plan.from_toml("n = 2\n" + call(*words, "--toml")).encoding.classes == ("ill", "well")
    assert json.loads(call(*words, "--json"))["classes"] == ["ill", "well"]


def test_class_names_stay_text(tmp_path):
    file = tmp_path / "a.csv"
    clinic(0, 40).replace(NAMES).to_csv(file, index=False)
    shutil.copy(file, tmp_path / "b.csv")
    flags = ("--label", "state", "--methods", "local", "--rounds", 2, "--out", tmp_path / "o")
    call(simulate, "sites", tmp_path / "?.csv", *flags)
    safe = {"'=1+1", NAMES["well"]}
    assert set(pd.read_csv(tmp_path / "o" / "predictions.csv").prediction) == safe
    words = (peer, "predict", file, "--state", tmp_path / "o/models/local/a.safetensors")
    with pytest.raises(UserError, match="is the file to predict"):
        call(*words, "--out", file)
    assert len(call(*words).splitlines()) == 40
    call(*words, "--out", tmp_path / "p.csv")
    bare = pd.read_csv(tmp_path / "p.csv", header=None)[0]
    full = pd.read_csv(io.StringIO(call(*words, "--csv")))
    assert (set(bare), bare.tolist()) == (safe, full.prediction.tolist())
    assert ((full["probability_=1+1"] > 0.5) == (bare == "'=1+1")).all()
    np.testing.assert_allclose(full.iloc[:, 2:].sum(axis=1), 1, rtol=1e-6)


@pytest.mark.release
@pytest.mark.parametrize(
    ("method", "flags"),
    [
        ("panm-loss", "--label state --omit cost"),
        ("cfl", "--label cost --split-by-time seen"),
        ("auto", "--label state --omit cost"),
    ],
)
def test_live_peers_with_keys_equal_the_laboratory(tmp_path, method, flags):
    files, out, members = clinics(tmp_path), tmp_path / "out", str(tmp_path / "federation.toml")
    words = ["sites", *files, *flags.split(), "--methods", method, "--rounds", "4", "--out", out]
    subprocess.run([sys.executable, "-m", "simulations", *words], check=True)
    call(peer, "federation", "new", members)
    with FederationProcesses(
        Plan.load(out / "plan.toml"),
        tmp_path / "live",
        peer_flags=["--federation", members],
        bootstrap_flags=["--federation", members, "--key", str(tmp_path / "bootstrap.pem")],
        one_peer_flags={i: ["--index", str(i), "--data", str(f)] for i, f in enumerate(files)},
    ) as federation:
        federation.wait(240)
    for process, file in zip(federation.peers, files, strict=True):
        live = load_model(process.directory)
        simulated = load_model(
            out / "models" / method / f"{file.stem.replace(' ', '_')}.safetensors"
        )
        assert live.card.encoding == simulated.card.encoding
        np.testing.assert_array_equal(live.checkpoint.exported, simulated.checkpoint.exported)
        np.testing.assert_equal(live.arrays, simulated.arrays)
    if method != "auto":  # an experiment judges every method by the model alone of auto
        return
    # The devices' verdicts compare with the same models as the experiment does.
    scores, verdicts = (
        pd.read_csv(out / "scores.csv"),
        [rows(p)[-1].verdict for p in federation.peers],
    )
    best = scores[scores.method == jobs.BEST]
    assert [own.alone_model for own in verdicts] == best.chosen.tolist()
    np.testing.assert_allclose([own.alone for own in verdicts], best.iloc[:, 6], rtol=1e-5)


def test_each_sites_model_reads_new_rows_in_its_own_dialect(tmp_path):
    files, out = clinics(tmp_path, 2), tmp_path / "out"
    flags = ("--label", "cost", "--methods", "local", "--rounds", 1, "--out", out)
    call(simulate, "sites", *files, *flags)
    models = [load_model(file) for file in sorted(out.glob("models/local/*"))]
    assert [model.card.dialect.decimal for model in models] == ["point", "comma"]


def test_a_leak_is_told_beside_the_verdict(tmp_path):
    for site in range(2):
        frame = clinic(site).assign(gross=lambda own: 1.19 * own.cost)
        frame.to_csv(tmp_path / f"{site}.csv", index=False)
    flags = ("--label", "cost", "--methods", "local", "--rounds", 1, "--out", tmp_path / "out")
    printed = call(simulate, "sites", *tmp_path.glob("*.csv"), *flags)
    for text in (printed, (tmp_path / "out/report.html").read_text()):
        assert "--omit gross" in text.partition("the verdict may be too good")[2]


@pytest.mark.parametrize(("rare", "is_told"), [("ill", True), ("worse", False)])
def test_a_positive_class_that_most_rows_have_is_told(tmp_path, rare, is_told, caplog):
    for site in range(2):
        frame = clinic(site).assign(state=lambda own: np.where(own.index % 12, "well", rare))
        frame.to_csv(tmp_path / f"{site}.csv", index=False)
    plan_sites(f"csv:{tmp_path}/*.csv", TablePlan(label="state"), None, {})
    assert (f"--positive {rare} makes it the rare one" in caplog.text) == is_told


@pytest.mark.parametrize("positive", [(), ("Y",), ("true",)])
def test_yes_and_no_are_two_classes_in_any_spelling(tmp_path, positive):
    frame = clinic(0)
    for site, (no, yes) in enumerate([("N", "Y"), ("No", "Yes"), (False, True), (0, 1)]):
        labels = np.where(frame.state == "ill", yes, no)
        frame.assign(state=labels).to_csv(tmp_path / f"{site}.csv", index=False)
    spec, roles = f"csv:{tmp_path}/*.csv", TablePlan(label="state", positive=positive)
    plan, task, *_ = plan_sites(spec, roles, None, {})
    data = read_sites(spec, plan, task)
    expected = np.concatenate([frame.state[site.train] == "ill" for site in data.sites])
    assert len(plan.class_names) == 2
    np.testing.assert_array_equal(data.dataset().train_y, expected)


def test_a_site_keeps_its_leading_zeros(tmp_path):
    file = tmp_path / "all.csv"
    clinic(0, 80).assign(site=["007", "7", "10", "3"] * 20).to_csv(file, index=False)
    roles = TablePlan(label="state", group="site")
    plan, task, *_ = plan_sites(str(file), roles, None, {})
    assert plan.partition.names == ("3", "007", "10")
    earlier = plan.partition.model_copy(update={"names": ("3", "7", "10")})
    sites = read_sites(str(file), plan.model_copy(update={"partition": earlier}), task).sites
    assert [(site.name, len(site.train) + len(site.test)) for site in sites][1] == ("7", 40)


@pytest.mark.ci("flags0")
@pytest.mark.parametrize(
    "flags",
    [
        ("--label", "cost"),
        ("--label", "state", "--share", "sums"),
        ("--label", "state", "--set", "final.sums=false"),
    ],
)
def test_passing_on_the_own_models_changes_no_prediction(flags, tmp_path, monkeypatch):
    lighten(monkeypatch)
    clinic(0, 180).assign(site=[*"abc"] * 60).to_csv(tmp_path / "all.csv", index=False)

    def predictions(name):
        given = "--site", "site", "--methods", "auto", "--rounds", 4, "--out", tmp_path / name
        call(simulate, "sites", tmp_path / "all.csv", *flags, *given)
        return (tmp_path / name / "predictions.csv").read_text()

    passed_on = predictions("once")
    monkeypatch.setattr(jobs, "reusing", nullcontext)
    assert predictions("twice") == passed_on
