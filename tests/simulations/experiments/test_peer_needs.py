"""What a peer with a large model needs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from simulations.cli.main import app
from simulations.experiments.bench import measured_peer, peer_needs
from simulations.experiments.bench.peer_needs import large_plan, peers_table, run_peers

ROW = {
    "method": "panm-grad", "k": 1, "model_mb": 500, "peer": 0, "peak_mb": 3300.4, "multiple": 6.6,
    "stall_s": 0.123, "suspected": 0, "dead": 0, "round_s": 12.0,
}  # fmt: skip


@pytest.mark.parametrize("megabytes", [1, 20])
def test_models_are_named_by_their_size(megabytes: int) -> None:
    module = getattr(measured_peer, f"mlp_of_{megabytes}_mb")((1, 8, 8), 10)
    values = sum(p.numel() for p in module.parameters())
    assert 4 * values == pytest.approx(megabytes * 1e6, rel=0.01)
    with pytest.raises(AttributeError):
        measured_peer.mlp_of_nothing  # noqa: B018


def test_the_plan_has_just_enough_peers() -> None:
    plan = large_plan(3)
    assert (plan.n, plan.matching.l, plan.matching.k) == (5, 4, 3)


def test_the_command_prints_a_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Any] = []

    def run(*arguments: Any, **_options: Any) -> Iterator[dict[str, Any]]:
        asked.append(arguments)
        yield ROW

    monkeypatch.setattr(peer_needs, "run_peers", run)
    file = tmp_path / "rows.json"
    done = CliRunner().invoke(
        app, ["bench", "--large", "500", "--large-k", "1,2", "--json", str(file)]
    )
    assert done.exit_code == 0
    assert asked == [(500, [1, 2])]
    assert json.loads(file.read_text()) == [ROW]
    assert "| panm-grad | 500 | 1 | 0 | 3300 | 6.60 | 0.12 | 0 | 0 | 12.0 |" in done.stdout
    assert done.stdout.strip() == peers_table([ROW])
    wrong = CliRunner().invoke(app, ["bench", "--large", "500", "--large-k", "many"])
    assert wrong.exit_code != 0


@pytest.mark.release
def test_a_peer_needs_six_models_and_k_and_nobody_is_called_dead() -> None:
    """The model of 100 MB beside one of 1 MB, whose peer shows what the libraries take."""
    small, large = (list(run_peers(size, [1], timeout=600)) for size in (1, 100))
    base = min(row["peak_mb"] for row in small)
    for row in large:
        assert row["peak_mb"] - base <= 7 * 100
        assert row["dead"] == 0
