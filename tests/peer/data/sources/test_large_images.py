"""Folders of images that are larger than memory."""

import shutil
import tracemalloc
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image
from typer.testing import CliRunner

from panmesh import Plan
from peer.base.sources import Sources
from peer.cli.main import app
from peer.data.dataset import lazy_rows
from peer.data.dataset.partition import deal
from peer.data.dataset.splits import keep_sides
from peer.data.loading import array_data
from peer.data.loading.loading import load_dataset
from peer.data.sources import images
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.from_samples import load_data
from simulations.populations.attacks import Threat
from simulations.running import maker as makers
from simulations.running import run
from tests.support.bases import write_photographs
from tests.support.trained import trained

PLAN = Plan.model_validate(
    {"n": 2, "rounds": 3, "data": "own", "method": "random", "training": {"batch": 8}}
)


@pytest.fixture
def spec(tmp_path, monkeypatch):
    monkeypatch.setenv("PANMESH_CACHE", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    return write_photographs(Path("a"), classes=("red", "green")) + "#size=12"


def test_streamed_images_give_the_same_model_and_sides_and_are_decoded_once(spec, monkeypatch):
    held, scores = trained(PLAN, spec)
    sides = keep_sides(load_data(PLAN, spec), None)[1]
    monkeypatch.setattr(lazy_rows, "HELD", 100)
    decoded, decode = [], images._pixels
    monkeypatch.setattr(images, "_pixels", lambda *a, **k: decoded.append(a) or decode(*a, **k))
    streamed, again = trained(PLAN, spec)
    assert len(decoded) == 20
    assert np.array_equal(streamed.checkpoint.model, held.checkpoint.model)
    assert scores == again
    assert not [*Path("cache").iterdir()]
    assert isinstance(load_dataset(spec, seed=0).train_x, np.ndarray)
    Image.new("RGB", (5, 5)).save("a/red/00.png")
    grown, after = keep_sides(load_data(PLAN, spec), sides)
    assert lazy_rows.unread(grown.train_x)
    assert np.array_equal(after.train[: len(sides.train)], sides.train)
    assert np.array_equal(keep_sides(grown, None)[1].train, after.train)


def test_no_array_of_all_images_is_made(spec, monkeypatch):
    monkeypatch.setattr(lazy_rows, "HELD", 100)
    for i in range(400):
        Path(f"a/red/copy-{i}.png").hardlink_to("a/red/0.png")
    plan = PLAN.model_copy(update={"model": "lenet"})
    prepare(plan, 0, data=spec)  # all imports
    tracemalloc.start()
    try:
        learner, _ = prepare(plan, 0, data="images:a#size=64&test=0.02")
        learner.evaluate(learner.fit(learner.initial(), 1))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    vectors = 3 * 4 * learner.manifest.size
    assert peak - vectors < 420 * 3 * 64 * 64 / 2


def test_the_laboratory_streams_what_its_engine_cannot_hold(spec, monkeypatch):
    turned = run.changed(PLAN, {"partition.kind": "rotation", "partition.clusters": 2})

    def models():
        with makers.PopulationMaker(
            makers.ComputeOptions(exact=True, sources=Sources(data=spec)), workers=0
        ) as maker:
            population = maker.make(turned)
            assert len([*population.run()]) == 3
            return type(population).__name__, np.array(population.exported).tobytes()

    kind, wanted = models()
    monkeypatch.setattr(lazy_rows, "HELD", 100)
    assert models() == (kind, wanted)
    monkeypatch.setattr(makers, "MOST_SHARED", 100)
    assert models() == ("ReferencePopulation", wanted)
    monkeypatch.setattr(lazy_rows, "HELD", 19 * 3 * 12 * 12)  # each share would fit, but not all
    data = load_data(PLAN, spec, dealt=True)
    parts = [deal(data, PLAN, index, own=False) for index in range(2)]
    assert parts[0].train_x.source is parts[1].test_x.source
    assert parts[0].train_x.source.count == 20


def test_a_backdoor_is_measured_on_streamed_images(spec, monkeypatch):
    monkeypatch.setattr(lazy_rows, "HELD", 100)
    compute = makers.ComputeOptions(
        reference=True, threat=Threat("backdoor", 0.5), sources=Sources(data=spec)
    )
    summary = run.run_population(PLAN, Path("out"), maker=makers.PopulationMaker(compute))
    assert 0 <= summary["backdoor"] <= 1


def test_photographs_that_cannot_fit_are_refused_before_any_is_decoded(spec, monkeypatch):
    Image.new("RGB", (4000, 3000)).save("a/green/0.png")
    monkeypatch.setattr(array_data, "free_memory", lambda: 3 * 10**9)
    monkeypatch.setattr(images, "_pixels", None)
    with pytest.raises(UserError, match=r"4000 x 3000 pixels need .* #size=N"):
        prepare(PLAN, 0, data="images:a")
    monkeypatch.setattr(lazy_rows, "HELD", 100)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1000))
    with pytest.raises(UserError, match="has no room for 20 inputs"):
        prepare(PLAN, 0, data=spec)


@pytest.mark.parametrize("held", [1 << 26, 100])
def test_predict_takes_folders_and_several_files(spec, monkeypatch, held):
    trained(PLAN, spec)[0].export(Path("m.safetensors"), "safetensors")
    monkeypatch.setattr(lazy_rows, "HELD", held)
    Path("a/red/notes.doc").write_text("no image")
    Path("a/red/._0.png").write_text("of macOS")

    def predict(*arguments):
        return CliRunner().invoke(app, ["predict", "--state", "m.safetensors", *arguments]).stdout

    assert predict("a/red").splitlines() == [f"a/red/{i}.png\tred" for i in range(10)]
    assert predict("a/red/1.png", "a/green/1.png") == "a/red/1.png\tred\na/green/1.png\tgreen\n"
    assert predict("a/red/1.png") == "red\n"
    header, *rows = predict("a", "--csv").splitlines()
    assert header == "file,row,prediction,probability_green,probability_red"
    assert (len(rows), rows[-1].split(",")[:3]) == (20, ["a/red/9.png", "0", "red"])
