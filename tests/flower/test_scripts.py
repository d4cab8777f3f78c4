"""Flower clients without an app's folder: scripts, names in modules, and objects."""

import json
import logging
import sys
import threading
from pathlib import Path

import numpy as np
import pytest

import panmesh
from peer.base.flower_app import FlowerApp
from peer.base.logs import collected_warnings
from peer.base.pickling import pickled, unpickled
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.flower.build import OpenApp, simulated_app
from peer.learning.flower.importing import import_client
from peer.learning.flower.running import import_flower
from peer.plan import Plan
from peer.runtime.owner.last_data import remember_sources, with_last_data
from peer.settings import PeerSettings
from simulations.running.maker import ComputeOptions
from tests.flower.apps import MEAN, write_app

pytestmark = pytest.mark.ci
CLIENT = '''
import argparse, json, sys
import flwr as fl
import numpy as np

class Adding(fl.client.NumPyClient):
    """Each training adds the config's step times its own number."""

    def __init__(self, number=1):
        self.number = number

    def get_parameters(self, config):
        return [np.ones(3, np.float32)]

    def fit(self, parameters, config):
        return [parameters[0] + config.get("step", 1) * self.number], 10, {}

    def evaluate(self, parameters, config):
        return float(parameters[0][0]), 10, {"accuracy": config.get("server_round", 0) / 100}

def client_fn(context):
    return Adding(context.node_config["partition-id"] + 1).to_client()

def old_fn(cid):
    assert isinstance(cid, str)
    return Adding(int(cid) + 1)

def strategy():
    start = fl.common.ndarrays_to_parameters([np.full(3, 5, np.float32)])
    config = lambda t: {"step": t}
    return fl.server.strategy.FedAvg(initial_parameters=start, on_fit_config_fn=config)

def server_fn(context):
    return fl.server.ServerAppComponents(strategy=kept, config=fl.server.ServerConfig(2))

app, one, kept = fl.client.ClientApp(client_fn), Adding(3), strategy()
'''
OF_SERVER = "strategy=kept, config=fl.server.ServerConfig(2)"
SIMULATION = f"fl.simulation.start_simulation(client_fn=old_fn, num_clients=3, {OF_SERVER})"
SERVER = "server = fl.server.ServerApp(server_fn=server_fn)"
DEVICE = """
parser = argparse.ArgumentParser()
parser.add_argument("--partition_id", type=int, required=True)
if __name__ == "__main__":
    client = Adding(parser.parse_args().partition_id)
    fl.client.start_numpy_client(server_address="127.0.0.1:1", client=client)
"""


@pytest.fixture(autouse=True)
def _without_network(monkeypatch):
    """A stand-in that fails must not let Flower start anything."""
    import_flower()
    monkeypatch.setattr("grpc.insecure_channel", None)
    monkeypatch.setattr("grpc.server", None)
    monkeypatch.setitem(sys.modules, "ray", None)
    monkeypatch.setattr(sys, "argv", ["simulate", "run", "--flower"])


def write(ending="", name="script.py"):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(f"{CLIENT}\n{ending}\n", encoding="utf-8")


def opened(flower, run_config=None, node_config=None, **keys):
    app = FlowerApp.of(flower, run_config, node_config)
    return OpenApp(app, Plan(n=4, model="flower", **MEAN | keys), is_simulated=False, first=2)


def after_round(app, t):
    learner = app.learner(2)
    return learner.evaluate(learner.fit(learner.initial(), t)).loss


def objects(ending=""):
    variables = {}
    exec(f"{CLIENT}\n{ending}", variables)
    return variables


@pytest.mark.ci("app-3", "client_fn-3", "Adding-1")
@pytest.mark.parametrize(
    ("name", "number"), [("app", 3), ("client_fn", 3), ("old_fn", 3), ("one", 3), ("Adding", 1)]
)
def test_each_kind_of_client_trains_by_the_run_config(name, number):
    write()
    for flower in (f"script:{name}", objects()[name]):
        with collected_warnings() as notes:
            app = opened(flower, "step=10")
        assert after_round(app, 1) == 1 + 10 * number
        learner = app.learner(2)
        assert learner.evaluate(learner.fit(learner.initial(), 2)).accuracy == 0.02
        assert app.server.rounds == Plan(n=2).rounds
        assert any("no strategy, so plain FedAvg" in note for note in notes)


@pytest.mark.ci("script:old_fn-ending0-3", "script.py-ending1-3", "script.py-ending5-5")
@pytest.mark.parametrize(
    ("flower", "ending", "size"),
    [
        ("script:old_fn", SIMULATION + "\nopen('results', 'w')", 3),
        ("script.py", f"if __name__ == '__main__': {SIMULATION}; open('results', 'w')", 3),
        ("script.py:app", f"fl.server.start_server({OF_SERVER})", None),
        ("script.py:client_fn", SERVER, None),
        ("script.py", SERVER, None),
        (
            "script.py",
            f"{SERVER}\nfrom flwr.simulation import *\nrun_simulation(server, app, 5)",
            5,
        ),
    ],
)
def test_a_script_s_own_server_gives_weights_configs_and_rounds(flower, ending, size):
    write(f"assert len(sys.argv) == 1\n{ending}")
    with collected_warnings() as notes:
        assert simulated_app(flower, None, None).supernodes == size
        for _ in range(2):
            app = opened(flower)
            assert (app.server.rounds, after_round(app, 2)) == (2, 5 + 2 * 3)
    assert not notes
    assert not Path("results").exists()
    assert sys.argv[0] == "simulate"


def test_a_script_leaves_the_working_directory_and_the_log_as_they_were(tmp_path):
    write("import logging, os\nlogging.basicConfig(force=True)\nos.chdir('..')")
    handlers = [*logging.getLogger().handlers]
    import_client(FlowerApp.of("script:app"), 0)
    assert (Path.cwd(), logging.getLogger().handlers) == (tmp_path, handlers)


def test_a_script_in_a_package_imports_in_both_ways():
    write("from . import one as a\nimport two\n" + SIMULATION, "pack/main.py")
    for name in ("__init__", "one", "two"):
        Path(f"pack/{name}.py").touch()
    before = FlowerApp.of("pack/main.py").digest
    assert after_round(opened("pack/main.py"), 1) == 8
    Path("unrelated.py").write_text("a = 1")
    assert FlowerApp.of("pack/main.py").digest == before
    Path("pack/two.py").write_text("a = 1")
    assert FlowerApp.of("pack/main.py").digest != before


def test_a_strategy_that_the_program_keeps_is_never_used_up(monkeypatch):
    variables = objects(SERVER)
    for name in ("app", "server"):
        monkeypatch.setattr(sys.modules["__main__"], name, variables[name], raising=False)
    assert [after_round(opened(variables["app"]), 2) for _ in range(2)] == [11, 11]
    assert variables["kept"].initial_parameters is not None


def test_a_script_that_runs_only_once_keeps_its_strategy(monkeypatch):
    monkeypatch.setattr(json, "is_used", False, raising=False)
    write(f"assert not getattr(json, 'is_used', False)\njson.is_used = True\n{SIMULATION}")
    assert [after_round(opened("script.py"), 2) for _ in range(2)] == [11, 11]


def test_a_script_s_arguments_come_from_the_configs():
    write(DEVICE)
    assert after_round(opened("script.py", None, "partition-id=7 other=1"), 1) == 8
    assert after_round(opened("script.py"), 1) == 3  # peer 2 of a plan with n
    with pytest.raises(UserError, match="required: --partition_id"):
        opened("script.py", None, "other=1")


def test_a_thread_of_a_script_starts_nothing_later(monkeypatch):
    monkeypatch.setattr(json, "go", threading.Event(), raising=False)
    write("""
import threading
def later():
    json.go.wait()
    try:
        fl.client.start_client(server_address="127.0.0.1:1", client=one.to_client())
    except SystemExit:
        json.go.clear()
thread = threading.Thread(target=later)
thread.start()
""")
    import_client(FlowerApp.of("script:app"), 0)
    json.go.set()
    sys.modules["script"].thread.join()
    assert not json.go.is_set()


@pytest.mark.parametrize(
    ("flower", "ending", "said"),
    [
        ("script:one", "", "one client, which cannot be many peers"),
        ("script.py", DEVICE.replace("required=True", "default=0"), "cannot be many peers"),
        ("script:missing", "", "has no 'missing'"),
        ("script:np", "", "of type module"),
        ("script:strategy", "", r"has the arguments \(\)"),
        ("script:Own", "class Own(Adding):\n def __init__(self, net): ...", r"arguments \(net\)"),
        ("script:new", "new = fl.client.ClientApp()", "only a ServerApp has its initial arrays"),
        ("script.py", "del app", "starts no Flower client"),
        ("script.py", "1 / 0", r"ZeroDivisionError.*script.py, line \d+"),
        ("other:app", "", "No module named 'other'"),
        ("other.py:app", "", "there is no Flower script"),
        ("script.py", "sys.argv[1]", "IndexError"),
        ("script.py", "import panmesh; panmesh.run({'n': 2}, flower='script.py')", "calls panmesh"),
        (3, "", "cannot be of type int"),
    ],
)
def test_a_simulation_refuses_what_is_no_client_for_it(flower, ending, said):
    write(ending)
    with pytest.raises(UserError, match=said) as caught:
        simulated_app(flower, None, None)
    assert caught.value.hint
    assert "pyproject" not in caught.value.hint


def test_one_client_is_not_shared_by_the_peers_of_a_process():
    app = opened(objects()["one"])
    after_round(app, 1)
    learner = app.learner(0)
    with pytest.raises(UserError, match="cannot be many peers"):
        learner.fit(learner.initial(), 1)


def test_a_client_that_cannot_be_pickled_is_refused():
    ending = "import threading\nlock = threading.Lock()\nheld = lambda cid: lock and old_fn(cid)"
    with pytest.raises(UserError, match="cannot send your code to a new process"):
        opened(objects(ending)["held"])


def test_an_evaluation_finds_what_a_training_has_left_in_its_client():
    write("""
class Fitted(Adding):
    def fit(self, *given):
        self.offset = 100
        return super().fit(*given)

    def evaluate(self, parameters, config):
        return float(parameters[0][0]) + self.offset, 10, {}
""")
    learner = opened("script:Fitted", method="panm-loss").learner(2)
    assert learner.train_losses([learner.fit(learner.initial(), 1)], 1) == [102]


def test_a_class_without_arguments_is_simulated_with_a_warning():
    with collected_warnings() as notes:
        simulated_app(objects()["Adding"], None, None)
    assert "all may have the same data" in notes[-1]


def test_a_restart_and_a_sweep_find_a_script_from_anywhere(tmp_path, monkeypatch):
    write(name="own/script.py")
    state = tmp_path / "state"
    state.mkdir()
    first = PeerSettings(state=state, flower="own/script.py:old_fn", run_config="step=2")
    remember_sources(first)
    app = first.sources.flower
    sent = pickled(ComputeOptions(sources=Sources(flower=app)))
    monkeypatch.chdir(state)
    assert with_last_data(PeerSettings(state=state), None).sources.flower == app
    assert unpickled(sent).sources.flower == app
    assert FlowerApp.of(app.flags[1], "step=2") == app


def test_an_object_without_a_name_stays_in_its_program(tmp_path):
    settings = PeerSettings(state=tmp_path, flower=objects()["old_fn"])
    remember_sources(settings)
    assert with_last_data(PeerSettings(state=tmp_path), None).flower is None
    with pytest.raises(UserError, match="old_fn is an object of this program"):
        _ = settings.sources.flower.flags


@pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
def test_real_peers_average_the_clients_of_a_function():
    plan = {"n": 3, "rounds": 2, "method": "fedavg"}
    results = panmesh.run(plan, flower=objects()["old_fn"], run_config={"step": 10})
    results[0].export("model.npz")
    np.testing.assert_allclose(np.load("model.npz")["0"], 1 + 2 * 10 * 2)


@pytest.mark.parametrize(
    ("name", "line", "counts"),
    [
        ("small/settings.json", 'Path(__file__).with_name("settings.json").read_text()', True),
        ("small/config.yaml", "", True),
        ("conf/strategy/fedavg.yaml", "", True),
        ("setups/a.toml", 'load(HERE / "setups" / "a.toml")', True),
        ("run_config.json", 'open("run_config.json")', True),
        ("results.json", 'PATH = "results.json"', False),
        ("curve.json", 'open("curve.json", "w")', False),
        ("best.yaml", 'open("best.yaml", "w")', False),
        ("outputs/config.json", 'PATH = folder / "config.json"', False),
        ("outputs/today/.hydra/config.yaml", "", False),
        ("mine/plan.toml", "", False),
        ("0.json", "", False),
    ],
)
def test_the_digest_follows_settings_files_and_no_results(tmp_path, name, line, counts):
    folder = write_app(tmp_path, edits={"import json, pathlib": f"import json, pathlib  # {line}"})
    digests = {FlowerApp.of(folder).digest}
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    for content in ("1", "2"):
        (folder / name).write_text(content)
        digests.add(FlowerApp.of(folder).digest)
    assert len(digests) == (3 if counts else 1)
