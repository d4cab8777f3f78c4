"""Two Ray nodes run the user's own code, with the results of one machine."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from peer.base.sources import Sources
from peer.errors import UserError
from peer.plan import Plan
from simulations.running.maker import ComputeOptions
from simulations.running.ray_cluster import RayCluster, RayOptions
from simulations.running.run_tasks import RunTask
from tests.simulations.running.own_project import CODE, make_project, results, simulate, write

pytestmark = pytest.mark.timeout(600)
SWEEP = "sweep ring.toml --grid plan.seed=0,1"
COMPARE = "--methods random --no-baseline"
COMMANDS = {
    "step": f"{SWEEP} {CODE} --train own:step",
    "globals": f"{SWEEP},2 {CODE} --train own:slowing_step",
    "lightning": f"{SWEEP} --model lit:Lit --data own:site({{index}})",
    "flower": "sweep plain.toml --grid plan.seed=0,1 --flower ../app --run-config lr=0.4",
    "script": "run --flower ../app/digits_app.py:client --peers 3 --rounds 2 --method fedavg "
    "--run-config lr=0.4 --run-config num-server-rounds=2",
    "one-node": f"run measured.toml {CODE} --train own:step",
    "batches": "run dealt.toml --model own:Net --data data/0.npz --train own:step",
    "shards": "run dealt.toml --model own:Net --data data/0.npz --exact --ray-shards 2",
    "task": f"compare dealt.toml {COMPARE} --model own:Net --data data/0.npz --task own:Task",
    "evaluate": f"compare dealt.toml {COMPARE} --model own:Net --data own:site(0) "
    "--evaluate own:hits --metric hits --direction max",
    "loaders": f"compare dealt.toml {COMPARE} --model own:Net --data own:collated --train own:step",
    "augmented": f"compare dealt.toml {COMPARE} --model own:Net --data own:Noisy",
}


@pytest.fixture(scope="module")
def address(start_cluster: Callable[..., Any]) -> str:
    cluster = start_cluster(num_cpus=1)
    cluster.add_node(num_cpus=1, object_store_memory=100_000_000)
    return cluster.address


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = make_project(tmp_path / "project")
    (folder / "app").rename(tmp_path / "app")
    return folder


@pytest.mark.release
@pytest.mark.parametrize("command", COMMANDS.values(), ids=COMMANDS)
def test_two_nodes_have_the_results_of_one_machine(
    address: str, project: Path, command: str
) -> None:
    for flags in ("--out here", f"--out there --ray {address}"):
        done = simulate(project, f"{command} {flags}")
        assert done.returncode == 0, done.stderr
    there = results(project / "there")
    assert there == results(project / "here")
    scores = {run.get("score_mean") or run["accuracy_mean"] for run in there.values()}
    assert len(scores) == command.count(",") + 1
    assert min(scores) > (0.8 if "own:step" in command else 0.1)


@pytest.mark.release
@pytest.mark.parametrize(
    ("step", "variables", "problem", "hint"),
    [
        ("prying_step", {}, "reads .env, which is not sent: it is hidden", "!.env in .rayignore"),
        ("needy_step", {"PYTHONPATH": "../library"}, "named 'only_here'", "on every node"),
        ("step", {"RAY_AUTH_TOKEN": "made-up"}, "is missing or wrong", "~/.ray/auth_token"),
        ("step", {"HOME": "../library"}, "is missing or wrong", "~/.ray/auth_token"),
    ],
    ids=["withheld file", "missing package", "wrong token", "no token"],
)
def test_what_cannot_work_is_refused_in_a_line_with_a_hint(
    *, address: str, project: Path, step: str, variables: dict[str, str], problem: str, hint: str
) -> None:
    write(project.parent, {"library/only_here.py": "", "library/ray_bootstrap_config.yaml": "{}"})
    done = simulate(project, f"{SWEEP} {CODE} --train own:{step} --ray {address}", **variables)
    assert done.returncode == 2, done.stderr
    *before, error, advice = done.stderr.splitlines()
    assert problem in error
    assert hint in advice
    expected = "Files for the nodes|0 of 2 runs|InvalidAuthToken"  # the last is a line of Ray's log
    assert [line for line in before if not re.search(expected, line)] == []
    assert results(project) == {}


@pytest.mark.release
def test_an_object_that_cannot_travel_is_refused(address: str, tmp_path: Path) -> None:
    sources = Sources(step=partial(print, threading.Lock()))
    run = RunTask(Plan(n=2), tmp_path, ComputeOptions(sources=sources))
    with (
        RayCluster(RayOptions(address)) as cluster,
        pytest.raises(UserError, match="cannot be sent to the nodes: TypeError"),
    ):
        list(cluster.finish([run], lambda *_: None))
