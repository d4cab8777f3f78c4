"""Every kind of model gives one answer, however it is asked."""

import copy
import json
import pickle
import subprocess
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import torch
from sklearn.impute import SimpleImputer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

from panmesh import load_model
from peer.learning.blend.blend import shares_of
from tests.peer.export.asking import ask, peer, records, served
from tests.peer.export.kinds import COLUMNS, KINDS, table

pytestmark = pytest.mark.filterwarnings("error:the array does not name")
SEEDS = range(2)


def drawn(seed):
    """Return new rows with gaps and an unknown category, and their columns in some order."""
    rng = np.random.default_rng(seed)
    rows = table(100 + seed, rng.integers(5, 30))[COLUMNS]
    rows.loc[rng.integers(len(rows)), "ward"] = "south"
    rows.loc[rng.integers(len(rows)), "ward"] = None
    rows.loc[rng.integers(len(rows)), "age"] = np.nan
    return rows, rows[rng.permutation(COLUMNS)]


def method_of(estimator):
    return getattr(estimator, "predict_proba", estimator.predict)


def answer(estimator, rows):
    return method_of(estimator)(rows)


def assert_close(found, expected):
    """Batches of other sizes add their float32 numbers in another order."""
    np.testing.assert_allclose(found, expected, rtol=1e-5, atol=1e-5 * np.abs(expected).max())


def dicts(rows):
    return json.loads(rows.to_json(orient="records"))


@pytest.mark.parametrize("kind", ["sums-classes", "sums-numbers", "blend-several"])
def test_the_blends_have_the_parts_that_could_disagree(kind, source):
    parts = shares_of(load_model(source(kind)).checkpoint.local).keys()
    assert parts >= {"tuned-heavily", "tuned-lightly", "network", "linear", "trees"}
    assert ("common-linear" in parts) == kind.startswith("sums")


@pytest.mark.ci(
    "sums-classes",
    "blend-numbers",
    "fedavg-classes",
    "sklearn-several",
    "personal-blend-numbers",
    "common-classes",
)
@pytest.mark.parametrize("kind", KINDS)
def test_rows_in_any_form(kind, source):
    model = load_model(source(kind))
    estimator = model.estimator()
    names = [*estimator.feature_names_in_]
    assert names == (sorted(COLUMNS) if kind.startswith("common") else COLUMNS)
    for seed in SEEDS:
        rows, shuffled = drawn(seed)
        expected = answer(estimator, rows)
        assert np.ptp(expected, axis=0).min() > 0.01
        for named in (
            shuffled,
            shuffled.convert_dtypes(),
            shuffled.astype({"ward": "category"}).assign(unknown=1),
            shuffled.to_dict("list"),
            shuffled.to_records(index=False),
            dicts(shuffled),
            pl.from_pandas(shuffled),
            pa.Table.from_pandas(shuffled),
        ):
            np.testing.assert_array_equal(answer(estimator, named), expected)
            np.testing.assert_array_equal(model.scores(named), model.scores(rows))
        assert_close(answer(estimator, shuffled[::-1]), expected[::-1])
        for at in range(3):
            for one in (shuffled[at : at + 1], shuffled.iloc[at], dicts(shuffled)[at]):
                assert_close(answer(estimator, one)[0], expected[at])
        for unnamed in (rows[names].to_numpy(), rows[names].to_numpy().tolist()):
            with pytest.warns(UserWarning, match=f"in this order: {', '.join(names)};"):
                np.testing.assert_array_equal(answer(estimator, unnamed), expected)
        with pytest.warns(UserWarning, match=f"in this order: {', '.join(model.columns)};"):
            np.testing.assert_array_equal(model.scores(model.cells(shuffled)), model.scores(rows))


@pytest.mark.parametrize("kind", KINDS)
def test_pipelines(kind, source):
    estimator = load_model(source(kind)).estimator()
    rows = drawn(0)[0][estimator.feature_names_in_]
    y = estimator.predict(rows)
    of_frames = make_pipeline(FunctionTransformer(), estimator).fit(rows, y)
    np.testing.assert_array_equal(answer(of_frames, rows), answer(estimator, rows))
    filled = rows.fillna(rows.mode().iloc[0])
    of_arrays = make_pipeline(SimpleImputer(strategy="most_frequent"), estimator).fit(rows, y)
    with pytest.warns(UserWarning, match="does not name its columns"):
        np.testing.assert_array_equal(answer(of_arrays, rows), answer(estimator, filled))


@pytest.mark.parametrize("kind", KINDS)
def test_copies_before_and_after_the_first_prediction(kind, source, tmp_path):
    model = load_model(source(kind))
    rows = drawn(0)[0]
    for _ in range(2):
        joblib.dump(model.estimator(), tmp_path / "model.pkl")
        copies = [pickle.loads(pickle.dumps(model)), copy.deepcopy(model)]
        copies.append(joblib.load(tmp_path / "model.pkl", mmap_mode="r").model)
        for other in copies:
            assert other.card == model.card
            np.testing.assert_equal(other.arrays, model.arrays)
            np.testing.assert_array_equal(other.scores(rows), model.scores(rows))
            if kind in ("sums-numbers", "blend-numbers"):
                np.testing.assert_array_equal(other.interval(rows), model.interval(rows))


@pytest.mark.parametrize("kind", KINDS)
def test_threads_from_the_first_prediction_on(kind, source):
    batches = [drawn(seed)[0] for seed in SEEDS] * 8
    shared = load_model(source(kind))
    inputs = [*map(shared.inputs, batches)] * 2
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)  # so that threads meet within a prediction
    try:
        with ThreadPoolExecutor(4) as pool:
            found = [*pool.map(shared.scores_of, inputs), *pool.map(shared.scores, batches)]
    finally:
        sys.setswitchinterval(before)
    alone = load_model(source(kind))
    np.testing.assert_equal(found, [alone.scores(rows) for rows in batches[:2]] * 24)


_IN_WORKERS = """
import sys
import joblib
estimators, names, rows = joblib.load(sys.argv[1])
methods = map(getattr, estimators, names)
# With max_nbytes, arrays arrive as memory that cannot be written.
with joblib.parallel_config("loky", max_nbytes=1):
    joblib.dump(joblib.Parallel(2)(joblib.delayed(own)(rows) for own in methods), sys.argv[1])
"""


@pytest.mark.release
def test_workers_of_joblib(source, tmp_path):
    estimators = [load_model(source(kind)).estimator() for kind in KINDS]
    rows = drawn(0)[0]
    names = ["predict_proba" if hasattr(own, "classes_") else "predict" for own in estimators]
    joblib.dump((estimators, names, rows), file := tmp_path / "asked.pkl")
    # In a process of its own, because joblib's helpers outlive their pool.
    subprocess.run([sys.executable, "-c", _IN_WORKERS, file], check=True)
    np.testing.assert_equal(joblib.load(file), [answer(own, rows) for own in estimators])


@pytest.mark.parametrize("kind", KINDS)
def test_the_command_and_the_server_of_a_state_and_of_its_export(kind, source, tmp_path):
    model = load_model(source(kind))
    export = tmp_path / "model.safetensors"
    peer(f"export --state {source(kind)} --out {export}")
    for seed, state in zip(SEEDS, (source(kind), export), strict=True):
        rows, shuffled = drawn(seed)
        shuffled.to_csv(tmp_path / "new.csv", index=False)
        written = pd.DataFrame(records(f"predict {tmp_path / 'new.csv'} --state {state} --csv"))
        with served(state) as port:
            sent = pd.DataFrame(ask(port, dicts(shuffled))[1]["predictions"])
        predicted = model.estimator().predict(rows)
        assert [*sent.prediction] == [*predicted]
        if model.card.task == "regression":
            np.testing.assert_allclose(written.prediction.astype(float), predicted, rtol=1e-7)
        else:
            scores = model.scores(rows)
            assert [*written.prediction] == [*predicted]
            np.testing.assert_allclose(written.iloc[:, 2:].astype(float), scores, rtol=1e-6)
            np.testing.assert_array_equal(pd.DataFrame([*sent.probabilities]), scores)
        if "lower" in sent:
            np.testing.assert_array_equal(sent[["lower", "upper"]], model.interval(rows))


def run_onnx(file, cells):
    import onnx
    from onnx.reference import ReferenceEvaluator

    program = onnx.load(file)
    outputs = ReferenceEvaluator(program).run(None, {program.graph.input[0].name: cells})[0]
    return outputs, {own.key: own.value for own in program.metadata_props}, file.read_bytes()


def run_torch(file, cells):
    extra = {"threshold.json": "", "columns.json": ""}
    outputs = torch.export.load(file, extra_files=extra).module()(torch.from_numpy(cells))
    with zipfile.ZipFile(file) as archive:
        content = b"".join(map(archive.read, archive.namelist()))
    described = {name.removesuffix(".json"): text for name, text in extra.items() if text}
    return outputs.detach().numpy(), described, content


@pytest.mark.ci("personal-classes-onnx", "sums-classes-pt2")
@pytest.mark.parametrize(
    ("kind", "suffix"),
    [("personal-classes", "onnx"), ("common-numbers", "onnx"), ("sums-classes", "pt2")],
)
def test_programs_agree_and_hold_no_paths(kind, suffix, source, tmp_path):
    model = load_model(source(kind))
    rows = drawn(0)[1]
    file = tmp_path / f"model.{suffix}"
    classifies = kind.endswith("classes")
    said = peer(f"export --state {source(kind)} --out {file}" + " --threshold 0.2" * classifies)
    run = run_onnx if suffix == "onnx" else run_torch
    outputs, described, content = run(file, model.cells(rows))
    scores = torch.tensor(outputs).softmax(1).numpy() if classifies else outputs[:, 0]
    assert_close(scores, model.scores(rows))
    assert json.loads(described["columns"]) == [*model.columns]
    assert described.get("threshold") == ("0.2" if classifies else None)
    assert ("threshold in its metadata" in said) == classifies
    for path in (Path(__file__).parents[3] / "peer", sys.prefix, tmp_path.parent, "site-packages"):
        assert str(path).encode() not in content
