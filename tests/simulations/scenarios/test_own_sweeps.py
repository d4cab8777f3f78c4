"""Comparisons and sweeps of scenarios with a user's method, model, data and graph files."""

from __future__ import annotations

import csv
import subprocess
from pathlib import Path

import networkx as nx
import numpy as np
import pytest

from peer.base.sources import Sources
from peer.errors import UserError
from peer.system.children import python_command
from simulations.engine import children
from simulations.experiments.grid import parse_grid
from simulations.experiments.sweep import make_cells, run_sweep
from simulations.running.maker import ComputeOptions
from simulations.scenarios.spec.scenario import load

MODULE = """
import torch
from peer.matching.common import BaseMatcher
from peer.matching.registry import method

@method("first")
class First(BaseMatcher):
    def choose(self, now):
        return list(now.known[:1])

def net(shape, outputs):
    return torch.nn.Linear(shape[0], outputs)
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    home = tmp_path / "study"
    home.mkdir()
    ring = nx.cycle_graph(3)
    nx.write_graphml(ring, home / "fast.graphml")
    nx.set_edge_attributes(ring, 2.0, "latency")
    nx.write_graphml(ring, home / "slow.graphml")
    (home / "s.toml").write_text(
        'plan = {n = 3, rounds = 2, method = "random"}\n'
        'topology = {kind = "graphml", file = "fast.graphml"}\n'
    )
    return home / "s.toml"


def test_a_finished_run_counts_for_its_own_inputs_only(file: Path, tmp_path: Path) -> None:
    scenario = load(file)
    grid = parse_grid(["topology.file=fast.graphml"])
    (cell,) = make_cells(scenario, grid, tmp_path, home=file.parent)
    run_sweep([cell], tmp_path)
    compute = ComputeOptions(sources=Sources(model="mine:net"))
    assert not make_cells(scenario, [], tmp_path, compute=compute)[0].folder.exists()
    file.with_name("slow.graphml").replace(file.with_name("fast.graphml"))
    with pytest.raises(UserError, match="differs in the graph"):
        run_sweep(make_cells(load(file), [], tmp_path), tmp_path)
    run_sweep(make_cells(load(file), [], tmp_path), tmp_path, overwrite=True)
    nx.write_graphml(nx.path_graph(3), file.with_name("fast.graphml"))
    with pytest.raises(UserError, match="differs in the graph"):
        run_sweep(make_cells(load(file), [], tmp_path), tmp_path)


@pytest.mark.release
def test_the_commands_take_own_things(file: Path, tmp_path: Path) -> None:
    def simulate(command: str) -> list[dict[str, str]]:
        flags = "study/s.toml --import mine --model mine:net --data rows.csv#label=y --out out"
        words = [*python_command("simulations"), *command.split(), *flags.split()]
        subprocess.run(words, cwd=tmp_path, env=children.environment(), check=True)
        return [*csv.DictReader((tmp_path / "out/sweep.csv").read_text().splitlines())]

    (tmp_path / "mine.py").write_text(MODULE)
    file.write_text(file.read_text().replace('method = "random"', 'model = "custom"'))
    x = np.random.default_rng(0).normal(size=(200, 2))
    (tmp_path / "rows.csv").write_text("u,v,y\n" + "".join(f"{u},{v},{u > v}\n" for u, v in x))
    own, alone = simulate("compare --methods first --set topology.file=slow.graphml")
    assert (alone["plan.method"], alone["below_local"]) == ("local", "0")
    assert int(own["bytes_received"]) == 3 * 2 * 6 * 4  # peers, rounds, weights, bytes
    fast, slow = simulate(
        "sweep --grid plan.method=first --grid topology.file=fast.graphml,slow.graphml"
    )
    assert slow["run"] == own["run"]
    assert float(slow["virtual_s"]) == pytest.approx(float(fast["virtual_s"]) + 8, abs=0.01)
