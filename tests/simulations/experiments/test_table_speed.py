"""The benchmark of reading tables."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from simulations.cli.main import app
from simulations.experiments.bench import table_speed


@pytest.mark.release
def test_readers_are_compared_with_pandas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_speed, "SHAPES", ((100, 3), (1000, 3)))
    file = tmp_path / "rows.json"
    result = CliRunner().invoke(app, ["bench", "--tables", "--repeats", "1", "--json", str(file)])
    assert "| 1,000 | 3 | load_dataset |" in result.output
    rows = json.loads(file.read_text())
    assert [row["reader"] for row in rows] == [*table_speed.READERS] * 2
    assert rows[5]["time_ratio"] == pytest.approx(rows[5]["seconds"] / rows[4]["seconds"])
    assert rows[5]["growth"] == pytest.approx(rows[5]["seconds"] / rows[1]["seconds"])
    assert rows[1]["growth"] is None
