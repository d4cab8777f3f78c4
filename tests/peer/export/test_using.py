"""A learned model in use: in scikit-learn, with ids and intervals, over HTTP, and in the guide."""

from __future__ import annotations

import json
import re
import runpy
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np
import pandas as pd
import pytest
from safetensors import safe_open
from safetensors.numpy import load_file, save_file
from sklearn.base import clone, is_classifier, is_regressor
from sklearn.calibration import CalibrationDisplay
from sklearn.inspection import partial_dependence, permutation_importance
from sklearn.metrics import get_scorer

from panmesh import Plan, held_out, load_model, run
from peer.errors import UserError
from peer.export.serving.json_server import MOST_BYTES
from peer.learning.blend.blend import MARGINS
from peer.learning.blend.margins import margins_of
from tests.docs.test_examples import patients
from tests.examples.running import EXAMPLES, copy_examples
from tests.peer.export.asking import ask, peer, records, served

GUIDES = Path(__file__).parents[3] / "docs/guides"
OF_MODULES, OF_TABLES = (
    (GUIDES / "using-the-model.md").read_text(encoding="utf-8").split("## Models of tables")
)
ROW = {"age": 71, "temp": 38.9, "sex": "F"}


def costs(rows, seed):
    table = patients(rows, seed).drop(columns="diagnosis")
    return table.assign(cost=1000 + 10 * table.age + np.random.default_rng(9).normal(0, 50, rows))


@pytest.fixture(scope="module")
def learned(tmp_path_factory):
    """A folder with `peer-state`, which predicts a diagnosis, and `cost-state`."""
    folder = tmp_path_factory.mktemp("using")
    patients(5, 2).to_csv(folder / "new.csv", index=False)
    for name, file, table, task in (
        ("peer-state", "mine.csv", patients(200, 1), "classification"),
        ("cost-state", "costs.csv", costs(300, 1), "regression"),
    ):
        table.to_csv(folder / file, index=False)
        label = {"label": table.columns[-1]}
        plan = Plan(n=2, rounds=2, method="auto", data="own", table=label, task={"kind": task})
        results = run(plan, data=str(folder / file), state=tmp_path_factory.mktemp("states"))
        shutil.copytree(results[0].state, folder / name)
    return folder


@pytest.fixture(autouse=True)
def _inside(learned, monkeypatch):
    monkeypatch.chdir(learned)
    yield
    plt.close("all")


def test_a_classifier_works_with_the_tools_of_scikit_learn():
    model, (x, y) = load_model("peer-state").estimator(), held_out("peer-state", "mine.csv")
    assert is_classifier(model) and [*model.classes_] == ["healthy", "ill"]
    assert [*model.feature_names_in_] == [*x.columns]
    pd.testing.assert_series_equal(y, patients(200, 1).diagnosis[x.index], check_dtype=False)
    assert get_scorer("roc_auc")(model, x, y) > 0.85
    assert get_scorer("neg_log_loss")(clone(model).fit(x, y), x, y) > -0.6
    importances = permutation_importance(model, x, y, n_repeats=2, random_state=0)
    assert x.columns[importances.importances_mean.argmax()] == "temp"
    low, high = partial_dependence(model, x, ["temp"], grid_resolution=2)["average"][0]
    assert low < 0.5 < high
    by_sex = partial_dependence(model, x, ["sex"], categorical_features=["sex"])
    assert by_sex["average"].shape == (1, 2)
    assert CalibrationDisplay.from_estimator(model, x, y).pos_label == "ill"
    with pytest.warns(UserWarning, match="in this order: age, temp, sex;"):
        np.testing.assert_array_equal(model.predict(x.to_numpy()), model.predict(x))
    with pytest.raises(UserError, match="no label is one of the model's classes"):
        model.score(x, y.replace({"ill": "sick", "healthy": "well"}))


def test_a_regressor_works_with_them():
    model, (x, y) = load_model("cost-state").estimator(), held_out("cost-state", "costs.csv")
    assert is_regressor(model) and model.score(x, y) > 0.8
    assert get_scorer("neg_mean_absolute_error")(model, x, y) > -70
    low, high = partial_dependence(model, x, ["age"], grid_resolution=2)["average"][0]
    assert high - low > 400


def test_a_dict_is_one_row():
    model, rows = load_model("peer-state"), [ROW, {"temp": 36.5, "age": None, "sex": "M"}]
    expected = model.scores(pd.DataFrame(rows))
    for given in (model.scores, model.estimator().predict_proba):
        np.testing.assert_allclose(given(rows), expected)
        np.testing.assert_allclose([given(row)[0] for row in rows], expected, rtol=1e-5)
    np.testing.assert_array_equal(model.cells(ROW), model.cells(pd.DataFrame([ROW])))
    with pytest.raises(UserError, match="temp"):
        model.predict({"age": 71, "sex": "F"})


@pytest.mark.parametrize(
    "ids",
    [
        ["007", "0080", "12345678901234567890123", "1e5", "1.50"],
        ["123 456 789", "1,5", "12.345.678", "-9", ""],
        ["NA", "a  b", "2024-01-02", 'x"y', "Zoë"],
    ],
)
def test_a_kept_column_is_as_the_file_has_it(ids, tmp_path, caplog):
    patients(5, 2).assign(case=ids).to_csv(file := tmp_path / "new.csv", index=False)
    found = records(f"predict {file} --keep case --keep age --missing=-9 --convert age:2")
    assert [row["case"] for row in found] == ids
    assert [int(row["age"]) for row in found] == [*patients(5, 2).age]
    assert "ignored" not in caplog.text


def test_kept_cells_stay_with_their_rows_and_are_no_formulas(tmp_path):
    (file := tmp_path / "new.csv").write_text(
        "New patients\n\nNr;age;temp;sex\n=1+1;30;36,1;F\n\n02;40;39,5;M\n"
    )
    peer(f"predict {file} --keep Nr --rename Nr:id --out {(out := tmp_path / 'out.csv')}")
    found = pd.read_csv(out, dtype=str)[["Nr", "prediction"]].to_numpy().tolist()
    assert found == [["'=1+1", "healthy"], ["02", "ill"]]
    assert out.stat().st_mode & 0o777 == 0o600
    patients(2, 2).assign(id=[2**62 + 1, 7]).to_parquet(typed := tmp_path / "new.parquet")
    assert [row["id"] for row in records(f"predict {typed} --keep id")] == [str(2**62 + 1), "7"]
    with pytest.raises(UserError, match="has no column 'case'"):
        peer("predict new.csv --keep case")


def test_intervals_cover_new_rows_also_from_an_export(tmp_path):
    new = costs(2000, 5)
    found = load_model("cost-state").interval(new)
    assert 0.84 < new.cost.between(*found.T).mean() < 0.96
    assert 0.4 < new.cost.between(*load_model("cost-state").interval(new, 0.5).T).mean() < 0.6
    peer(f"export --state cost-state --out {(file := tmp_path / 'model.safetensors')}")
    assert file.stat().st_mode & 0o777 == 0o600
    np.testing.assert_array_equal(load_model(file).interval(new), found)
    rows = records(f"predict new.csv --state {file} --interval")
    written = [[float(row["lower"]), float(row["upper"])] for row in rows]
    np.testing.assert_allclose(written, load_model(file).interval(patients(5, 2)), rtol=1e-6)
    assert peer(f"predict new.csv --state {file} --csv").startswith("row,prediction\n")


def test_a_model_without_intervals_says_why(tmp_path):
    with pytest.raises(UserError, match="only a regression"):
        peer("predict new.csv --interval")
    with pytest.raises(UserError, match="level 90"):
        load_model("cost-state").interval(ROW, 90)
    load_model("cost-state").export(file := tmp_path / "model.safetensors", "safetensors")
    with safe_open(file, "numpy") as stored:
        tensors, metadata = load_file(file), stored.metadata()
    margins = tensors.pop(MARGINS)
    for changed, cause in (({}, "no held-out errors"), ({MARGINS: margins[:9]}, "too few rows")):
        save_file(tensors | changed, file, metadata)
        assert load_model(file).predict(ROW) == load_model("cost-state").predict(ROW)
        with pytest.raises(UserError, match=cause):
            load_model(file).interval(ROW)


def test_margins_are_the_conformal_ranks():
    assert margins_of(-np.arange(1.0, 20))[90 - 50] == pytest.approx(18)
    assert len(margins_of(np.ones(8))) <= 90 - 50 < len(margins_of(np.ones(9)))
    assert margins_of(np.empty(0)) is None


def test_a_served_export_answers_as_the_model_and_stays_the_same(tmp_path):
    model = load_model("cost-state")
    model.export(file := tmp_path / "model.safetensors", "safetensors")
    (lower, upper), (value,) = model.interval(ROW)[0], model.predict(ROW)
    expected = pytest.approx({"prediction": value, "lower": lower, "upper": upper})
    with served(file) as port:
        load_model("peer-state").export(file, "safetensors")
        assert ask(port, [ROW, ROW]) == (200, {"predictions": [expected, expected]})
        assert ask(port, "", "GET /")[1]["columns"] == [*model.columns]


def test_a_bad_request_gets_one_line():
    with served("peer-state") as port:
        for status, cause, *request in (
            (400, "no JSON", "{"),
            (400, "no JSON", "[" * 100_000),
            (400, "no rows", []),
            (400, "no rows", [[71, 38.9, 0]]),
            (400, "temp", {"age": 71, "sex": "F"}),
            (400, "a list or an object", ROW | {"age": {"years": 71}}),
            (400, "age", ROW | {"age": "old"}),
            (413, "bytes", " " * (4 * MOST_BYTES)),
            (404, "route", ROW, "POST /"),
        ):
            found, answer = ask(port, *request)
            assert found == status and cause in answer["error"], answer
            assert "\n" not in answer["error"]
        assert ask(port, ROW, Host="clinic.example")[0] == 421
        assert ask(port, ROW)[1]["predictions"][0]["prediction"] == "ill"
        for _ in range(2):
            assert "'sex'" in ask(port, ROW | {"sex": "femal"})[1]["warnings"][0]
        with pytest.raises(UserError, match="cannot listen"):
            peer(f"serve --listen 127.0.0.1:{port}")


def run_script(name, *replaced):
    """Run a file of examples/using in this process, with one text in it `replaced` by another."""
    code = (EXAMPLES / "using" / f"{name}.py").read_text(encoding="utf-8")
    if replaced:
        assert replaced[0] in code
        code = code.replace(*replaced)
    exec(code, {})


def test_the_guide_runs(source):
    # Two sites have no sums, and so no coefficients.
    run_script("table", '"peer-state").coefficients', f'"{source("sums-classes")}").coefficients')
    for line in re.findall(r"^\$ peer ((?:predict|export) .*)", OF_TABLES, re.MULTILINE):
        assert peer(line)
    serving = re.search(r"serve --state (.*)\n.*--data '(.*)'\n(.*)", OF_TABLES)
    state, body, shown = serving.groups()
    with served(state) as port:
        found = json.dumps(ask(port, body)[1])
    assert re.sub(r"\d[\d.e-]*", "", found) == re.sub(r"\d[\d.]*", "", shown)


@pytest.fixture
def tutorial(tmp_path, monkeypatch):
    """Work in a copy of the examples that has the state `north`, as after the tutorial."""
    copy_examples(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    plan = Plan(n=2, rounds=2, method="auto", data="own", model="custom", tailored=True)
    results = run(plan, data="net:loaders({index})", model="net:Net", state=tmp_path / "states")
    shutil.copytree(results[0].state, "north")
    yield
    sys.modules.pop("net", None)


def test_the_guides_run_with_a_module(tutorial, monkeypatch, capsys):
    verdict_guide = (GUIDES / "verdict.md").read_text(encoding="utf-8")
    commands = re.findall(r"^\$ (.*?)(?: +#.*)?$", OF_MODULES + verdict_guide, re.MULTILINE)
    printed = ""
    with ExitStack() as servers:
        port = 8000
        for command in commands:
            match shlex.split(command):
                case ["peer", "serve", "--state", state]:
                    port = servers.enter_context(served(state))
                case ["peer", *arguments]:
                    printed += peer(shlex.join(arguments))
                case ["python", "-m", "using.ask"]:
                    run_script("ask", ":8000/", f":{port}/")
                case ["python", "-m", module]:
                    run_script(module.removeprefix("using."))
                case ["python", *arguments]:
                    monkeypatch.setattr(sys, "argv", arguments)
                    runpy.run_path(arguments[0])
                case _:
                    pytest.fail(f"cannot run {command}")
    printed += capsys.readouterr().out
    assert "logits      torch.Size([8, 10])" in printed
    assert "the best single network has accuracy" in printed
    assert "All keys matched" in printed
    assert "best model alone" in printed
    assert Path("north.html").exists()


@pytest.mark.ci
def test_the_commands_serve_and_export_quietly(tmp_path):
    import onnx

    command = [sys.executable, "-m", "peer"]
    out = ["export", "--common", "--out", str(file := tmp_path / "model.onnx")]
    assert subprocess.run([*command, *out], capture_output=True, check=True).stderr == b""
    assert [own.name for own in onnx.load(file).graph.output] == ["logits"]
    assert file.stat().st_mode & 0o777 == 0o600
    command += ["serve", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert ask(int(re.search(r":(\d+)/", process.stdout.readline())[1]), ROW)[0] == 200
        finally:
            process.terminate()
    assert process.returncode == 0
