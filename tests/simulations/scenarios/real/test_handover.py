"""A program's own objects reach the peer processes of its scenarios."""

from __future__ import annotations

import subprocess
import sys
import threading
from pathlib import Path

import pytest

from peer.base.sources import Sources
from peer.errors import UserError
from peer.storage.runs.rows import read_metrics
from simulations.engine import children
from simulations.running.launcher import NO_INPUTS, ProcessInputs
from simulations.scenarios.real import handover
from tests.support.backends import check_same_run, small_scenario
from tests.support.warm.client import WARM_PROGRAM

BESIDE = """
from peer.matching.common import BaseMatcher
from peer.matching.registry import method

@method("all-known")
class AllKnown(BaseMatcher):
    def choose(self, now):
        if FAULT == "method" and now.t == 2:
            raise KeyError("no such peer")
        return list(now.known)
"""
PROGRAM = """
import sys
import networkx as nx
import torch
from torch.utils.data import DataLoader, TensorDataset
import beside
from panmesh import simulate_topology
from peer.errors import UserError
from peer.metrics import metric

beside.FAULT = FAULT = sys.argv[1]
print("the program runs")

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.linear = torch.nn.Linear(4, 2)

    def forward(self, x):
        return self.linear(x)

def loaders(index):
    x = torch.randn(60, 4, generator=torch.Generator().manual_seed(index))
    y = (x[:, 0] > 0.3 * index).long()
    parts = TensorDataset(x[:40], y[:40]), TensorDataset(x[40:], y[40:])
    return DataLoader(parts[0], 8), DataLoader(parts[1], 8)

def train(module, batches, t):
    print("training in round", t)
    if FAULT == "train" and t == 2:
        raise ValueError("the step is broken")
    optimiser = torch.optim.SGD(module.parameters(), lr=0.1)
    for x, y in batches:
        optimiser.zero_grad()
        torch.nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()

def evaluate(module, loader):
    return {"score": sum(float((module(x).argmax(1) == y).sum()) for x, y in loader)}

@metric("ones")
def ones(labels, predicted):
    return float(predicted.mean())

more = {}
if FAULT == "evaluate":
    more = {"evaluate": evaluate, "metric": "score", "direction": "max"}
if FAULT == "restart":
    more["events"] = [
        {"round": 2, "do": "kill", "peers": [1]},
        {"second": 1, "do": "restart", "peers": [1]},
    ]
for backend in sys.argv[2:]:
    try:
        simulate_topology(
            nx.path_graph(2), {"rounds": 3, "method": "all-known"}, peers={"speed": 1e6},
            data=loaders, model=Net, train=train, backend=backend, out=backend, **more,
        )
    except UserError as error:
        print("refused:", error)
"""


def run_program(folder: Path, variant: str, *backends: str) -> str:
    """Run a script that has no main guard, and return what it prints."""
    (folder / "beside.py").write_text(BESIDE)
    (folder / WARM_PROGRAM).write_text(PROGRAM)
    ended = subprocess.run(
        [sys.executable, WARM_PROGRAM, variant, *backends],
        cwd=folder,
        env=children.environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.count("the program runs") == 1
    return ended.stdout


def run_in(folder: Path) -> Path:
    (summary,) = folder.glob("*/summary.json")
    return summary.parent


@pytest.mark.release
@pytest.mark.parametrize("variant", ["plain", "evaluate"])
def test_the_objects_of_a_script_give_the_virtual_run(variant: str, tmp_path: Path) -> None:
    assert "refused" not in run_program(tmp_path, variant, "virtual", "processes")
    real = run_in(tmp_path / "processes")
    check_same_run(real, run_in(tmp_path / "virtual"))
    assert read_metrics(real)[-1].metrics["ones" if variant == "plain" else "score"] is not None
    log = (real / "processes" / "peer-0.log").read_text()
    assert "training in round 3" in log
    assert "the program runs" not in log


@pytest.mark.release
def test_a_restarted_peer_gets_the_objects_again(tmp_path: Path) -> None:
    assert "refused" not in run_program(tmp_path, "restart", "processes")
    rows = read_metrics(run_in(tmp_path / "processes"))
    last = [row for row in rows if row.index == 1][-1]
    assert last.t == 3
    assert last.metrics["ones"] is not None


@pytest.mark.release
@pytest.mark.parametrize(
    ("fault", "cause", "file"),
    [
        ("train", "ValueError: the step is broken", WARM_PROGRAM),
        ("method", "KeyError: 'no such peer'", "beside.py"),
    ],
)
def test_an_error_at_a_peer_is_one_line_for_the_caller(
    fault: str, cause: str, file: str, tmp_path: Path
) -> None:
    _, line = run_program(tmp_path, fault, "processes").split("refused:")
    assert line.count("\n") == 1
    assert cause in line
    assert f"{file}, line" in line


def test_the_part_that_cannot_be_sent_is_named() -> None:
    lock = threading.Lock()

    def train(_module: object, _batches: object, _t: int) -> None:
        lock.acquire()

    inputs = ProcessInputs(sources=Sources(model=lambda: None, step=train))
    with (
        pytest.raises(UserError, match=r"^train cannot be sent .*lock"),
        handover.offered(small_scenario({}).plan, inputs),
    ):
        pass


def test_data_too_large_for_all_peers_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handover, "free_for_processes", lambda: 4000)
    inputs = ProcessInputs(sources=Sources(data=[bytes(2000)]))
    with (
        pytest.raises(UserError, match="no room for a copy of the data"),
        handover.offered(small_scenario({}).plan, inputs),
    ):
        pass


def test_nothing_is_pickled_for_a_plain_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handover, "METRICS", {})
    with handover.offered(small_scenario({}).plan, NO_INPUTS) as descriptors:
        assert descriptors == handover.NOTHING
