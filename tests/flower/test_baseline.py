"""The line `flower` of `simulate compare`: an app under its own ServerApp."""

import csv
import json
import threading
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from peer.base.flower_app import FlowerApp
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.flower.build import OpenApp
from peer.plan import Plan
from peer.storage.runs.rows import read_metrics
from simulations.cli.main import app as simulate_app
from simulations.reports.collection import read_collection
from simulations.reports.latex import study_sheet
from simulations.running.flower_baseline import ServerAppTask
from simulations.running.maker import ComputeOptions
from tests.flower.apps import by_flower, calls, write_app

pytestmark = pytest.mark.ci
START = """
    config = ConfigRecord({{"lr": 0.5}})
    {strategy}.start(grid, record(initial()), 4, train_config=config, evaluate_fn={central})
"""
CENTRAL = "lambda t, arrays: MetricRecord({'acc': 10.0 * t, 'loss': 1 / (t + 1)})"
NO_EVALUATION = {"@client.evaluate()\n": ""}


def started(strategy, central=None):
    return START.format(strategy=strategy, central=central)


def run(app, rounds=4, **keys):
    """Return the summary and the rows of the app's own run."""
    plan = Plan(n=4, model="flower", method="flower", rounds=rounds, **keys)
    folder = Path(f"run-{len([*Path().glob('run-*')])}")
    ServerAppTask(plan, folder, ComputeOptions(sources=Sources(flower=FlowerApp.of(app)))).run(None)
    return json.loads((folder / "summary.json").read_bytes()), read_metrics(folder)


def losses(rows, t):
    return [row.loss for row in rows if row.t == t]


def loss_at(index, w, b):
    x = np.random.default_rng([index, 1]).normal(size=(100, 5))
    return np.logaddexp(0, -(x @ w + b) * np.sign(x @ [2, -1, 1, 0, 1])).mean()


def compare(app, *words):
    """Return the output in one line, and the lines of the table by method."""
    words = ["compare", "--flower", app, "--peers", 4, "--out", "all", *words]
    done = CliRunner().invoke(simulate_app, [*map(str, words)], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    with next(Path("all").glob("*.csv")).open() as file:
        lines = {line.get("method") or line["plan.method"]: line for line in csv.DictReader(file)}
    return " ".join(done.output.split()), lines


def test_each_peer_scores_the_model_that_flower_ends_with(app):
    final = by_flower(app, 4)
    summary, rows = run(app)
    assert losses(rows, 4) == pytest.approx([loss_at(index, *final) for index in range(4)])
    assert (summary["remarks"], summary["by_app"]) == ([], "fair")
    # Five doubles and a float, twice down and once up, for four peers in four rounds.
    asks_for_initial = "NumPyClient" in (app / "small" / "app.py").read_text()
    assert summary["bytes_moved"] == 44 * (3 * 4 * 4 + asks_for_initial)


def test_a_shorter_plan_ends_the_app_and_a_longer_one_is_remarked(app, all_calls):
    whole, rows = run(app, rounds=9)
    assert whole["remarks"] == ["It ran the app's own number of rounds, which is 4."]
    all_calls.unlink()
    before = set(threading.enumerate())
    cut, first = run(app, rounds=2)
    assert (cut["rounds"], cut["remarks"], losses(first, 2)) == (2, [], losses(rows, 2))
    assert [call["count"] for call in calls(all_calls, "train", 3)] == [1, 2]
    for thread in set(threading.enumerate()) - before:
        thread.join(3)
        assert not thread.is_alive()


@pytest.mark.parametrize("rounds", [2, 4])
@pytest.mark.parametrize("share", [0.0, 0.5])
@pytest.mark.parametrize("api", ["messages", "numpy-client"])
def test_peers_that_were_not_asked_evaluate_the_final_model(tmp_path, api, share, rounds):
    _, asked = run(write_app(tmp_path / "all", api), rounds)
    call = "    Slowing(" if api == "messages" else "strategy = FedAvg("
    edits = {call: f"{call}fraction_evaluate={share},"}
    _, rows = run(write_app(tmp_path, api, edits=edits), rounds)
    assert losses(rows, rounds) == pytest.approx(losses(asked, rounds))
    assert losses(rows, 1).count(None) == 4 - 4 * share


def test_sampling_and_draws_follow_the_seed(tmp_path, all_calls):
    edits = {
        "strategy = FedAvg(": "strategy = FedAvg(fraction_fit=0.75,",
        '["jitter"]': '["groups"]',
    }
    app = write_app(tmp_path, "numpy-client", edits=edits)
    first, again, other = (losses(run(app, seed=seed)[1], 4) for seed in (1, 1, 2))
    assert first == again != other
    assert sum(len(calls(all_calls, "train", index)) for index in range(4)) == 3 * 3 * 4


@pytest.mark.parametrize("api", ["messages", "numpy-client"])
def test_the_initial_weights_are_those_of_the_other_methods(tmp_path, api):
    edits = {
        "np.linspace(-0.1, 0.1, 5)": "np.random.default_rng().normal(size=5)",
        "for _ in range(3):": "for _ in range(0):",
    }
    app = write_app(tmp_path, api, edits=edits)
    initial = OpenApp(FlowerApp.of(app), Plan(n=4, model="flower", seed=3)).server.initial
    _, rows = run(app, rounds=1, seed=3)
    assert rows[2].loss == pytest.approx(loss_at(2, *initial.values()))


def test_the_central_evaluation_scores_where_clients_have_none(tmp_path):
    app = write_app(tmp_path, edits=NO_EVALUATION, main=started("FedAvg()", CENTRAL))
    summary, rows = run(app, rounds=3)
    assert (summary["score_mean"], losses(rows, 3)) == (pytest.approx(0.3), [0.25] * 4)
    assert summary["remarks"] == ["Its score is that of the app's central evaluation."]
    edits = {
        "def evaluate(self": "def unused(self",
        "    strategy = FedAvg(": "    strategy = Central(",
        "def server_fn": "class Central(FedAvg):\n    def evaluate(self, t, parameters):\n"
        "        return 1.0, {'accuracy': np.float32(t / 8)}\n\ndef server_fn",
    }
    assert run(write_app(tmp_path / "old", "numpy-client", edits=edits))[0]["score_mean"] == 0.5


def test_the_central_evaluation_scores_where_clients_are_never_asked(tmp_path):
    summary, _ = run(write_app(tmp_path, main=started("FedAvg(fraction_evaluate=0.0)", CENTRAL)))
    assert summary["score_mean"] == pytest.approx(0.4)


def test_a_loop_with_threads_of_its_own_is_counted_in_rounds(tmp_path):
    main = """
        from concurrent.futures import ThreadPoolExecutor
        def ask(node):
            content = RecordDict({"arrays": record(initial()), "config": config})
            ids = grid.push_messages([Message(content, node, "train")])
            (reply,) = grid.pull_messages(ids)
            assert [reply.metadata.reply_to_message_id] == ids
        config = ConfigRecord({"lr": 0.1, "server-round": 1})
        for _ in range(3):
            with ThreadPoolExecutor(4) as pool:
                [*pool.map(ask, grid.get_node_ids())]
    """
    summary, _ = run(write_app(tmp_path, main=main), rounds=3)
    assert (summary["rounds"], summary["score_mean"]) == (3, None)
    assert "does not evaluate its last model" in summary["remarks"][0]


def test_an_exception_of_one_client_is_an_error_reply_and_of_all_an_error(tmp_path, caplog):
    def failing(condition):
        return {"    return [w +": f"    assert {condition}\n    return [w +"}

    summary, _ = run(write_app(tmp_path, edits=failing("context.node_config['partition-id']")))
    assert summary["remarks"] == ["Calls of the ClientApp that ended in an error reply: 4."]
    assert summary["score_mean"] > 0.9
    assert "peer 0 in round 1: AssertionError" in caplog.text
    with pytest.raises(UserError, match=r"cannot train at peer . in round 1: .*app.py, line \d+"):
        run(write_app(tmp_path / "all", edits=failing("False")))


def test_a_server_that_waits_for_more_nodes_is_ended(tmp_path):
    main = "import time\nwhile len(grid.get_node_ids()) < 5:\n    time.sleep(0.06)"
    edits = {"strategy = FedAvg(": "strategy = FedAvg(min_available_clients=5,"}
    old = write_app(tmp_path / "old", "numpy-client", edits=edits)
    for app in (write_app(tmp_path, main=main), old):
        with pytest.raises(UserError, match="waits for more nodes than the 4 peers"):
            run(app)


def test_ctrl_c_in_a_client_leaves_no_run(app):
    code = app / "small" / "app.py"
    code.write_text(
        code.read_text().replace("    return [w +", "    raise KeyboardInterrupt\n    [w +")
    )
    with pytest.raises(KeyboardInterrupt):
        run(app)
    assert not [*Path().glob("run-*")]


def test_a_comparison_has_the_line_and_says_what_it_reuses(tmp_path):
    app = write_app(tmp_path)
    words = ["--methods", "flower,fedavg", "--rounds", 3, "--set", "central.fraction=0.5,1.0"]
    printed, lines = compare(app, *words)
    for key in ("accuracy_mean", "accuracy_worst", "below_local"):
        assert lines["flower"][key] == lines["fedavg"][key] != ""
    assert "Reused" not in printed
    for file in Path("all/cells").glob("fedavg-*/summary.json"):
        summary = json.loads(file.read_bytes())
        summary["metrics"]["unlike_flower_sampling"] = 1.0
        file.write_text(json.dumps(summary))
    printed, lines = compare(app, *words)
    assert "Reused from all: 4 of 4 runs. --overwrite runs them again." in printed
    remark = lines["fedavg"]["remark"]
    assert remark and not lines["flower"]["remark"]
    assert f"fedavg: {remark}" in printed
    collection = read_collection(Path("all"))
    assert remark in study_sheet(collection).caption
    assert all(group.line.below_local is not None for group in collection.groups)


def test_without_scores_nobody_is_counted_below_local(tmp_path):
    app = write_app(tmp_path, edits=NO_EVALUATION, main=started("FedAvg()"))
    printed, lines = compare(app, "--methods", "flower,fedavg")
    assert [line["below_local"] for line in lines.values()] == ["", ""]
    assert "< local" not in printed


@pytest.mark.release
def test_alone_it_runs_secure_aggregation_which_peers_cannot(tmp_path, caplog):
    plain, _ = run(write_app(tmp_path / "plain", "numpy-client"))
    main = """
        parts = server_fn(context)
        context = LegacyContext(context, parts.config, parts.strategy)
        DefaultWorkflow(SecAggPlusWorkflow(3, 2, max_weight=200))(grid, context)
    """
    edits = {"mods=[counting]": "mods=[secaggplus_mod]", 'self.own.state["counts"]["train"]': "0"}
    edits["class Client("] = "from flwr.client.mod import secaggplus_mod\n\nclass Client("
    app = write_app(tmp_path, "numpy-client", edits=edits, main=main)
    printed, lines = compare(app, "--methods", "flower")
    assert float(lines["flower"]["accuracy_mean"]) == pytest.approx(plain["score_mean"], abs=0.01)
    assert "own number of rounds, which is 4." in printed
    assert "peers cannot run this app" in printed + caplog.text


@pytest.mark.release
def test_it_is_a_default_that_gives_way_when_it_fails(tmp_path, caplog):
    _, lines = compare(write_app(tmp_path), "--rounds", 2)
    assert [*lines][:2] == ["flower", "local"]
    app = write_app(tmp_path / "few", main=started("FedAvg(min_available_nodes=5)"))
    printed, lines = compare(app, "--rounds", 2)
    assert "flower" not in lines
    assert "flower is left out: the app's ServerApp waits" in printed + caplog.text


@pytest.mark.release
def test_an_attack_leaves_it_out(tmp_path, caplog):
    words = ["--methods", "flower,fedavg", "--attack", "sign-flip", "--attackers", 0.25]
    printed, lines = compare(write_app(tmp_path), *words)
    assert [*lines] == ["fedavg"]
    assert "flower is left out: attacks" in printed + caplog.text
