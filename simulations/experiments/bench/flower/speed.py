"""Flower's FedAvg against ours on the same app: the seconds, and how far the weights differ."""

from __future__ import annotations

import json
import tempfile
from importlib.util import find_spec
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file

from peer.errors import UserError, install
from peer.learning.flower.running import import_flower
from peer.learning.learner import LocalState
from peer.storage.run_directory import MODELS
from peer.storage.runs.rows import read_metrics
from peer.system.children import python_command
from simulations.engine import children
from simulations.experiments.bench.harness import Row, announce, markdown_table, timed_command
from simulations.running.ray_start import quiet_variables

RUNNERS = ("Flower", "laboratory", "processes")
_LOCAL_RAY = {
    "RAY_ADDRESS": "local",
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # on Linux, too, this keeps Ray to loopback
}


def run_flower(*, repeats: int) -> list[Row]:
    """Return a row for each of `RUNNERS`, with the best of `repeats` turns.

    `command_s` is the whole command, and `round_s` a mean round after the first; each has its ratio
    to Flower's. `difference` is the largest of any final weight from Flower's. Raises UserError
    without Flower or Ray, and FederationError when a run fails.
    """
    import_flower()
    if find_spec("ray") is None:
        raise UserError("Flower's simulation needs Ray, which is not installed", install("ray"))
    turns: dict[str, list[Row]] = {name: [] for name in RUNNERS}
    models = {}
    for turn in range(1, repeats + 1):
        for name in RUNNERS:
            announce(f"{name}, turn {turn} of {repeats}")
            with tempfile.TemporaryDirectory() as folder:
                seconds, models[name] = _run(name, Path(folder))
            turns[name].append(seconds)
    rows = []
    for name in RUNNERS:
        gaps = (np.abs(own - models[name][key]).max() for key, own in models["Flower"].items())
        row: Row = {"runner": name, "difference": float(max(gaps))}
        for part in ("command", "round"):
            own, flowers = (min(run[part] for run in turns[by]) for by in (name, "Flower"))
            row |= {f"{part}_s": own, f"{part}_ratio": own / flowers}
        rows.append(row)
    return rows


def _run(runner: str, folder: Path) -> tuple[Row, LocalState]:
    from simulations.experiments.bench.flower.app import CLIENTS, ROUNDS

    command = python_command(f"{__package__}.by_flower")
    if runner != "Flower":
        command = [*python_command("simulations"), "run", "--flower", str(Path(__file__).parent)]
        command += [f"--peers={CLIENTS}", "--method=fedavg", f"--backend={runner}", "--out=run"]
    with quiet_variables() as quiet:
        variables = children.environment() | children.ONE_THREAD | _LOCAL_RAY | quiet
        seconds = timed_command(f"the run by {runner}", command, cwd=folder, env=variables)
    if runner == "Flower":
        ends = json.loads((folder / "ends.json").read_bytes())
        model = folder / "model.safetensors"
    else:
        rows = read_metrics(folder / "run")
        ends = [max(row.time for row in rows if row.t == t) for t in (1, ROUNDS)]
        model = min((folder / "run" / MODELS).iterdir())
    return {"command": seconds, "round": (ends[-1] - ends[0]) / (ROUNDS - 1)}, load_file(model)


def flower_table(rows: list[Row]) -> str:
    """Return the rows as a Markdown table."""
    return markdown_table(
        "| run by | command, s | ratio | a round, s | ratio | largest difference of a weight |",
        "| {runner} | {command_s:.1f} | {command_ratio:.2f} | {round_s:.3f} | {round_ratio:.2f} "
        "| {difference:.1e} |",
        rows,
    )
