"""Writes a run directory, row by row."""

from __future__ import annotations

import logging
import os
import platform
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Self

from peer.base.files.atomic import OWNER_ONLY, mode_in, storing, write_atomically
from peer.base.files.formats import RUN
from peer.errors import StateError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.plan.adjustment import TUNABLE, changes_text, values_of
from peer.plan.periods import ENDLESS
from peer.plan.plan import ADJUSTABLE
from peer.storage.run_directory import (
    COMMON,
    METRICS,
    MODELS,
    PLAN,
    SUMMARY,
    TOPOLOGY,
    TRAFFIC,
    panmesh_version,
    write_json,
)
from peer.storage.runs.rows import cut_torn_line, holds_rows, line_of, read_metrics, read_topology
from peer.storage.runs.summary import RunTally, write_summary
from peer.system.private import open_to_write

if TYPE_CHECKING:  # not otherwise: a bootstrap node needs no numpy
    from peer.learning.learner import LocalState

log = logging.getLogger(__name__)

KEPT_ROUNDS = 500
"""Rounds whose rows stay where a plan goes on; up to as many again gather between two cuts."""


class RunWriter:
    """Writes a run directory, row by row; one writer a directory at a time.

    Opens or goes on with the directory `path` of `plan`. Raises StateError when it holds a run of
    another plan or cannot be written, UserError when a row in it is damaged. The summary of a run
    that it has written from the first row on needs no second look at the rows. Unless it `cuts`, it
    keeps the old rows of a plan that goes on.

    Its files stay open only within a `with`. Those of a device must not, since a change of the plan
    moves them, and Windows moves no open file.
    """

    def __init__(self, path: Path, plan: Plan, *, cuts: bool = True) -> None:
        self.path = path
        self.plan = plan
        self._files: dict[str, IO[bytes]] = {}  # the open ones, by name
        self._keeps_open = False
        self._cut_at = 0 if cuts else ENDLESS
        try:
            path.mkdir(parents=True, exist_ok=True)
            self._tally = None if holds_rows(path) else RunTally(plan)
            self._keep_plan()  # first: a run that is killed here is still known for one
            for name, read in ((METRICS, read_metrics), (TOPOLOGY, read_topology)):
                cut_torn_line(path / name)
                if (path / name).exists():  # now, rather than when all is summed up
                    read(path)
            for name in (METRICS, TOPOLOGY):
                self._open(name).close()
        except OSError as error:
            raise StateError(f"cannot write the run directory {path}: {error}") from None

    def _open(self, name: str) -> IO[bytes]:
        return os.fdopen(open_to_write(self.path / name, os.O_APPEND, mode_in(self.path)), "ab")

    def _cut(self, t: int) -> None:
        """Drop the rows that are `KEPT_ROUNDS` older than round t, but for the last verdict's."""
        self.close()
        metrics = read_metrics(self.path)
        judged = max((row.t for row in metrics if row.verdict is not None), default=0)
        for name, rows in ((METRICS, metrics), (TOPOLOGY, read_topology(self.path))):
            kept = [row for row in rows if row.t > t - KEPT_ROUNDS or row.t == judged]
            if len(kept) < len(rows):
                write_atomically(self.path / name, "".join(map(line_of, kept)))
        self._cut_at = t + KEPT_ROUNDS

    def rename(self, devices: tuple[str, ...]) -> None:
        """Write other names of devices into the directory's plan. Raises StateError."""
        self.plan = self.plan.model_copy(update={"devices": devices})
        try:
            self._keep_plan()
        except OSError as error:
            raise StateError(f"cannot write to {self.path}: {error}") from None

    def _keep_plan(self) -> None:
        file = self.path / PLAN
        stored = Plan.load(file) if file.exists() else None
        is_same = stored is not None and stored.digest == self.plan.digest
        if stored is not None and is_same:
            keys = (*ADJUSTABLE, *TUNABLE)
            if values_of(stored, keys) == values_of(self.plan, keys):
                return
            if changes := changes_text(stored, self.plan):
                log.info("the models are kept, and the plan changes %s", changes)
        # A plan that was refused before its first round does not stand in another's way.
        rows = [path for name in (METRICS, TOPOLOGY) if (path := self.path / name).exists()]
        if stored is not None and not is_same and any(path.stat().st_size for path in rows):
            raise StateError(f"{self.path} holds a run of another plan")
        write_atomically(file, provenance() + RUN.comment + self.plan.to_toml())

    def append(self, metric: MetricRow, topology: TopologyRow) -> None:
        """Add a finished round of one peer. Raises StateError when the disk does not take it."""
        try:
            if self.plan.until is not None and metric.t > max(self._cut_at, KEPT_ROUNDS):
                self._cut(metric.t)
            # Topology first: a metrics row says that the round is complete.
            for name, row in ((TOPOLOGY, topology), (METRICS, metric)):
                if name not in self._files:
                    self._files[name] = self._open(name)
                self._files[name].write(line_of(row).encode())
                self._files[name].flush()
        except OSError as error:
            raise StateError(f"cannot write to {self.path}: {error}") from None
        finally:
            if not self._keeps_open:
                self.close()
        if self._tally is not None:
            self._tally.add(metric)
            self._tally.add_topology(topology)

    def write_model(
        self, index: int, tensors: LocalState, marks: Mapping[str, str] | None = None
    ) -> None:
        """Write the final model of a peer by the names of its tensors, with further metadata
        `marks`. `read_model_file` returns them, with the attributes. Raises StateError."""
        self._write_tensors(MODELS, index, tensors, {"plan": self.plan.digest, **(marks or {})})

    def write_common(
        self, index: int, tensors: LocalState, marks: Mapping[str, str] | None = None
    ) -> None:
        """Write the weights that a peer has shared in its last round. Of the `marks` of its model,
        the file gets none. Raises StateError."""
        self._write_tensors(COMMON, index, tensors, marks or {}, keeps_marks=False)

    def _write_tensors(
        self,
        folder: str,
        index: int,
        tensors: LocalState,
        marks: Mapping[str, str],
        *,
        keeps_marks: bool = True,
    ) -> None:
        from peer.base.files.tensor_file import tensor_file
        from peer.data.dataset.card import read_card
        from peer.storage.model_files import file_form

        path = self.path / folder / f"peer-{index:03}.safetensors"
        card = read_card(marks["card"], path) if "card" in marks else None
        tensors, metadata = file_form(tensors, card)
        metadata |= RUN.metadata | dict(marks if keeps_marks else {})
        with storing(path):
            path.parent.mkdir(exist_ok=True)
            write_atomically(path, tensor_file(tensors, metadata), mode=OWNER_ONLY)

    def write_traffic(self, traffic: Mapping[str, Any]) -> None:
        """Replace traffic.json: nested mappings of byte counts, by direction and message kind."""
        write_json(self.path / TRAFFIC, traffic)

    def write_summary(
        self, *, wall_s: float, extra: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        """Replace summary.json by the summary of the rows so far, and return it."""
        if self._tally is None:
            return write_summary(self.path, self.plan, wall_s=wall_s, extra=extra)
        summary = self._tally.summary(wall_s=wall_s, extra=extra)
        write_json(self.path / SUMMARY, summary)
        return summary

    def close(self) -> None:
        """Close the files until the next row."""
        while self._files:
            _, file = self._files.popitem()
            with suppress(OSError):  # only a row whose `append` has failed is left to write
                file.close()

    def __enter__(self) -> Self:
        self._keeps_open = True
        return self

    def __exit__(self, *_: object) -> None:
        self._keeps_open = False
        self.close()


@cache
def provenance() -> str:
    """Return the comment lines that say what a run was made with."""
    made_with = {"panmesh": panmesh_version(), "python": platform.python_version()}
    for package in ("torch", "numpy", "scikit-learn", "pyzmq"):
        with suppress(PackageNotFoundError):
            made_with[package] = version(package)
    return "".join(f"# {name} {number}\n" for name, number in made_with.items())
