"""What a device says of a ServerApp's own code, how often that runs, and whose score counts."""

import subprocess
import sys
from pathlib import Path

import pytest

from bootstrap.cli.tickets import init
from peer.base.flower_app import FlowerApp
from peer.base.logs import collected_warnings
from peer.errors import UserError
from peer.learning.flower.build import OpenApp
from peer.metrics.app_text import UNLIKE_FLOWER
from peer.plan import Plan
from peer.plan.history import obstacles
from peer.storage.runs.rows import read_metrics
from tests.flower.apps import MEAN, calls, learner_of, write_app
from tests.flower.test_rehearsal import CHECKPOINTS, OWN_START, STOPPING, legacy_app, message_app
from tests.flower.test_runs import simulate
from tests.support import hosted

pytestmark = pytest.mark.ci
PLAIN = "start(FedAvg(), grid, record(initial()), 6)"


def on_device(app, rounds=6, **keys):
    """Return the kinds of a device's marks after some rounds, and its warnings."""
    named = FlowerApp.of(app, None, "partition-id=0")
    plan = Plan(model="flower", method="random", rounds=rounds, **MEAN | keys)
    with collected_warnings() as notes:
        learner = OpenApp(named, plan, is_simulated=False).learner(0)
        model = learner.initial()
        for t in range(1, rounds + 1):
            model = learner.fit(model, t)
        names = learner.evaluate(model).named
    return {name.removeprefix(UNLIKE_FLOWER) for name in names if UNLIKE_FLOWER in name}, notes


@pytest.mark.parametrize("strategy", ["FedAvg()", "FedProx(proximal_mu=0.1)", "FedMedian()"])
def test_flower_s_strategies_need_no_check_and_no_training(tmp_path, all_calls, strategy):
    app = write_app(tmp_path, edits={"Slowing()": strategy})
    learner_of(app, rounds=4)
    assert not all_calls.exists()
    assert on_device(app, 4, app_server=None) == (set(), [])


def test_a_function_that_makes_configs_is_known_unless_another_hears_results(tmp_path):
    hearing = 'evaluate_fn=lambda t, arrays, config: np.savez("central.npz", *arrays),'
    assert on_device(write_app(tmp_path, "numpy-client", edits={hearing: ""}), 4) == (set(), [])
    assert "unchecked" in on_device(legacy_app(tmp_path / "hearing", "FedAvg("), 4)[0]


CHANGING_FUNCTION = """
config = ConfigRecord({"lr": 0.5})
FedAvg().start(grid, record(initial()), 6, 60, config, evaluate_fn=lambda *_: config.clear())
"""


@pytest.mark.parametrize(
    "main",
    [CHECKPOINTS, OWN_START, STOPPING, CHANGING_FUNCTION, "loop(grid, mean)", f"{PLAIN}\n{PLAIN}"],
    ids=["aggregation", "start", "stopping", "function", "loop", "stages"],
)
def test_under_a_named_rule_a_device_says_once_that_own_code_is_unchecked(tmp_path, main):
    marks, notes = on_device(message_app(tmp_path, main), n=4)
    assert "unchecked" in marks
    assert sum("unchecked" in note for note in notes) == 1


def test_a_device_runs_own_server_code_only_by_the_plan_of_its_simulation(tmp_path):
    app = message_app(tmp_path, CHECKPOINTS)
    with pytest.raises(UserError, match="records no check") as refusal:
        on_device(app, app_server=None)
    assert "simulate run --flower" in refusal.value.hint

    simulate("run", "--flower", app, "--peers", 3, "--rounds", 2, "--out", "run")
    init(Path("fleet"), plan=Path("run/plan.toml"), pace="1m")
    plan = Plan.load(Path("fleet/plan.toml"))
    assert (plan.n, plan.method) == (0, "auto")
    assert on_device(app, 2, app_server=plan.app_server) == (set(), [])

    app = message_app(tmp_path, CHECKPOINTS + "\nedited = True")
    with pytest.raises(UserError, match="the check of other code"):
        on_device(app, app_server=plan.app_server)


def test_a_run_goes_on_with_the_check_of_an_edited_app_but_not_with_a_rule_in_its_place():
    unchecked = Plan(model="flower")
    checked, replaced = (Plan(model="flower", app_server=own) for own in ("0" * 32, "replaced"))
    assert unchecked.digest == checked.digest != replaced.digest
    assert obstacles(checked, unchecked) == {}
    assert obstacles(replaced, checked).keys() == {"app_server"}


def test_only_a_written_mean_is_a_named_rule():
    named = Plan(model="flower", defence={"rule": "mean"})
    assert Plan.from_toml(named.to_toml()).app_server == "replaced"
    assert Plan.from_toml(Plan(model="flower").to_toml()).app_server is None


TELLING = """
class Telling(FedAvg):
    heard = {first}
    def aggregate_train(self, t, replies):
        contents = [own.content for own in replies]
        self.heard = {heard}
        return super().aggregate_train(t, replies)
    def configure_train(self, t, arrays, config, grid):
        config["lr"] = 0.1 * t
        if self.heard is not None:
            config["heard"] = self.heard
        return super().configure_train(t, arrays, config, grid)
start(Telling(), grid, record(initial()), 6)
"""
TOTAL = 'sum(own["metrics"]["num-examples"] for own in contents)'


@pytest.mark.parametrize("first", [None, -1])
@pytest.mark.parametrize(
    "heard",
    [
        TOTAL,
        f"int({TOTAL})",
        f"{TOTAL} if t == 1 else self.heard",
        f"str({TOTAL})",
        f"[1.0 / {TOTAL}]",
        'contents[0]["metrics"]["calls"]',
        'float(contents[0]["arrays"]["w"].numpy().sum())',
    ],
    ids=["total", "whole", "once", "text", "list", "metric", "weights"],
)
def test_no_made_up_value_reaches_the_training_of_a_device(tmp_path, heard, first):
    app = message_app(tmp_path, TELLING.format(first=first, heard=heard))
    marks, _ = on_device(app)
    trainings = calls(app, "train", 0)
    assert [call.get("heard") for call in trainings] == [first] * 6
    assert [call["lr"] for call in trainings] == pytest.approx([0.1 * t for t in range(1, 7)])
    assert "unchecked" in marks


PLATEAU = """
class Plateau(FedAvg):
    lr, best = 0.5, 9.0
    def __init__(self):
        super().__init__()
        {}
    def aggregate_evaluate(self, t, replies):
        metrics = super().aggregate_evaluate(t, replies)
        if (loss := metrics["eval_loss"] if metrics else np.inf) < self.best:
            self.best = loss
        else:
            self.lr /= 2
    def configure_train(self, t, arrays, config, grid):
        config["lr"] = self.lr
        return super().configure_train(t, arrays, config, grid)
start(Plateau(), grid, record(initial()), 6)
"""


@pytest.mark.parametrize("setting", ["instance", "class", "helper"])
def test_missing_metrics_lower_no_rate_on_a_device(tmp_path, setting):
    main = PLATEAU.format("self.lr = 0.5" if setting == "instance" else "pass")
    if setting == "helper":
        main = PLATEAU.replace("self.lr", "self.rates.lr").format("self.rates = Rates()")
        main = "class Rates:\n    lr = 0.5" + main
    app = message_app(tmp_path, main)
    marks, notes = on_device(app)
    assert [call["lr"] for call in calls(app, "train", 0)] == [0.5] * 6
    assert "configs" in marks
    assert any("sets lr once it has replies" in note for note in notes)


@pytest.mark.parametrize("total", ["total", "total if t == 2 else last[0]"], ids=["always", "once"])
def test_a_loop_s_total_of_stand_ins_reaches_no_training(tmp_path, total):
    main = f"""
        last = [0]
        def config(t, replies):
            total = sum(own["metrics"]["num-examples"] for own in replies)
            last[0] = {total}
            return {{"total": last[0]}}
        loop(grid, mean, rounds=6, config=config)
    """
    app = message_app(tmp_path, main)
    _, notes = on_device(app, n=4)
    trainings = calls(app, "train", 0)
    assert [(own["total"], own["lr"]) for own in trainings] == [(0, 0.5 / t) for t in range(1, 7)]
    assert any("sets total" in note and "changed lr" in note for note in notes)


def test_a_simulation_sends_the_true_total(tmp_path):
    app = message_app(tmp_path, TELLING.format(first=None, heard=TOTAL))
    learner = learner_of(app)
    learner.fit(learner.initial(), 2)
    assert calls(app, "train", 0)[0]["heard"] == 30 + 50 + 70 + 90


@pytest.mark.parametrize(("n", "marks"), [(0, {"configs"}), (3, set())])
def test_the_number_of_nodes_is_true_or_marked(tmp_path, n, marks):
    app = message_app(tmp_path, PLAIN.replace("6)", "6, 0.1 * len(grid.get_node_ids()))"))
    assert on_device(app, n=n)[0] == marks
    assert marks or calls(app, "train", 0)[0]["lr"] == pytest.approx(0.3)


LOADS = {
    "statement": 'test = np.load("server.npz")\nx = test["x"] / 255\nprint(len(x))\n' + PLAIN,
    "block": 'with open("server.txt") as file:\n    x = file.read()\n' + PLAIN,
    "argument": """
make = lambda test: lambda t, arrays: None
config = ConfigRecord({"lr": 0.5})
FedAvg().start(grid, record(initial()), 6, 60, config, evaluate_fn=make(np.load("server.npz")))
""",
}


@pytest.mark.parametrize("place", [*LOADS, "import"])
def test_a_device_needs_no_data_of_the_server(tmp_path, place):
    app = message_app(tmp_path, LOADS.get(place, PLAIN))
    if place == "import":
        server = 'import numpy\ntest = numpy.load("server.npz")\nfrom small.app import server\n'
        (app / "small/server.py").write_text(server)
        project = (app / "pyproject.toml").read_text()
        (app / "pyproject.toml").write_text(project.replace("app:server", "server:server"))
    code = (app / "small/app.py").read_bytes()
    marks, (note,) = on_device(app)
    assert (marks, "FileNotFoundError" in note) == ({"server"}, True)
    assert (app / "small/app.py").read_bytes() == code
    with pytest.raises(UserError, match="FileNotFoundError"):
        learner_of(app)


@pytest.mark.parametrize(
    "main",
    [
        'arrays = initial()\narrays = [*np.load("first.npz").values()]\n',
        'arrays = initial()\narrays[0] = np.load("first.npy")\n',
        'arrays = initial()\nnp.copyto(arrays[0], np.load("first.npy"))\n',
    ],
    ids=["variable", "item", "call"],
)
def test_a_device_never_does_without_the_file_of_its_first_weights(tmp_path, main):
    app = message_app(tmp_path, main + "start(FedAvg(), grid, record(arrays), 6)")
    with pytest.raises(UserError, match="FileNotFoundError") as refusal:
        on_device(app)
    assert "first weights" in refusal.value.hint


COUNTED = 'note(pathlib.Path(os.environ["CALLS_OF_ALL_PROCESSES"]), {"kind": "server", "partition-id": 0})\n'  # noqa: E501


@pytest.mark.ci(
    "laboratory-plain",
    "python-plain",
    "python-own",
    "python-loop",
    "device-plain",
    "device-own",
    "device-loop",
)
@pytest.mark.parametrize("main", [PLAIN, CHECKPOINTS, STOPPING], ids=["plain", "own", "loop"])
@pytest.mark.parametrize("start", ["laboratory", "python", "device"])
def test_a_server_app_runs_once_for_a_start(tmp_path, all_calls, main, start):
    app = message_app(tmp_path, COUNTED + main)
    if start == "device":
        on_device(app)
    elif start == "python":
        hosted.run({"n": 3, "method": "auto", "seed": 3}, flower=app)
    else:
        simulate("run", "--flower", app, "--peers", 3, "--method", "auto", "--out", "run")
    assert len(calls(all_calls, "server", 0)) == 1


@pytest.mark.release
def test_the_processes_of_a_simulation_take_over_its_check(tmp_path, all_calls):
    main = COUNTED + TELLING.format(first=None, heard=TOTAL)
    edits = {"train_config=config, evaluate_fn=save": "train_config=config"}
    app = message_app(tmp_path, main)
    code = (app / "small/app.py").read_text()
    (app / "small/app.py").write_text(code.replace(*edits.popitem()))
    command = [sys.executable, "-m", "simulations", "run", "--flower", app, "--peers", "4"]
    subprocess.run([*command, "--backend", "processes", "--out", "run"], check=True)
    assert len(calls(all_calls, "server", 0)) == 1
    assert calls(app, "train", 3)[1]["heard"] == 30 + 50 + 70 + 90
    assert not [name for name in read_metrics(Path("run"))[-1].metrics if UNLIKE_FLOWER in name]
    assert not [*Path("run").rglob("dry-run*")]


NEVER_ASKING = """
central = lambda t, arrays: MetricRecord({"accuracy": 0.25, "loss": float(arrays["w"].numpy()[0])})
config = ConfigRecord({"lr": 0.5})
FedAvg(fraction_evaluate=0.0).start(grid, record(initial()), 4, 60, config, evaluate_fn=central)
"""
EVALUATIONS = {
    "real": {},
    "stub": {'"eval_loss": loss, "eval_acc": accuracy': '"eval_loss": 0.0, "eval_acc": 0.0'},
    "failing": {"    margin =": "    1 / 0\n    margin ="},
}


@pytest.mark.parametrize("evaluation", EVALUATIONS)
def test_the_central_evaluation_is_the_headline_if_nodes_are_never_asked(tmp_path, evaluation):
    app = message_app(tmp_path, NEVER_ASKING, EVALUATIONS[evaluation])
    learner = learner_of(app, rounds=4)
    model = learner.fit(learner.initial(), 2)
    scores = learner.evaluate(model)
    assert (scores.accuracy, scores.loss) == (0.25, model[0])
    assert ("client_eval_acc" in scores.named) == (evaluation == "real")
    device = OpenApp(FlowerApp.of(app), Plan(n=4, model="flower"), is_simulated=False).learner(0)
    assert (device.evaluate(model).accuracy is None) == (evaluation != "real")


def test_the_run_config_is_a_plain_dict(tmp_path):
    check = "    assert type(context.run_config) is dict\n    for _ in"
    learner = learner_of(write_app(tmp_path, edits={"    for _ in": check}))
    assert learner.evaluate(learner.fit(learner.initial(), 1)).accuracy > 0.7


def test_a_central_evaluation_finds_the_files_of_its_start(tmp_path):
    main = """
        import time
        log = pathlib.Path(f"outputs/{time.time_ns()}/log.txt")
        log.parent.mkdir(parents=True)
        log.write_text("0.5")
        central = lambda t, arrays: MetricRecord({"loss": float(log.read_text())})
        config = ConfigRecord({"lr": 0.5})
        FedAvg().start(grid, record(initial()), 4, train_config=config, evaluate_fn=central)
    """
    learner = learner_of(write_app(tmp_path, main=main), rounds=4)
    assert learner.evaluate(learner.fit(learner.initial(), 4)).named["central_loss"] == 0.5
    assert not Path("outputs").exists()


def test_multi_krum_leaves_out_as_many_as_it_can_and_is_not_said_to_be_kept(tmp_path):
    strategy = "MultiKrum(num_malicious_nodes=1, num_nodes_to_select=3)"
    app = FlowerApp.of(message_app(tmp_path, PLAIN.replace("FedAvg()", strategy)))
    opened = OpenApp(app, Plan(n=8, model="flower", **MEAN))
    assert (opened.server.rule.byzantine, [*opened.server.lost]) == (5, ["aggregation"])
    assert "keep" not in opened.introduction("fedavg", 6)


def test_the_dry_run_has_what_the_program_has_set_in_the_app_s_modules(tmp_path, monkeypatch):
    edits = {"np.linspace(-0.1, 0.1, 5)": "np.full(5, FIRST)"}
    edits["def initial"] = "from app_settings import FIRST\ndef initial"
    app = write_app(tmp_path, edits=edits)
    (app / "app_settings.py").write_text("FIRST = 0.0")
    monkeypatch.syspath_prepend(app)
    monkeypatch.setattr("app_settings.FIRST", 0.5)
    try:
        assert learner_of(app).initial()[0] == 0.5
        other = write_app(tmp_path / "other", edits=edits | {"np.zeros(1,": "np.ones(1,"})
        assert learner_of(other).initial().tolist() == [0.5] * 5 + [1]
    finally:
        for name in ("app_settings", "small", "small.app"):
            del sys.modules[name]
