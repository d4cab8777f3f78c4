"""`simulate_topology`, as a program or a notebook calls it."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path
from typing import Any

import matplotlib as mpl
import networkx as nx
import numpy as np
import pandas as pd
import pytest
import torch

from panmesh import Plan, simulate_topology
from peer.errors import PanmeshWarning, UserError
from peer.matching import registry
from peer.matching.common import BaseMatcher, Round
from simulations.experiments.topology import runs
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import load

PLAN = {"rounds": 4, "method": "dpsgd", "partition": {"train_per_peer": 20, "test_per_peer": 40}}
RING = nx.cycle_graph("abcde")


@pytest.fixture
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working folder, which also gets the temporary files."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


def test_graphs_are_compared_under_the_same_churn_in_a_running_loop(scratch: Path) -> None:
    async def cell() -> Any:
        graphs = {"<ring> $^$": RING, "path": nx.path_graph("edcba")}
        return simulate_topology(graphs, PLAN, churn=0.3, seeds=range(2))

    settings = dict.copy(mpl.rcParams)
    result = asyncio.run(cell())
    rows = pd.DataFrame(result.rows)
    ring, path = (
        own[["seed", "round", "node"]].to_numpy().tolist() for _, own in rows.groupby("graph")
    )
    assert ring == path
    assert len(ring) < 2 * 5 * 4
    last = rows.groupby(["graph", "seed", "node"]).accuracy.last().groupby(["graph", "seed"]).mean()
    assert [line["mean"] for line in result.summary] == pytest.approx(last.tolist())
    assert str(result).splitlines()[2].split()[:2] == ["path", "dpsgd"]
    assert "<td>&lt;ring&gt; $^$</td>" in result._repr_html_()
    assert result.figures["graphs"]._repr_png_().startswith(b"\x89PNG")
    assert dict.copy(mpl.rcParams) == settings
    assert not [file for file in scratch.rglob("*") if file.is_file()]


@pytest.mark.parametrize("is_large", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_stored_scenario_repeats_the_call(
    scratch: Path, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    if is_large:
        monkeypatch.setattr(runs, "MAX_BYTES", 0)
    grid = nx.grid_2d_graph(2, 2)
    nx.set_node_attributes(grid, {node: node[0] for node in grid}, "cluster")
    nx.set_edge_attributes(grid, 2, "latency")
    plan = PLAN | {"partition.kind": "rotation", "partition.clusters": 2}
    events = [{"round": 3, "do": "leave", "peers": (1, 0)}]
    result = simulate_topology(grid, plan, events=events, out="kept")
    assert all(row["cluster"] == row["node"][0] for row in result.rows)
    assert [row["round"] for row in result.rows if row["node"] == (1, 0)] == [1, 2]
    assert len(pd.read_csv("kept/rows.csv")) == 14
    stored = load(scratch / "kept/graph-dpsgd-seed0/scenario.toml")
    again = run_scenario(stored, scratch / "again", workers=0)
    assert again["accuracy_mean"] == result.summary[0]["mean"]
    assert again["virtual_s"] == result.summary[0]["virtual_s"] > 16
    with pytest.raises(UserError, match="overwrite=True"):
        simulate_topology(grid, plan, out="kept")


def test_each_node_has_its_own_data_and_the_model_of_the_program() -> None:
    rng = np.random.default_rng(0)
    data = {}
    for node, rows in (("a", 100), ("z", 400), ("m", 200)):
        x = rng.normal(size=(rows, 2))
        data[node] = pd.DataFrame({"u": x[:, 0], "v": x[:, 1], "y": x.sum(axis=1) > 0})
    result = simulate_topology(
        nx.path_graph("zam"),
        {"rounds": 1},
        methods=["local", "dpsgd"],
        data=data,
        label="y",
        model=lambda: torch.nn.Linear(2, 2),
    )
    seconds = {row["node"]: row["virtual_s"] for row in result.rows if row["method"] == "local"}
    assert seconds["a"] < seconds["m"] < seconds["z"]
    assert result.summary[1]["bytes_sent"] == 4 * 6 * 4  # four models of six float32


def test_an_interrupt_in_an_own_method_leaves_nothing(
    scratch: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Interrupted(BaseMatcher):
        def choose(self, now: Round) -> list[int]:
            if now.t == 3:
                raise KeyboardInterrupt
            return [*now.known]

    monkeypatch.setitem(registry._methods, "interrupted", Interrupted)
    with pytest.raises(KeyboardInterrupt):
        simulate_topology(RING, PLAN, methods="interrupted")
    assert not [*scratch.glob("panmesh-*")]


def test_a_cell_that_registers_a_method_can_run_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "_methods", {})
    for _ in range(2):
        newest = type("Mine", (BaseMatcher,), {"__module__": "__main__"})
        registry.method("mine")(newest)
    assert registry._methods["mine"] is newest
    with pytest.raises(ValueError, match="already"):
        registry.method("mine")(type("Other", (BaseMatcher,), {"__module__": "__main__"}))


def test_a_method_that_ignores_the_graph_says_so() -> None:
    with pytest.warns(PanmeshWarning, match="fedavg uses no edge"):
        simulate_topology(RING, PLAN, methods="fedavg", model="mlp")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"graphs": [RING, 3]}, "graphs[1] cannot be of type int"),
        ({"graphs": []}, "graphs has fewer than 2 nodes"),
        ({"graphs": np.ones((2, 3))}, "graphs: the matrix has the shape (2, 3)"),
        ({"graphs": [[0, 1], [1, 0]]}, "graphs[0] cannot be of type list; give a matrix as"),
        (
            {"graphs": lambda _, seed: nx.path_graph(3 + seed), "seeds": [0, 1]},
            "graphs has other nodes with seed 1 than with seed 0",
        ),
        ({"graphs": lambda _, seed: [][seed]}, "graphs with seed 0 failed for round 1"),
        ({"backend": "lab"}, "there is no backend 'lab'"),
        (
            {"backend": "laboratory", "churn": 0.1, "methods": "fedavg"},
            "the laboratory has only synchronous rounds",
        ),
        ({"evaluate_every": 0}, "evaluate_every cannot be 0"),
        ({"evaluate_every": 1.5}, "evaluate_every cannot be 1.5"),
        ({"workers": True}, "workers cannot be True"),
        ({"graphs": [RING, nx.path_graph(5)]}, "graphs: the graph of round 2 has nodes that"),
        ({"graphs": lambda t: [RING, RING][t]}, "graphs failed for round 2"),
        ({"graphs": lambda _: None}, "graphs(1) cannot be of type NoneType"),
        ({"graphs": "missing.edges"}, "graphs: cannot read"),
        (
            {
                "graphs": [RING, RING],
                "events": {"round": 1, "do": "remove-edge", "edge": ("a", "b")},
            },
            "events[0].do: a sequence",
        ),
        (
            {"graphs": {"x": nx.Graph([("a", "b", {"loss": 5})])}},
            "graphs['x']: the edge ('a', 'b')",
        ),
        ({"plan": Plan(n=3)}, "plan: n = 3, but 'graph' has 5 nodes"),
        ({"plan": {"round": 3}}, "plan: unknown key round"),
        ({"churn": 5}, "churn.rate: "),
        ({"churn": "much"}, "churn: "),
        ({"methods": ["nothing"]}, "methods: there is no method nothing"),
        ({"method": "dpsgd"}, "there is no argument method; did you mean methods?"),
        ({"seeds": 3}, "seeds must list"),
        ({"links": {"latency": -1}}, "links.latency: -1 is negative"),
        ({"data": {"a": None}}, "data: its keys and the nodes"),
        ({"events": {"star": []}}, "events: there is no graph 'star'"),
        ({"events": [{"round": 1, "do": "kill", "peers": [0]}]}, "events: 'graph' has no node 0"),
        (
            {"events": [{"round": 1, "do": "restart", "peers": "c"}]},
            "events[0].peers: node 'c' was",
        ),
        (
            {"events": [{"round": 1, "do": "add-edge", "edge": ("b", "a")}]},
            "events[0].edge: the graph has this",
        ),
        (
            {"events": [{"round": 1, "do": "remove-edge", "edge": ("a", "c")}]},
            "events[0].edge: the graph has no",
        ),
    ],
)
def test_a_wrong_argument_is_named(arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(UserError) as raised:
        simulate_topology(**{"graphs": RING, **arguments})
    assert str(raised.value).startswith(message)
    assert "--" not in str(raised.value)


@pytest.mark.ci
def test_data_may_be_a_function_of_the_peer():
    def arrays(index):
        x = np.random.default_rng(index).normal(size=(40, 3)).astype("float32")
        return x, (x[:, 0] > 0).astype(int)

    by_node = {node: arrays(index) for index, node in enumerate("abc")}
    plan = {"rounds": 2, "method": "dpsgd"}
    first, second = (
        simulate_topology(nx.path_graph("abc"), plan, data=data).rows for data in (arrays, by_node)
    )
    assert first == second
