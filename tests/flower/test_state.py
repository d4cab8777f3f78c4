"""`context.state` is in a file only on request, and is stored before a trained model leaves."""

import sys

import numpy as np
import pytest
from safetensors.numpy import load_file
from typer.testing import CliRunner

from panmesh import PanmeshWarning, export_model
from panmesh import run as _  # noqa: F401 - this import lets `hosted.run` start coordinators
from peer.base.flower_app import FlowerApp
from peer.base.sources import Sources
from peer.cli.main import app as peer_app
from peer.learning.flower.running import import_flower
from peer.learning.learner import APP_CONTEXT, app_in, local_state, tensors_of
from peer.plan import Plan
from peer.plan.adjustment import with_values
from peer.storage.checkpoint import file_name_of, newest_round
from peer.storage.last_training import LAST_TRAINING
from peer.storage.runs.rows import read_metrics
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.flower.apps import learner_of, write_app
from tests.support import hosted
from tests.support.simulator import app_folder
from tests.support.simulator.app_folder import trainings_counted
from tests.support.simulator.seams import simulated
from tests.support.simulator.story import OF_APP
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci
NODE_CONFIG = {"name": "node{index}", "rows": 200, "is-opposed": False}
PLAN = Plan(n=3, rounds=4, method="fedavg", model="flower", task={"metric": "accuracy"})
WITH_STATE = with_values(PLAN, {"final.with_state": True})
HOLDS_STATE = "holds the app's context.state, which may have samples"
LACKS_STATE = "the arrays in the app's context.state, which may be samples"


@pytest.fixture
def counting(tmp_path):
    """An app that keeps its bias and a count of its trainings in the state."""
    return app_folder.write_app(tmp_path / "counting")


def assert_has_score(arrays, index, reported):
    from tests.support.simulator.counting_app import scores

    config = NODE_CONFIG | {"name": f"node{index}"}
    assert arrays.keys() == {"0", "state/bias/0"}
    found = scores(arrays["0"], arrays["state/bias/0"], config)
    assert found == {"loss": reported.loss, "accuracy": reported.accuracy}
    assert scores(arrays["0"], 0, config) != found


@pytest.mark.parametrize("backend", ["laboratory", "virtual"])
def test_the_models_of_a_simulation_have_the_reported_scores(counting, tmp_path, caplog, backend):
    compute = ComputeOptions(sources=Sources(flower=FlowerApp.of(counting, None, NODE_CONFIG)))
    for plan, run in ((WITH_STATE, tmp_path / "asked"), (PLAN, tmp_path / "usual")):
        assert LACKS_STATE not in caplog.text
        if backend == "virtual":
            run_scenario(Scenario(plan=plan), run, compute=compute)
        else:
            run_population(plan, run, maker=PopulationMaker(compute))
    assert caplog.text.count(LACKS_STATE) == 1
    last = {row.index: row for row in read_metrics(tmp_path / "asked") if row.t == PLAN.rounds}
    for index in range(PLAN.n):
        file = f"models/peer-{index:03}.safetensors"
        assert_has_score(load_file(tmp_path / "asked" / file), index, last[index])
        assert [*load_file(tmp_path / "usual" / file)] == ["0"]


def test_the_exports_of_a_peer_have_the_reported_score(counting, monkeypatch, caplog):
    result = hosted.run(WITH_STATE, flower=counting, node_config=NODE_CONFIG)[1]
    with pytest.warns(PanmeshWarning, match=f"model.safetensors {HOLDS_STATE}"):
        result.export("model.safetensors", with_state=True)
    with pytest.warns(PanmeshWarning, match=f"again.npz {HOLDS_STATE}"):
        export_model(result.state, "again.npz", with_state=True)
    command = ["export", "--state", str(result.state), "--with-state", "--out", "model.npz"]
    said = " ".join(CliRunner().invoke(peer_app, command).output.split())
    assert "the app's 2 arrays" in said
    assert f"model.npz {HOLDS_STATE}" in said
    assert [*np.load("model.npz")] == ["0", "state/bias/0"]
    assert_has_score(dict(np.load("model.npz")), 1, result.scores)
    for file in ("model.safetensors", result.state / "models/peer-001.safetensors"):
        assert_has_score(load_file(file), 1, result.scores)

    monkeypatch.setitem(sys.modules, "flwr", None)
    result.export("model.npz", with_state=True)
    assert [*np.load("model.npz")] == ["0"]
    assert "the export lacks any arrays in it" in caplog.text


def test_no_file_has_the_state_unasked(counting, monkeypatch):
    result = hosted.run(PLAN, flower=counting, node_config=NODE_CONFIG)[1]
    stored = load_file(result.state / "models/peer-001.safetensors")

    monkeypatch.setitem(sys.modules, "flwr", None)  # only the state needs it
    command = ["export", "--state", str(result.state), "--out", "command.npz"]
    said = " ".join(CliRunner().invoke(peer_app, command).output.split())
    assert f"{LACKS_STATE}; if they are personal layers, give --with-state" in said
    with pytest.warns(PanmeshWarning, match="give with_state=True"):
        result.export("result.npz")
    with pytest.warns(PanmeshWarning, match=LACKS_STATE):
        assert export_model(result.state, "call.safetensors", network=True) == "safetensors"
    files = (stored, np.load("command.npz"), np.load("result.npz"), load_file("call.safetensors"))
    for arrays in files:
        assert [*arrays] == ["0"]
        np.testing.assert_array_equal(arrays["0"], stored["0"])


def test_any_array_of_a_state_gets_a_name_of_its_own(tmp_path):
    import_flower()
    from flwr.app import Array, ArrayRecord, RecordDict
    from flwr.common.serde import recorddict_to_proto

    texts = Array(np.array(["a text"]))
    records = {
        "a/b": ArrayRecord({"c": Array(np.array([1]))}),
        "a": ArrayRecord({"b/c": Array(np.array([2.0])), "texts": texts}),
        "own": ArrayRecord({"format": Array("", (), "mine", b"\x07\x08")}),
    }
    content = recorddict_to_proto(RecordDict(records)).SerializeToString()
    learner = learner_of(write_app(tmp_path, edits={'("w", "b")': '("w", "state/a/b/c")'}))
    state = local_state(learner) | {APP_CONTEXT: np.frombuffer(content, np.uint8)}
    arrays = app_in(learner).exported(learner.initial(), state, with_state=True)
    assert [(name, own.tolist()) for name, own in arrays.items()][1:] == [
        ("state/a/b/c", [0.0]),
        ("_state/a%2Fb/c", [1]),
        ("_state/a/b/c", [2.0]),
        ("_state/a/texts", [*texts.data]),
        ("_state/own/format", [7, 8]),
    ]
    assert app_in(learner).scores_of(arrays, 1) is None
    assert app_in(learner).scores_of(tensors_of(learner, learner.initial()), 1) is not None


def test_a_round_that_trains_again_counts_a_model_that_has_left(tmp_path):
    learner = learner_of(write_app(tmp_path))

    def count_after_training():
        return learner.evaluate(learner.fit(learner.initial(), 1)).metrics["train_calls"]

    assert [count_after_training(), count_after_training()] == [1, 1]
    app_in(learner).settle_training()
    assert count_after_training() == 2


def test_the_training_of_another_app_is_not_taken_up(tmp_path):
    other = learner_of(write_app(tmp_path / "other", edits={'("w", "b")': '("v", "b")'}))
    settled = local_state(other) | {APP_CONTEXT: np.ones(3, np.uint8)}
    learner = learner_of(write_app(tmp_path))
    app_in(learner).resume_training(settled)
    assert not local_state(learner)[APP_CONTEXT].size


@pytest.mark.parametrize("state", ["{}", "{'fixed': ConfigRecord({'key': 1})}"])
def test_only_a_training_that_changes_the_state_is_stored(tmp_path, state):
    edits = {
        "ClientApp(mods=[counting])": "ClientApp()",
        ', "calls": context.state["counts"]["train"]': "",
        "    loss, accuracy =": f"    context.state.update({state})\n    loss, accuracy =",
    }
    for result in hosted.run({"n": 2, "method": "fedavg"}, flower=write_app(tmp_path, edits=edits)):
        assert not (result.state / LAST_TRAINING).exists()


@pytest.mark.ci("panm-grad-1", "sums-3")
@pytest.mark.parametrize("t", [1, 3])
@pytest.mark.parametrize("kind", ["fedavg", "panm-grad", "sums"])
@simulated
async def test_a_crash_before_the_checkpoint_forgets_no_training(tmp_path, kind, t):
    wishes = {"share": "sums"} if kind == "sums" else {"method": kind}
    async with World(tmp_path, model="flower", keys=OF_APP, **wishes) as world:
        site, *_ = world.join("a", "b", "c")
        for _ in range(t - 1):
            await site.is_closing.wait()
            site.is_closing.clear()
        await site.kill_before_checkpoint(300)
        assert newest_round(site.state) == t - 1
        site.start()
        await world.until(lambda: len(read_metrics(site.state)) >= t and site.round >= t)
        row = read_metrics(site.state)[t - 1]
        assert row.t == (t + 1 if kind == "sums" else t)  # the mean of round t is gone by now
        # A coordinator has the model already. Among peers the round trains a second one.
        assert row.metrics["train_counted"] == (t if kind == "fedavg" else t + 1)


@simulated
async def test_the_stored_training_outlasts_a_damaged_checkpoint_and_a_change(tmp_path):
    async with World(tmp_path, model="flower", keys=OF_APP, method="panm-grad") as world:
        site, _ = world.join("a", "b")
        await world.until(lambda: site.round >= 5, 3000)
        counted = trainings_counted(site.rounds.learner)
        await site.stop()
        (site.state / file_name_of(newest_round(site.state))).write_bytes(b"damaged")
        site.row = None
        site.start()
        await world.until(lambda: site.row, 3000)
        assert site.row.metrics["train_counted"] == counted + 1

        counted = trainings_counted(site.rounds.learner)
        world.change()
        await world.until(lambda: site.generation == 2, 3000)
        assert read_metrics(site.state)[0].metrics["train_counted"] > counted
        assert not site.logged(LAST_TRAINING)
