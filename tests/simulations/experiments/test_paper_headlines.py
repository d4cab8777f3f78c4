"""A tiny form of each command that repeats a paper's headline experiment."""

import csv
import runpy
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from typer.testing import CliRunner

from peer.errors import UserError
from peer.storage.run_directory import read_plan
from simulations.cli.main import app
from simulations.experiments.paper.headlines import HEADLINES
from simulations.experiments.paper.run import run_paper
from simulations.running import runner
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.simulations.experiments.test_paper import write_mnist

pytestmark = pytest.mark.ci

CONVERTER = Path(__file__).parents[3] / "docs" / "research" / "repeat" / "cifar_from_jpeg.py"
FEW = {"n": 8, "matching.l": 4, "matching.k": 1, "partition.test_per_peer": 20}


@pytest.fixture(autouse=True)
def without_data_or_workers(tmp_path, monkeypatch):
    monkeypatch.setenv("PANMESH_DATASETS", str(tmp_path / "data"))
    monkeypatch.setenv("PANMESH_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(runner, "PopulationMaker", lambda how: PopulationMaker(how, workers=0))
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def _cifar():
    """Make a CIFAR-10 of JPEG files in which each class has a bright stripe of its own."""
    draws = np.random.default_rng(0)
    for part, count in (("train", 16), ("test", 2)):
        for label in range(10):
            folder = Path("images", part, str(label))
            folder.mkdir(parents=True)
            for number in range(count):
                pixels = draws.integers(50, size=(32, 32, 3), dtype=np.uint8)
                pixels[3 * label : 3 * label + 3] = 255
                Image.fromarray(pixels).save(folder / f"{number}.jpg")
    runpy.run_path(CONVERTER)["main"](["images", "data/cifar10"])


def paper(table, keys, *flags):
    """Return what the command prints."""
    changes = [word for key, value in keys.items() for word in ("--set", f"{key}={value}")]
    words = ["paper", table, *changes, *flags, "--out", "out"]
    result = CliRunner().invoke(app, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def rows_of(name, key="method"):
    with Path("out", name).open() as file:
        return {row[key]: row for row in csv.DictReader(file)}


def test_the_papers_rule_finds_the_permutations_and_passes_fedavg():
    keys = {"data": "digits", "model": "mlp", "rounds": 100, "n": 12, "training.epochs": 10}
    keys |= {"partition.train_per_peer": 100, "partition.test_per_peer": 100}
    printed = paper("cfl-cifar", keys)
    splits = rows_of("splits.csv")
    assert [row["as it should"] for row in splits.values()] == ["yes", "yes"], printed
    assert [*splits] == ["cfl paper", "cfl contrast"]
    assert "at least 30 points above fedavg: seen" in printed
    assert "run 2 of 3: cfl paper, seed 1" in printed
    assert "(cfl.rule = contrast, in some lines only)" in printed
    assert "A vertical line is a split" in Path("out", "table.svg").read_text()


@pytest.mark.release
def test_the_small_table_of_cfl_splits_by_the_papers_rule():
    write_mnist(Path("data", "fashion-mnist"), train=1200)
    keys = {"partition.train_per_peer": 60, "partition.test_per_peer": 20}
    keys |= {"training.batch": 10}  # as many steps as on the table's own data
    paper("cfl", keys, "--paper-rules", "--only", "label-permutation K=4", "--only", "20")
    (row,) = rows_of("part/table.csv", "partition").values()
    assert row["as it should"] == "yes", row
    (run,) = Path("out", "cells").iterdir()
    assert read_plan(run).cfl.rule == "paper"


@pytest.mark.ci("swap-cifar")
@pytest.mark.usefixtures("_cifar", "small_forests")
@pytest.mark.parametrize("table", ["vii-cifar", "swap-cifar"])
def test_panm_runs_on_cifar_by_the_papers_rules(table):
    printed = paper(table, FEW | {"rounds": 2, "partition.train_per_peer": 20})
    assert [*rows_of("table.csv")] == [variant.name for variant in HEADLINES[table].variants]
    assert len(Path("out", "reading.txt").read_text().splitlines()) == len(HEADLINES[table].claims)
    (run,) = Path("out", "cells").glob("panm-grad-*")
    plan = read_plan(run)
    assert (plan.data, plan.model, plan.matching.naem) == ("cifar10", "lenet", "paper")
    assert "--paper-rules" not in printed


@pytest.mark.release
def test_recall_grows_in_the_second_stage():
    keys = FEW | {"n": 24, "matching.l": 10, "matching.k": 2, "data": "digits", "rounds": 16}
    keys |= {"matching.t1": 6, "matching.tau": 1, "partition.train_per_peer": 50}
    paper("recall", keys | {"training.batch": 10})
    rows = rows_of("table.csv")
    assert float(rows["panm-loss guarded"]["recall"]) > 0.9 > float(rows["pens"]["recall"])


def test_no_other_data_stand_in_for_the_papers():
    with pytest.raises(UserError, match="cifar10") as refusal:
        run_paper("cfl-cifar", Path("out"), compute=ComputeOptions())
    assert "simulate data fetch cifar10" in refusal.value.hint
