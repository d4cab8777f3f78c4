"""Every stored study is reported. Those of 0.8.0 also go on, and older ones stay as they are."""

import shutil
from pathlib import Path

import pandas as pd
import pytest
from typer.testing import CliRunner

from peer.errors import UserError
from peer.storage.run_directory import read_json
from simulations.cli.main import app
from simulations.reports.collection import read_collection
from tests.releases import write, write_first, write_tickets
from tests.releases.archives import files_in, unpack
from tests.releases.write import simulate
from tests.releases.write_studies import STUDIES, study

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("engine_in_this_process")]

FURTHER = ("--seeds", "0,1", "--out")
CLOSED = {
    "f270cb2 half-comparison": ("compare", *write_first.DEALT, "--methods", "local", *FURTHER),
    "f270cb2 half-sweep": ("sweep", "small.toml", "--grid", "plan.seed=0,1", "--out"),
    "5db6c07 half-comparison": ("compare", *write.DEALT, "--methods", "local", *FURTHER),
    "5db6c07-sweep half-sweep": ("sweep", "small.toml", "--grid", "plan.seed=0,1", "--out"),
    "4d309dc sites": write_tickets.SITES,
}
"""By archive and folder, a command that would add runs to a study of a release before 0.8.0."""


@pytest.fixture
def stores(tmp_path, monkeypatch):
    monkeypatch.chdir(unpack("2d1a9388-studies", tmp_path))
    monkeypatch.syspath_prepend(tmp_path)


def times_of_runs(folder):
    return {file: file.stat().st_mtime_ns for file in Path(folder).glob("cells/*/summary.json")}


def accuracies(folder):
    summaries = Path(folder).glob("cells/*/summary.json")
    return {file.parent.name: read_json(file)["accuracy_mean"] for file in summaries}


@pytest.mark.parametrize("name", STUDIES)
def test_a_study_of_the_last_release_is_reused_and_goes_on(stores, name):
    for folder in name, f"half-{name}":
        kept = times_of_runs(folder)
        study(name, "0,1", folder)
        assert times_of_runs(folder).items() >= kept.items() != set()
    assert accuracies(f"half-{name}") == pytest.approx(accuracies(name), abs=1e-4)


def test_a_run_that_the_last_release_left_unfinished_is_made(stores):
    expected = accuracies("comparison")
    run = next(Path("comparison/cells").glob("panm-grad-*"))
    for name in "summary.json", "inputs.json":
        (run / name).unlink()
    study("comparison", "0,1", "comparison")
    assert accuracies("comparison") == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize(
    ("name", "word"), [("run", "panm-grad"), ("module", "random"), ("sites", "north")]
)
def test_the_last_releases_folders_are_reported(stores, name, word):
    simulate("report", name)
    assert word in Path(name, "report.html").read_text(encoding="utf-8")


def test_the_last_releases_run_is_exported(stores):
    simulate("export", "run", "--to", "csv", "--out", "rows.csv")
    stored = pd.read_json("run/metrics.jsonl", lines=True)
    assert pd.read_csv("rows.csv").accuracy.tolist() == pytest.approx(stored.accuracy.tolist())


@pytest.mark.parametrize("case", CLOSED)
def test_an_older_study_gets_no_further_runs_and_loses_nothing(case, tmp_path, monkeypatch):
    release, name = case.split()
    monkeypatch.chdir(unpack("f270cb2" if "sweep" in name else release, tmp_path))
    if "sweep" in release:  # that archive has the studies alone
        shutil.rmtree(name)
        unpack(release, tmp_path)
    before = files_in(Path(name))
    result = CliRunner().invoke(app, [*CLOSED[case], name])
    assert isinstance(result.exception, UserError)
    assert "gets no further runs" in result.exception.message
    assert "--out" in result.exception.hint
    assert files_in(Path(name)) == before


@pytest.mark.parametrize(
    ("release", "name", "groups"),
    [("f270cb2", "comparison", 3), ("f270cb2", "sweep", 1), ("5db6c07-sweep", "sweep", 1)],
)
def test_an_older_study_is_reported_by_method(release, name, groups, tmp_path):
    folder = unpack(release, tmp_path) / name
    collection = read_collection(folder)
    assert [(group.labels, len(group.runs)) for group in collection.groups] == [({}, 2)] * groups
    simulate("report", str(folder))
    assert collection.groups[0].name in (folder / "report.html").read_text(encoding="utf-8")
