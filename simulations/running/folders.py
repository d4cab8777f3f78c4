"""Finds the runs in any folder that a simulation writes."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from peer.errors import UserError
from peer.storage.run_directory import METRICS, PLAN, read_plan

_DEEPEST: Final = 3
"""A paper's folder has one for each table, whose `cells` hold the runs."""


def runs_within(folder: Path) -> list[Path]:
    """Return a run directory, or else the runs within a folder. That of the folder's own plan comes
    first, and those that train alone come last. Raises UserError when there is none."""
    if (folder / METRICS).exists():
        return [folder]
    runs: list[Path] = []
    for depth in range(1, _DEEPEST + 1):
        deeper = sorted(file.parent for file in folder.glob("*/" * depth + METRICS))
        # A run of real processes has the state of each within it.
        runs += [run for run in deeper if {*run.parents}.isdisjoint(runs) and (run / PLAN).exists()]
    if not runs:
        raise UserError(
            f"{folder} is not a run directory, and holds none",
            "give the folder that a simulation has written, or the state directory of a peer",
        )
    first = read_plan(folder).digest if (folder / PLAN).is_file() else None
    plans = {run: read_plan(run) for run in runs}
    return sorted(runs, key=lambda run: (plans[run].digest != first, plans[run].traits.is_alone))
