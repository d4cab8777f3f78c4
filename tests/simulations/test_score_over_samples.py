"""Every way to run a plan gives the share of right answers among all test samples."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import networkx as nx
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
from typer.testing import CliRunner

import panmesh
from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.rows import read_metrics
from simulations.cli.main import app

TESTS = 200


def loader(count: int) -> DataLoader[Any]:
    labels = torch.arange(count) % 4
    noise = torch.randn(count, 4, generator=torch.Generator().manual_seed(count))
    return DataLoader(TensorDataset(noise + nn.functional.one_hot(labels), labels), batch_size=20)


def accuracy(module: nn.Module, batches: DataLoader[Any]) -> dict[str, float]:
    right = torch.cat([module(x).argmax(dim=1) == y for x, y in batches])
    return {"accuracy": right.double().mean().item()}


@pytest.mark.parametrize("measure", [{}, {"evaluate": accuracy, "metric": "accuracy"}])
@pytest.mark.parametrize("backend", ["laboratory", "virtual"])
def test_of_a_users_loaders(backend: str, measure: dict[str, Any]) -> None:
    partition = {"skew": "dirichlet-by-class", "concentration": 0.3}
    result = panmesh.simulate_topology(
        nx.cycle_graph(4),
        {"method": "dpsgd", "rounds": 2, "partition": partition},
        model=lambda: nn.Linear(4, 4),
        data=(loader(400), loader(TESTS)),
        backend=backend,
        **measure,
    )
    (run,) = result.runs
    last = [row for row in run.metrics if row.t == 2]
    assert sum(row.scored_samples for row in last) == TESTS
    right = sum(round(row.accuracy * row.scored_samples) for row in last)
    assert run.summary["score_over_samples"] == pytest.approx(right / TESTS)
    assert run.summary["score_over_samples"] != pytest.approx(run.summary["score_mean"])


@pytest.mark.release
def test_live_peers_and_the_engine_agree(tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_text(
        'n = 3\nrounds = 2\nmethod = "random"\n[matching]\nk = 1\n[network]\nstaleness = 0\n'
        '[partition]\nskew = "dirichlet-by-class"\n'
    )
    figures = []
    for name, flags in (("processes", []), ("laboratory", ["--exact"])):
        out = tmp_path / name
        command = ["run", str(plan), "--backend", name, "--out", str(out), *flags]
        result = CliRunner().invoke(app, command)
        assert result.exit_code == 0, result.output
        assert "Over all test samples: accuracy" in result.output
        sizes = [row.scored_samples for row in read_metrics(out)]
        figures.append((sizes, read_json(out / SUMMARY)["score_over_samples"]))
    assert figures[0] == figures[1]
