"""What an app is sent, what is made of its replies, and which apps are refused."""

import importlib
import json
import re
import sys
from pathlib import Path

import numpy as np
import pytest

from peer.base.flower_app import FlowerApp
from peer.base.logs import collected_warnings
from peer.errors import StateError, UserError
from peer.learning.flower.arrays import Layout
from peer.learning.flower.build import OpenApp
from peer.learning.flower.running import import_flower
from peer.learning.learner import tensors_of
from peer.metrics.app_names import accuracy_name, loss_name
from peer.metrics.headline import headline_of
from peer.plan import Plan
from tests.flower.apps import MEAN, calls, learner_of, write_app

pytestmark = pytest.mark.ci
PLAN = Plan(n=4, model="flower", **MEAN)
METRICS = '"eval_loss": loss, "eval_acc": accuracy'


@pytest.mark.parametrize(("t", "factor"), [(3, 0.9**3), (7, 0.9**4)])
def test_a_late_round_has_the_strategy_s_config_and_the_last_one_stays(app, t, factor):
    learner = learner_of(app, 2, run_config={"optimiser.lr": 2.0})
    learner.fit(learner.initial(), t)
    (call,) = calls(app, "train", 2)
    assert (call["server-round"], call["num-partitions"]) == (t, 4)
    assert call["lr"] == pytest.approx(2 * factor)
    assert learner.samples == 30 + 20 * (2 * t % 5)
    assert not Path("central.npz").exists()


def test_neither_a_repeated_training_nor_a_question_for_losses_counts_in_the_state(app):
    learner = learner_of(app, method="panm-loss")
    model = learner.fit(learner.fit(learner.initial(), 1), 1)
    assert learner.evaluate(model).by_app == "fair"
    learner.train_losses([model, model], 1)
    restarted = learner_of(app, method="panm-loss")
    restarted.restore(learner.local_state())
    scores = restarted.evaluate(restarted.fit(model, 2))
    assert (scores.by_app, scores.metrics["train_calls"]) == ("optimistic", 2)
    assert calls(app, "evaluate", 0)[-1]["count"] == 2


def test_the_state_of_other_arrays_is_refused(tmp_path):
    state = learner_of(write_app(tmp_path)).local_state()
    other = learner_of(write_app(tmp_path / "other", edits={'("w", "b")': '("v", "b")'}))
    with pytest.raises(StateError, match="other arrays"):
        other.restore(state)


@pytest.mark.parametrize(
    "strategy",
    [
        "Slowing(fraction_train=0.1, fraction_evaluate=0.0)",
        "Slowing(min_available_nodes=50)",
        "FedProx(proximal_mu=0.25)",
        "FedAdam(eta=3.0, tau=0.3)",
    ],
)
def test_every_peer_trains_and_evaluates_whatever_the_strategy_samples(tmp_path, strategy):
    app = write_app(tmp_path, edits={"Slowing()": strategy})
    learner = learner_of(app, 3)
    assert learner.evaluate(learner.fit(learner.initial(), 2)).accuracy > 0.7
    assert [calls(app, kind, 3)[0]["server-round"] for kind in ("train", "evaluate")] == [2, 2]
    assert calls(app, "train", 3)[0].get("proximal-mu") == (0.25 if "Prox" in strategy else None)


def test_a_loop_of_the_app_s_own_gives_each_node_its_config(tmp_path):
    loop = """
        def content(place):
            config = ConfigRecord({"lr": 0.1 * place, "server-round": 1})
            return RecordDict({"arrays": record(initial()), "config": config})
        nodes = enumerate(grid.get_node_ids())
        grid.send_and_receive([Message(content(place), node, "train") for place, node in nodes])
    """
    app = write_app(tmp_path, main=loop)
    with collected_warnings() as notes:
        learner = learner_of(app, 2, **MEAN)
    learner.fit(learner.initial(), 3)
    assert "sends nothing that shows" in notes[0]
    assert [(call["lr"], call["server-round"]) for call in calls(app, "train", 2)] == [(0.2, 3)]


@pytest.mark.parametrize("draw", ["np.random.normal(size=5)", "np.random.default_rng().random(5)"])
def test_all_peers_begin_with_the_weights_of_the_seed(tmp_path, draw):
    for api in ("messages", "numpy-client"):
        app = write_app(tmp_path / api, api, edits={"np.linspace(-0.1, 0.1, 5)": draw})
        first, same, other = (learner_of(app, i, seed=i // 2).initial() for i in range(3))
        assert np.array_equal(first, same)
        assert not np.array_equal(first, other)


@pytest.mark.parametrize("is_device", [False, True])
def test_a_device_s_noise_never_comes_from_the_seed_that_all_know(tmp_path, is_device):
    app = write_app(tmp_path)
    learners = [learner_of(app, run_config={"jitter": 1.0}, is_device=is_device) for _ in range(2)]
    assert np.array_equal(*(own.fit(own.initial(), 1) for own in learners)) != is_device


@pytest.mark.parametrize("method", ["auto", "panm-grad"])
def test_by_default_a_device_trains_once_and_chooses_by_no_evaluation(tmp_path, all_calls, method):
    app, plan = write_app(tmp_path), Plan(n=4, model="flower", method=method, rounds=3, **MEAN)
    learner = OpenApp(FlowerApp.of(app), plan, is_simulated=False).learner(0, is_device=True)
    for t in (1, 2, 3):
        models = [learner.initial(), learner.fit(learner.initial(), t)]
        learner.train_losses(models, t)
        learner.held_losses(models)
    assert (len(calls(all_calls, "train", 0)), calls(all_calls, "evaluate", 0)) == (3, [])
    assert learner.evaluate(models[1]).by_app == "fair"


@pytest.mark.parametrize(
    ("names", "loss", "accuracy"),
    [
        (["test_logloss", "accuracy"], "test_logloss", "accuracy"),
        (["kl_loss", "val/loss", "top5_acc", "val/acc"], "val/loss", "val/acc"),
        (["train_loss", "train_acc", "MSE", "accepted"], "MSE", None),
        (["top5_acc", "acc_class_0", "top1_acc"], None, "top1_acc"),
        (["evalLoss", "acc[0]"], "evalLoss", None),
    ],
)
def test_loss_and_accuracy_are_found_by_their_names(names, loss, accuracy):
    assert (loss_name(names), accuracy_name(names)) == (loss, accuracy)


def test_metrics_keep_their_values(tmp_path):
    own = '"acc": 87.0, "precision": 0.5, "by_class": [0.25, 0.75], "odd": float("nan")'
    learner = learner_of(write_app(tmp_path, edits={METRICS: own}), method="panm-loss")
    assert learner.evaluate(learner.initial()).metrics == {
        "accuracy": 0.87, "acc": 87.0, "eval_precision": 0.5, "odd": None,
        "by_class[0]": 0.25, "by_class[1]": 0.75,
    }  # fmt: skip
    assert learner.train_losses([learner.initial()], 1) == [pytest.approx(0.13)]


@pytest.mark.parametrize(
    ("api", "edits"),
    [
        ("messages", {"@client.evaluate()\n": ""}),
        ("numpy-client", {"def evaluate(": "def unused("}),
        ("messages", {METRICS: '"loss": -loss'}),
    ],
)
def test_matching_by_loss_needs_a_loss(tmp_path, api, edits):
    learner = learner_of(write_app(tmp_path, api, edits=edits), method="panm-loss")
    assert learner.evaluate(learner.fit(learner.initial(), 1)).accuracy is None
    with pytest.raises(UserError, match="panm-loss"):
        learner.train_losses([learner.initial()], 1)


@pytest.mark.parametrize("has_names", [True, False])
def test_batch_norm_s_statistics_are_no_weights_and_its_counter_stays(has_names):
    import torch

    network = torch.nn.Sequential(torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 3).half())
    listed = enumerate(network.state_dict().items())
    arrays = {name if has_names else str(place): own.numpy() for place, (name, own) in listed}
    layout = Layout.stored_in(Layout.of(arrays).stored)
    manifest = layout.manifest
    assert (manifest.trainable, manifest.size, len(manifest.local)) == (18, 24, 1)
    back = layout.arrays(manifest.flatten(arrays), {name: arrays[name] for name in manifest.local})
    assert [*back] == [*arrays]
    for name, own in arrays.items():
        np.testing.assert_array_equal(back[name], own, strict=True)


def test_a_personal_array_is_not_sent_but_exported(tmp_path):
    learner = learner_of(write_app(tmp_path), training={"personal": ["w"]})
    model = learner.fit(learner.initial(), 1)
    exported = tensors_of(learner, model)
    assert (model.size, [*exported], exported["w"].dtype) == (1, ["w", "b"], np.float64)
    assert exported["w"][0] > 0


SEND = 'grid.send_and_receive([Message(RecordDict({}), 2, "{}")])'
WORKFLOW = "DefaultWorkflow({})(grid, LegacyContext(context, strategy=server_fn(context).strategy))"
PRIVATE = "DifferentialPrivacyServerSideFixedClipping(FedAvg(), 1.0, 1.0, 2)"


@pytest.mark.parametrize(
    ("api", "main", "reason"),
    [
        ("messages", "FedXgbBagging().start(grid, ArrayRecord([np.zeros(0, 'u1')]))", "trees"),
        ("messages", "FedAvg().start(grid, ArrayRecord([np.zeros(3, 'u1')]))", "trees"),
        ("messages", SEND.format("", "query"), "analytics"),
        ("messages", SEND.format("", "train"), "analytics"),
        ("messages", SEND.format("{n: record(initial()) for n in 'ab'}", "train"), "2 records"),
        ("messages", f"{PRIVATE}.start(grid, record(initial()))", "privacy"),
        ("messages", "pass", "nobody to train"),
        ("numpy-client", WORKFLOW.format("SecAggPlusWorkflow(3, 2)"), "secure aggregation"),
    ],
)
def test_an_app_that_needs_its_server_is_refused_in_one_line(tmp_path, api, main, reason):
    with pytest.raises(UserError, match=reason) as refusal:
        learner_of(write_app(tmp_path, api, main=main))
    assert "\n" not in refusal.value.message
    assert refusal.value.hint


def test_the_default_workflow_runs(tmp_path):
    learner = learner_of(write_app(tmp_path, "numpy-client", main=WORKFLOW.format("")))
    assert learner.evaluate(learner.fit(learner.initial(), 1)).accuracy > 0.7


@pytest.mark.parametrize(
    "line",
    [
        "def initial():",
        "    return [np.lin",
        "    for _ in",
        "    margin =",
        '        config["lr"] *',
    ],
)
def test_an_exception_is_shown_with_its_place(tmp_path, line):
    failing = re.match(" *", line)[0] + "np.zeros(2).reshape(3)"
    file = write_app(tmp_path, edits={line: f"{failing}\n{line}"}) / "small" / "app.py"
    number = file.read_text().splitlines().index(failing) + 1
    with pytest.raises(UserError, match=f"ValueError: cannot reshape .*app.py, line {number}"):
        learner = learner_of(file.parents[1])
        learner.evaluate(learner.fit(learner.initial(), 1))


def test_arrays_that_change_their_shape_are_refused(tmp_path):
    app = write_app(tmp_path, edits={"size=5), b]": "size=5), w]"})
    with pytest.raises(UserError, match=r"'b' as float32\[1\], and returns it as float64\[5\]"):
        learner = learner_of(app)
        learner.fit(learner.initial(), 1)


@pytest.mark.parametrize(("name", "is_maximised"), [("eval_loss", False), ("dice", True)])
def test_a_loss_as_the_headline_is_minimised(name, is_maximised):
    assert headline_of(Plan(model="flower", task={"metric": name})).maximise == is_maximised


@pytest.mark.parametrize(
    ("seeding", "draw"),
    [
        ("np.random.seed(42)", "np.random.rand(5)"),
        ("import random; random.seed(42)", "np.full(5, random.random())"),
        ("import torch; torch.manual_seed(42)", "torch.rand(5).numpy()"),
    ],
)
def test_a_seed_that_the_app_sets_on_import_decides(tmp_path, seeding, draw):
    edits = {"np.linspace(-0.1, 0.1, 5)": draw, "def initial": f"{seeding}\ndef initial"}
    edits |= {"record(arrays), ": "record(initial()), ", "np.random.normal(size=5)": "0"}
    opened = OpenApp(FlowerApp.of(write_app(tmp_path, edits=edits)), PLAN, is_simulated=False)
    learner = opened.learner(0, is_device=True)
    found = [learner.initial(), *(learner.fit(learner.initial(), t) for t in (1, 2))]
    exec(f"{seeding}; expected = {draw}", names := {"np": np})
    for model in found:
        np.testing.assert_allclose(model[:5], names["expected"], rtol=1e-6)
    # Flower's simulation imports an app once, so its generators go on from call to call.
    simulated = learner_of(tmp_path / "app")
    first, second, third = (simulated.fit(simulated.initial(), t) for t in (1, 2, 3))
    np.testing.assert_allclose(first[:5], names["expected"], rtol=1e-6)
    assert len({own[0] for own in (first, second, third)}) == 3


def test_an_app_that_can_be_imported_only_once_runs_twice(tmp_path, monkeypatch):
    monkeypatch.setattr(json, "is_used", False, raising=False)
    once = "assert not getattr(json, 'is_used', False)\njson.is_used = True\n"
    app = write_app(tmp_path, edits={"def initial": once + "def initial"})
    assert np.array_equal(learner_of(app).initial(), learner_of(app).initial())


def test_a_folder_that_the_server_app_must_make_anew_stops_no_peer(tmp_path):
    making = "    pathlib.Path('this-second').mkdir()\n    Slowing()"
    app = write_app(tmp_path, edits={"    Slowing()": making})
    assert np.array_equal(learner_of(app).initial(), learner_of(app).initial())


def test_a_device_without_end_outlives_three_failed_rounds(tmp_path):
    app = write_app(tmp_path, edits={"    for _ in": "    assert t in (1, 5)\n    for _ in"})
    learner = learner_of(app, until="open")
    model = learner.initial()
    assert [t for t in range(1, 9) if not np.array_equal(learner.fit(model, t), model)] == [1, 5]
    with pytest.raises(UserError, match="round 9: AssertionError"):
        learner.fit(model, 9)


@pytest.fixture
def imported():
    """Yield what imports a module as the user's program would, for the time of the test."""
    names = []

    def load(name):
        names.append(name)
        return importlib.import_module(name)

    yield load
    for name in names:
        sys.modules.pop(name, None)


def test_a_dry_run_sees_what_the_program_has_set_in_the_app_s_modules(
    tmp_path, monkeypatch, imported
):
    edits = {"def initial():": "import knobs\ndef initial():", "-0.1, 0.1, 5)": "0, knobs.TOP, 5)"}
    app = write_app(tmp_path, edits=edits)
    (app / "knobs.py").write_text("import threading\nTOP, lock = 1, threading.Lock()")
    monkeypatch.syspath_prepend(app)
    imported("knobs").TOP = 8
    assert learner_of(app).initial()[4] == 8


def test_a_dry_run_gets_only_those_modules_of_a_package_that_the_app_reaches(
    tmp_path, monkeypatch, imported
):
    app = write_app(tmp_path, edits={"def initial():": "from lab import nets\ndef initial():"})
    (package := tmp_path / "lab").mkdir()
    files = {"__init__": "", "nets": "from . import (\n    knobs,\n)", "knobs": "", "rows": ""}
    for name, code in files.items():
        (package / f"{name}.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("lab", "lab.knobs", "lab.nets", "lab.rows"):
        imported(name)
    import_flower()
    from peer.learning.flower.importing import variables_of_program

    assert variables_of_program(FlowerApp.of(app)).keys() == {"lab", "lab.nets", "lab.knobs"}
