"""The stores of release f270cb2 open, give the same answers, and resume to the same models."""

from __future__ import annotations

import shutil
from pathlib import Path

import pandas as pd
import pytest
from typer.testing import CliRunner

from bootstrap.cli.main import app as bootstrap_app
from bootstrap.server import BootstrapNode
from panmesh import Plan, export_model, load_model
from peer.errors import StateError, UserError
from peer.export.model import predict_file
from peer.migrate.plans import first_digests
from peer.runtime.node import Peer
from peer.storage.originals import ORIGINAL
from peer.storage.run_directory import read_json
from peer.storage.runs.rows import read_metrics
from peer.storage.state import CARD_COPY, MODEL_CARD, PEERS, StateDirectory
from simulations.reports.collection import read_collection
from tests.releases.archives import (
    assert_originals_kept,
    assert_same_table,
    assert_same_weights,
    files_in,
    forget_ports,
    unpack,
)
from tests.releases.write import simulate
from tests.releases.write_first import CASES, federate, plan_of, settings_of

pytestmark = pytest.mark.simulated

STAGES = ["finished", "interrupted"]
NEW = Path("new.csv")


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    """The plan of a custom model gets the changelog's step: these nodes have stored no method."""
    folder = unpack("f270cb2", tmp_path_factory.mktemp("f270cb2"))
    plan = folder / "plans/pinned.toml"
    plan.write_text('method = "panm-grad"\n' + plan.read_text())
    return folder


@pytest.fixture(autouse=True)
def answers(unpacked, monkeypatch):
    """The release's answers. The test runs in their folder, and changes copies only."""
    monkeypatch.chdir(unpacked)
    monkeypatch.syspath_prepend(unpacked)
    return read_json(Path("answers.json"))


def copy_of(stage, case, folder):
    forget_ports(shutil.copytree(Path(stage, case), folder / case))
    return folder / case


def test_plans_are_known_by_their_first_digests(answers):
    found = {file.name: first_digests(Plan.load(file)) for file in Path("plans").iterdir()}
    assert found == {name: (digest,) for name, digest in answers["digests"].items()}


@pytest.mark.parametrize("case", CASES)
def test_states_and_exports_predict_the_same_and_stay_unchanged(case, answers, tmp_path):
    new, states = Path(CASES[case].new), sorted(Path().glob(f"*/{case}/peer-*"))
    before = [files_in(state) for state in states]
    assert len(states) == 2 * plan_of(case).n
    for state in states:
        assert predict_file(state, new) == answers["labels"][state.as_posix()]
    old, again = Path("exports", f"{case}.safetensors"), tmp_path / "again.safetensors"
    export_model(Path("finished", case, "peer-0"), again)
    assert_same_weights(again, old, tolerance=0, more="num_batches_tracked")
    for file in (old, again) * (CASES[case].model is None):  # an export imports no factory
        assert predict_file(file, new) == answers["labels"][f"finished/{case}/peer-0"]
    assert before == [files_in(state) for state in states]


def test_a_table_that_the_release_refused_is_read_in_the_files_order(answers, tmp_path):
    pd.read_csv("frame-new.csv").to_csv(tmp_path / "new.csv", sep=";", decimal=",", index=False)
    state = "finished/frame/peer-0"
    assert predict_file(Path(state), tmp_path / "new.csv") == answers["labels"][state]
    with pytest.raises(UserError, match="columns of features, the model takes 4"):
        predict_file(Path("finished/table/peer-0"), Path("frame-new.csv"))


def test_remembered_peers_are_read():
    files = list(Path().rglob(PEERS))
    assert files
    for file in files:
        with StateDirectory(file.parent) as state:
            assert state.remembered()


@pytest.mark.parametrize(
    ("case", "stage"),
    [*((case, "interrupted") for case in CASES), ("table", "finished"), ("cfl", "finished")],
)
@pytest.mark.ci
async def test_a_federation_resumes_to_the_same_models(case, stage, answers, tmp_path, caplog):
    plan, folder = plan_of(case), copy_of(stage, case, tmp_path)
    states, before = sorted(folder.glob("peer-*")), files_in(folder)
    reached = [load_model(state).checkpoint.t for state in states]
    assert all((t == plan.rounds) == (stage == "finished") for t in reached)
    ran = set()

    await federate(case, folder, lambda _, row: ran.add((row.index, row.t)))

    assert ran == {(i, t + 1) for i in range(plan.n) for t in range(reached[i], plan.rounds)}
    assert_originals_kept(folder, before)
    assert "mismatch" not in caplog.text
    for index, state in enumerate(states):
        old, model = Path("finished", case, state.name), f"models/peer-{index:03}.safetensors"
        assert_same_weights(state / model, old / model, more="num_batches_tracked")
        assert predict_file(state, Path(CASES[case].new)) == answers["labels"][old.as_posix()]
        losses = [{row.t: row.loss for row in read_metrics(run)} for run in (state, old)]
        assert losses[0] == pytest.approx(losses[1], abs=1e-3)  # the test rows are the same


@pytest.mark.parametrize("lost", [MODEL_CARD, CARD_COPY])
@pytest.mark.ci
async def test_an_upgraded_state_keeps_the_files_order_at_later_starts(lost, answers, tmp_path):
    folder = copy_of("interrupted", "table", tmp_path)
    (folder / "peer-1" / MODEL_CARD).unlink()
    await federate("table", folder)
    (folder / "peer-0" / lost).unlink()
    await federate("table", folder)
    for name in ("peer-0", "peer-1"):
        assert predict_file(folder / name, NEW) == answers["labels"][f"finished/table/{name}"]


@pytest.mark.ci
async def test_a_permuted_tree_serves_later_starts(tmp_path, caplog):
    folder = copy_of("interrupted", "cfl", tmp_path)
    await federate("cfl", folder)
    await federate("cfl", folder)
    assert "mismatch" not in caplog.text
    (digest,) = first_digests(plan_of("cfl"))
    assert load_model(folder / "peer-0").checkpoint.matcher["permuted_by"] == digest


async def test_other_data_are_refused_and_change_no_prediction(answers, tmp_path):
    state = copy_of("finished", "table", tmp_path) / "peer-0"
    other = tmp_path / "other.csv"
    other.write_text(
        pd.read_csv("table-0.csv", na_filter=False).replace("Worn", "bent").to_csv(index=False)
    )
    settings = settings_of("table", state.parent, 0, "127.0.0.1:9")
    settings = settings.model_copy(update={"bootstrap": [], "data": f"csv:{other}#label=State"})
    with pytest.raises(StateError, match="the data now have the classes NA, bent, ok"):
        await Peer(settings, plan=plan_of("table")).run()
    assert predict_file(state, NEW) == answers["labels"]["finished/table/peer-0"]


async def test_another_plan_is_still_refused_and_leaves_no_copy(tmp_path):
    state = copy_of("interrupted", "cfl", tmp_path) / "bootstrap"
    other = plan_of("cfl").model_copy(update={"seed": 1})
    with pytest.raises(StateError, match="another plan"):
        await BootstrapNode(other, listen="127.0.0.1:0", state=state).__aenter__()
    assert not (state / ORIGINAL).exists()


def test_the_tree_of_a_coordinator_is_drawn(tmp_path):
    arguments = ["tree", "finished/cfl/bootstrap", "--out", str(tmp_path / "tree.svg")]
    assert CliRunner().invoke(bootstrap_app, arguments, catch_exceptions=False).exit_code == 0
    assert "<svg" in (tmp_path / "tree.svg").read_text(encoding="utf-8")


def test_a_run_is_reported(tmp_path):
    run = shutil.copytree("run", tmp_path / "run")
    (run / "rounds.csv").unlink()
    simulate("report", str(run))
    assert "panm-grad" in (run / "report.html").read_text(encoding="utf-8")
    assert_same_table(run / "rounds.csv", Path("run/rounds.csv"))


def test_runs_that_the_second_release_repeated_count_once(tmp_path):
    out = shutil.copytree("comparison", tmp_path / "comparison")
    for cell in list(out.glob("cells/*")):
        plan = Plan.load(cell / "plan.toml")
        name = cell.name.replace(first_digests(plan)[0][:12], plan.digest[:12])
        shutil.copytree(cell, cell.with_name(name))
    groups = read_collection(out).groups
    assert [(group.labels, len(group.runs)) for group in groups] == [({}, 2)] * 3
    assert all(run.plan.digest[:12] in run.folder.name for g in groups for run in g.runs)
