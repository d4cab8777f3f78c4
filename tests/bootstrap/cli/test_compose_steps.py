"""The steps of docker-compose.yml, without containers; tests/docker runs them in such."""

from __future__ import annotations

import logging
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bootstrap.cli import compose
from bootstrap.containers import mounts
from bootstrap.registry.last_start import LastStart
from peer.errors import UserError
from peer.plan import Plan
from peer.settings import PeerSettings
from peer.storage.runs.rows import read_metrics
from tests.support.bootstrapped import federate
from tests.support.compose import ROOT
from tests.support.own_folder import LIGHTNING, write_folder

DEMO = ROOT / "simulations/plans/demo.toml"
OWN = {"model": "own_net:Net", "data": "site-{index}.npz"}
SCRIPT = """
import argparse, flwr, numpy
parser = argparse.ArgumentParser()
parser.add_argument("--KEY", dest="part", type=int, default=0)
part = parser.parse_args().part

class Client(flwr.client.NumPyClient):
    def get_parameters(self, config): return [numpy.zeros(2)]
    def fit(self, arrays, config): return [arrays[0] + 1], 5, {}
    def evaluate(self, arrays, config): return 1.0, 5, {"accuracy": part / 4}

flwr.client.start_numpy_client(server_address="127.0.0.1:8080", client=Client())
"""
Up = Callable[..., Plan]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The working directory, with code and the data of three sites."""
    monkeypatch.chdir(write_folder(tmp_path / "own", 3))
    monkeypatch.syspath_prepend(Path.cwd())
    yield Path.cwd()
    logging.getLogger("peer.base.progress").setLevel(logging.NOTSET)
    for module in ("own_net", "own_sizes", "own_lit"):
        sys.modules.pop(module, None)


@pytest.fixture
def up(folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Up:
    """What checks and counts so many peers, and returns the plan that the node would serve."""
    paths = {"PLAN": tmp_path / "plan.toml", "COUNT": tmp_path / "count", "NODE": tmp_path}
    paths["BEGUN_WITH"] = tmp_path / "begun"
    for name, path in (paths | {"FOLDER": folder, "KEYS_OF_CODE": tmp_path / "keys"}).items():
        monkeypatch.setattr(mounts, name, path)
    monkeypatch.setattr(logging.getLogger("peer"), "handlers", [])
    monkeypatch.setenv("FOLDER", "./own")
    shutil.copy(DEMO, mounts.PLAN)

    def run(peers: int, plan: str = "", **variables: str) -> Plan:
        monkeypatch.setattr(compose, "running_peers", lambda: peers)
        monkeypatch.setenv("PLAN", plan and "./plan.toml")
        if plan:
            mounts.PLAN.write_text(plan, encoding="utf-8")
        for name, value in variables.items():
            monkeypatch.setenv(f"PANMESH_{name.upper()}", value)
        for step in ("check", "count"):
            monkeypatch.setattr(sys, "argv", ["compose", step])
            compose.main()
        return compose.served_plan(PeerSettings())

    return run


@pytest.mark.parametrize("peers", [2, 8, 32])
def test_the_demo_is_for_as_many_peers_as_run(up: Up, peers: int) -> None:
    assert up(peers) == Plan.load(DEMO).model_copy(update={"n": peers})


@pytest.mark.parametrize(
    ("plan", "peers"),
    [("n = 3", 3), ("n = 3", 0), ("n = 5\nmin_peers = 3", 4), ('data = "own"', 3)],
)
def test_a_complete_plan_is_served_as_it_stands(up: Up, plan: str, peers: int) -> None:
    assert up(peers, plan) == Plan.from_toml(plan)


def test_a_federation_that_has_begun_keeps_its_number(up: Up) -> None:
    plan = up(3)
    LastStart(toml=plan.to_toml(), address="", has_keys=True).keep(mounts.NODE)
    mounts.COUNT.unlink()
    assert up(3) == plan
    with pytest.raises(UserError, match="is for 3 peers, and --scale gives 4"):
        up(4)
    assert compose.served_plan(PeerSettings()) == plan


def test_variables_say_what_a_plan_leaves_out(up: Up) -> None:
    plan = up(3, 'method = "cfl"', **OWN)
    assert plan == Plan(n=3, method="cfl", model="custom", data="own")


def test_own_data_are_not_rotated_like_those_of_the_demo(up: Up) -> None:
    plan = up(3, **OWN, task="own_net:Smooth")
    assert (plan.quorum, plan.partition.kind, plan.task.kind) == (3, "none", "custom")


def test_the_check_takes_more_clusters_than_the_two_peers_that_it_assumes(up: Up) -> None:
    rows = [f"{i % 7},{i % 2},{'abcd'[i // 2 % 4]}" for i in range(400)]
    Path("all.csv").write_text("\n".join(["x,y,site", *rows]), encoding="utf-8")
    plan = 'partition = { kind = "natural", clusters = 4 }'
    assert up(8, plan, data="all.csv#label=y&group=site", dealt="true").n == 8


@pytest.mark.parametrize(
    ("peers", "given", "message", "hint"),
    [
        (1, {}, "at least 2 peers", "--scale peer=8"),
        (3, {"plan": "n = 4"}, "is for 4 peers, and --scale gives 3", "--scale peer=4"),
        (4, OWN, "FOLDER lacks site-3.npz", "--scale peer=3"),
        (3, OWN | {"model": "own_nte:Net"}, "cannot import 'own_nte'", "which is ./own"),
        (3, OWN | {"train": "own_net:stpe"}, "has no 'stpe'", "PANMESH_TRAIN=own_net:stpe"),
        (3, {"state": "/elsewhere"}, "PANMESH_STATE has no effect", "unset PANMESH_STATE"),
        (3, {"daily_bytes": "50"}, "100kB or more", "config show"),
        (3, {"datasets": "/of/the/host"}, "no folder /of/the/host", "within FOLDER"),
        (3, {"cache": "/of/the/host"}, "cannot write to /of/the/host", "below /state"),
        (3, OWN | {"epsilon": "1"}, "adds no noise", "epsilon"),
        (3, {"track": "nothing"}, "names no tracker", "tensorboard:DIR"),
        (3, {"run_config": "lr=1"}, "is for a Flower app", "PANMESH_FLOWER"),
        (3, OWN | {"data": "stie.npz"}, "stie.npz", "FOLDER=./own"),
    ],
)
def test_a_mistake_is_told_with_a_hint(
    up: Up, peers: int, given: dict[str, str], message: str, hint: str
) -> None:
    with pytest.raises(UserError, match=message) as raised:
        up(peers, **given)
    assert hint in raised.value.hint
    assert not mounts.COUNT.exists()


@pytest.mark.parametrize("data", ["site-{{index}}.npz", "own_net:load({{index}})"])
def test_each_peer_reads_the_data_of_its_index(folder: Path, data: str) -> None:
    def learned(name: str, spec: str) -> list[float | None]:
        federate(Plan(n=3, rounds=2, method="random", data="own"), folder / name, spec)
        return [row.accuracy for i in range(3) for row in read_metrics(folder / name / f"peer-{i}")]

    assert learned("by-index", data) == learned("by-name", "site-{}.npz")


@pytest.mark.usefixtures("up")
def test_the_demo_also_begins_without_the_service_count(monkeypatch):
    monkeypatch.setattr(compose, "WITHOUT_COUNT", 0)
    monkeypatch.setattr(compose, "running_peers", iter([3, 3, 8, 8]).__next__)
    assert compose.served_plan(PeerSettings()) == Plan.load(DEMO)


def test_a_configuration_file_loses_no_key(up):
    Path("peer.toml").write_text('listen = "127.0.0.1:1"')
    with pytest.raises(UserError, match="the setting listen has no effect"):
        up(3, config="peer.toml")


def test_another_project_is_told_how_to_begin_anew(up):
    LastStart(toml=up(3).to_toml(), address="", has_keys=True).keep(mounts.NODE)
    with pytest.raises(UserError, match="another plan") as raised:
        up(3, **OWN)
    assert "down --volumes" in raised.value.hint


def test_variables_name_the_number_that_decides(up, monkeypatch):
    Path("own_lit.py").write_text(LIGHTNING)
    code = {"train": "own_net:step", "evaluate": "own_lit:evaluate"}
    with pytest.raises(UserError) as raised:
        up(3, model="own_net:Net", data="own_lit:loaders({index})", **code)
    assert "METRIC=" in raised.value.hint
    monkeypatch.setenv("METRIC", "misses")
    monkeypatch.setenv("DIRECTION", "min")
    task = up(3).task
    assert (task.metric, task.direction) == ("misses", "min")


def test_a_lightning_module_names_its_own_number(up):
    Path("own_lit.py").write_text(LIGHTNING)
    task = up(3, model="own_lit:Lit", data="own_lit:loaders({index})").task
    assert (task.metric, task.direction) == ("val_loss", "min")


@pytest.mark.parametrize(
    ("plan", "method", "rounds"),
    [("", "auto", 7), ('method = "cfl"', "cfl", 7), ('method = "cfl"\nrounds = 3', "cfl", 3)],
)
def test_a_flower_app_gives_what_the_plan_leaves_out(up, plan, method, rounds):
    shutil.copytree(ROOT / "examples/flower", "app")
    served = up(5, plan, flower="app", run_config="num-server-rounds=7")
    assert (served.model, served.n, served.method, served.rounds) == ("flower", 5, method, rounds)
    assert (served.task.metric, served.partition.kind) == ("accuracy", "none")


def test_three_peers_of_an_app_get_the_method_of_a_fleet_and_its_own_rounds(up):
    shutil.copytree(ROOT / "examples/flower", "app")
    served = up(3, flower="app")
    assert (served.method, served.rounds) == ("auto", 20)


def test_a_finished_federation_takes_more_rounds_but_no_other_data_or_code(
    up, tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(mounts, "NODE", tmp_path / "bootstrap")
    plan = 'method = "random"\nrounds = {}\ntraining.lr = {}'
    federate(up(2, plan.format(2, 0.1), data="site-{index}.npz"), tmp_path, "site-{}.npz")
    assert up(2, plan.format(4, 0.05)).rounds == 4
    assert "warning" not in capsys.readouterr().err
    Path("results.json").write_text("{}")
    Path("notes.md").write_text("It went well.")
    for name, other in (("own_net.py", b"# a new idea"), ("site-1.npz", Path("site-2.npz"))):
        before = Path(name).read_bytes()
        Path(name).write_bytes(other.read_bytes() if name.endswith("npz") else before + other)
        with pytest.raises(UserError, match=f"^{name} changed since this federation began"):
            up(2, plan.format(4, 0.05))
        Path(name).write_bytes(before)
    assert up(2, plan.format(4, 0.05)).rounds == 4
    with pytest.raises(UserError, match=r"^PANMESH_DATA changed since"):
        up(2, plan.format(4, 0.05), data="site-2.npz")


@pytest.mark.release
@pytest.mark.parametrize(
    ("key", "given", "parts"),
    [
        ("partition-id", {}, [0, 1, 2]),
        ("cid", {"node_config": "cid={index}"}, [0, 1, 2]),
        ("cid", {}, [0, 0, 0]),
        ("partition-id", {"run_config": "partition_id=2"}, [2, 2, 2]),
    ],
)
def test_a_script_gets_its_peers_number_or_a_warning(up, capsys, key, given, parts):
    Path("old_client.py").write_text(SCRIPT.replace("KEY", key))
    plan = up(3, 'method = "random"\nrounds = 2', flower="old_client.py", **given)
    assert ("may have the same data" in capsys.readouterr().err) == (len({*parts}) == 1)
    assert [4 * result.scores.accuracy for result in federate(plan, Path("run"))] == parts


def test_a_single_client_is_not_dealt(up):
    Path("old_client.py").write_text(SCRIPT)
    with pytest.raises(UserError, match="cannot be many peers"):
        up(3, flower="old_client.py", dealt="true")


def test_an_app_for_few_peers_passes_before_they_are_counted(up):
    code = shutil.copytree(ROOT / "examples/flower", Path("app")) / "digits_app.py"
    code.write_text(code.read_text().replace("    return X", "    assert n < 5\n    return X"))
    assert up(4, flower="app").n == 4
