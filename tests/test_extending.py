"""docs/reference/extending.md does what it says: its commands run on examples/extending."""

from __future__ import annotations

import csv
import json
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from tests.examples.running import EXAMPLES, ROOT

PAGE = (ROOT / "docs/reference/extending.md").read_text(encoding="utf-8")


def blocks(kind: str) -> list[str]:
    return re.findall(rf"^```{kind}\n(.*?)^```$", PAGE, flags=re.M | re.S)


FILES = {
    file.name: file.read_text(encoding="utf-8")
    for pattern in ("*.py", "*.toml")
    for file in (EXAMPLES / "extending").glob(pattern)
}
COMMANDS = [
    line.removeprefix("$ simulate ")
    for block in blocks("console")
    for line in block.splitlines()
    if line.startswith("$ simulate compare")
]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    return tmp_path


def test_a_method_is_one_short_file() -> None:
    scripts = {"remember.py", "blobs.py", "wide.py", "balanced.py", "softmax.py"}
    assert set(FILES) == {*scripts, "closeness.py", "plan.toml", "faults.py", "faults.toml"}
    assert FILES["remember.py"].count("\n") < 60


def test_the_learner_finds_its_cluster(folder, capsys):
    script = runpy.run_path(str(folder / "softmax.py"), run_name="__main__")
    lines = re.findall(r"^(\d) (\[.*\]) (\S+)$", capsys.readouterr().out, flags=re.M)
    assert len(lines) == 6
    for index, bag, _ in lines:
        assert {j % 2 for j in json.loads(bag)} == {int(index) % 2}
    plan = script["plan"].model_copy(update={"method": "local"})
    alone = script["run"](plan, make_learner=script["Softmax"])
    assert sum(float(line[2]) for line in lines) > sum(result.score for result in alone) + 0.06


@pytest.mark.ci
@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_of_the_page_runs(command: str, folder: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", "from simulations.cli.main import main; main()", *command.split()],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    methods = re.search(r"--methods (\S+)", command)[1].split(",")  # type: ignore[index]
    (table,) = folder.glob("runs/*/comparison.csv")
    with table.open() as file:
        rows = {row["method"]: row for row in csv.DictReader(file)}
    assert list(rows) == methods
    assert all(float(row["accuracy_mean"]) > 0.2 for row in rows.values())


@pytest.mark.ci("one-process")
@pytest.mark.parametrize("backend", ["laboratory", "one-process", "processes"])
def test_a_metric_is_in_every_row_and_its_mean_in_the_summary(backend: str, folder: Path) -> None:
    (command,) = (
        line.removeprefix("$ simulate ").replace("laboratory", backend)
        for block in blocks("console")
        for line in block.splitlines()
        if "balanced" in line
    )
    done = subprocess.run(
        [sys.executable, "-c", "from simulations.cli.main import main; main()", *command.split()],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    rows = [json.loads(line) for line in (folder / "runs/metric/metrics.jsonl").open()]
    figures = [row["metrics"]["balanced_accuracy"] for row in rows]
    assert len(figures) == 8 * 4
    assert all(0 < figure <= 1 for figure in figures)
    summary = json.loads((folder / "runs/metric/summary.json").read_text())
    last = [row["metrics"]["balanced_accuracy"] for row in rows if row["t"] == 4]
    assert summary["metrics"]["balanced_accuracy"] == pytest.approx(sum(last) / 8)


def test_the_method_is_a_matcher_in_every_respect(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import numpy as np

    from peer.base.user_code import import_module
    from peer.matching import registry
    from peer.matching.base import MatcherSettings
    from peer.plan.methods import METHODS

    for traits in METHODS.values():  # the built-in ones register now, not in the copy
        if traits.matcher:
            import_module(f"peer.matching.{traits.matcher}", "test")
    monkeypatch.setattr(registry, "_methods", dict(registry._methods))
    monkeypatch.setattr(sys, "path", [*sys.path, str(folder)])
    import_module("remember", "test")
    settings = MatcherSettings(index=0, n=6, seed=0, l=3, k=2, t1=2, tau=2)
    matcher = registry.create_matcher("remember", settings)
    rng, known = np.random.default_rng(0), [1, 2, 3, 4, 5]
    assert len(matcher.candidates(1, known, rng)) == 3
    assert matcher.settle(1, known, {1: 0.1, 2: 0.9, 3: 0.5}, rng) == [2, 3]
    again = registry.create_matcher("remember", settings)
    again.restore(matcher.state())
    # Peer 2 has gone; what is known of the others stays.
    assert again.settle(2, [1, 3, 4, 5], {4: 0.7}, rng) == [3, 4]
    assert again.bag == {2, 4}
