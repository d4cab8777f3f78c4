"""Keep the results of finished runs in a folder, and make the Markdown table of them."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import fmean, geometric_mean
from typing import Any, NamedTuple

from device_data import PLANTED

CHOSEN = "chosen"
"""Among a run's errors by ending, that of the ending which the validation samples chose."""


class Row(NamedTuple):
    """A line of the table. With `is_favoured`, it shows the ending with the least test error."""

    title: str
    line: str
    is_favoured: bool = False


ANCHOR = Row("*tuned FedAvg*", "fedavg", is_favoured=True)
ROWS = [
    Row("`auto`", "auto"),
    Row("`panm-loss`", "panm-loss"),
    Row("`panm-grad`", "panm-grad"),
    Row("`cfl`", "cfl"),
    Row("`blended-fedavg`", "blended-fedavg"),
    ANCHOR,
    Row("*the same, with the ending that validation chose*", "fedavg"),
    Row("*alone*", "alone"),
    Row("*pooled*", "pooled", is_favoured=True),
]
PLAIN_FEDAVG = Row("*plain FedAvg of that step*", "fedavg-step")


class Comparison(NamedTuple):
    """The `rows` of a table, whose errors are divided by those of the `anchor`."""

    rows: Sequence[Row]
    anchor: Row
    anchor_name: str


METHODS_COMPARED = Comparison(ROWS, ANCHOR, "tuned FedAvg")
STEPS_COMPARED = Comparison(
    [
        Row("`auto` with a step of the user's", "auto-step"),
        PLAIN_FEDAVG,
        Row("*the same, with a last local epoch if that helps*", "fedavg-step", is_favoured=True),
    ],
    PLAIN_FEDAVG,
    "FedAvg",
)


class Results:
    """A folder with one file for each finished run, so several processes can fill it at once."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def get(self, data: str, name: str) -> Any:
        """Return what is kept under the name, or None."""
        path = self._path(data, name)
        return json.loads(path.read_text())["result"] if path.exists() else None

    def has(self, data: str, name: str, fingerprint: str) -> bool:
        """Tell whether a result of the same samples is kept under the name."""
        path = self._path(data, name)
        return path.exists() and json.loads(path.read_text())["samples"] == fingerprint

    def kept_or_made(self, data: str, name: str, fingerprint: str, make: Callable[[], Any]) -> Any:
        """Return a result as JSON has it. It is made unless one of the same samples is kept."""
        path = self._path(data, name)
        if not self.has(data, name, fingerprint):
            text = json.dumps({"samples": fingerprint, "result": make()})
            path.parent.mkdir(parents=True, exist_ok=True)
            unfinished = path.with_suffix(".part")
            unfinished.write_text(text + "\n")
            unfinished.replace(path)
        return self.get(data, name)

    def _path(self, data: str, name: str) -> Path:
        return self._folder / data / f"{name}.json"


def run_name(line: str, seed: int) -> str:
    return f"{line}-seed{seed}"


class Cell(NamedTuple):
    """The mean error over the seeds that have run."""

    error: float
    seeds: list[int]


def cell_of(results: Results, data: str, row: Row, seeds: Sequence[int]) -> Cell | None:
    runs = {seed: run for seed in seeds if (run := results.get(data, run_name(row.line, seed)))}
    if not runs:
        return None
    endings = next(iter(runs.values())) if row.is_favoured else [CHOSEN]
    return Cell(min(fmean(run[ending] for run in runs.values()) for ending in endings), [*runs])


def table(
    results: Results,
    names: Sequence[str],
    seeds: Sequence[int],
    comparison: Comparison = METHODS_COMPARED,
) -> str:
    """Return the table of these data sets, with the lines that have run; "" if none has."""
    rows, anchor_row, anchor_name = comparison
    cells = {row: {data: cell_of(results, data, row, seeds) for data in names} for row in rows}
    natural = [data for data in names if data not in PLANTED]
    lines = []
    for row, own in cells.items():
        if any(own.values()):
            pairs = [(own[data], cells[anchor_row][data]) for data in natural]
            ratios = [cell.error / anchor.error for cell, anchor in pairs if cell and anchor]
            errors = [_shown(own[data], seeds) for data in names]
            lines.append([row.title, *errors, *_summary(ratios, len(natural))])
    if not lines:
        return ""
    head = ["method", *names, f"to {anchor_name}", "at worst"]
    head_line, *body = ("| " + " | ".join(line) + " |" for line in [head, *lines])
    return "\n".join([head_line, "|---" * len(head) + "|", *body])


def _shown(cell: Cell | None, seeds: Sequence[int]) -> str:
    if cell is None:
        return "–"
    lacks_seeds = len(cell.seeds) < len(seeds)
    note = f" (seed {', '.join(map(str, cell.seeds))})" if lacks_seeds else ""
    return f"{cell.error:.1f}{note}"


def _summary(ratios: list[float], wanted: int) -> list[str]:
    """Return the geometric mean and the worst of the ratios, and say if some are missing."""
    if not ratios:
        return ["–", "–"]
    note = f" ({len(ratios)} of {wanted} sets)" if len(ratios) < wanted else ""
    return [f"{geometric_mean(ratios):.3f}{note}", f"{max(ratios):.3f}"]
