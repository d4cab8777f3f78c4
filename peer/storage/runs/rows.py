"""The files of rows in a run directory: their lines, and how they are read and followed."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Generic, TypeVar

from pydantic import ValidationError

from peer.base.files.formats import RUN
from peer.errors import UserError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan.mistakes import describe
from peer.storage.run_directory import METRICS, TOPOLOGY
from peer.system.files import open_to_read, read_whole

_MARK = f'"{RUN.key}":{RUN.version}'
"""The first field of a row in a file."""
_ANY_MARK = re.compile(rf'"{RUN.key}": ?(\d+)'.encode())


RowT = TypeVar("RowT", MetricRow, TopologyRow)


def line_of(row: MetricRow | TopologyRow) -> str:
    """Return a row as a line of its file."""
    return f"{{{_MARK},{row.model_dump_json()[1:]}\n"


class RowReader(Generic[RowT]):
    """Follows a file of rows while it grows: every call of `poll` returns the new whole rows.

    Lines that are no rows are left out, and counted as `damaged`. A file that was cut is read
    again from its start.
    """

    def __init__(self, path: Path, kind: type[RowT]) -> None:
        self.path = path
        self._kind: type[RowT] = kind
        self._offset = self._inode = 0
        self.damaged = 0

    def poll(self) -> list[RowT]:
        """Return the rows since the last call; none while the file does not exist."""
        try:
            with open_to_read(self.path) as file:
                if self._inode != (inode := os.fstat(file.fileno()).st_ino):
                    self._offset, self._inode = 0, inode
                file.seek(self._offset)
                block = file.read()
        except FileNotFoundError:
            return []
        # Only whole lines are taken, so the cut of a torn line lies behind the offset.
        whole = block[: block.rfind(b"\n") + 1]
        self._offset += len(whole)
        rows = []
        for line in whole.splitlines():
            try:
                rows.append(self._kind.model_validate_json(line))
            except ValidationError:
                self.damaged += 1
        return rows


def holds_rows(run: Path) -> bool:
    """Return whether a run has left rows of metrics in a directory."""
    rows = run / METRICS
    return rows.exists() and rows.stat().st_size > 0


def read_metrics(run: Path) -> list[MetricRow]:
    """Return the metrics of a run directory, by round and index.

    Raises UserError when there are none or a line is not a row of metrics.
    """
    return _read(run / METRICS, MetricRow)


def read_topology(run: Path) -> list[TopologyRow]:
    """Return the topology of a run directory, by round and index. Raises as `read_metrics`."""
    return _read(run / TOPOLOGY, TopologyRow)


def final_rows(rows: Iterable[RowT]) -> list[RowT]:
    """Return each peer's row of its last round, by index."""
    last: dict[int, RowT] = {}
    for row in rows:
        if row.index not in last or row.t >= last[row.index].t:
            last[row.index] = row
    return [last[index] for index in sorted(last)]


def cut_torn_line(path: Path) -> None:
    """Cut off what follows the last line end: the rest of a row that was being written."""
    if not path.exists():
        return
    with path.open("r+b") as file:
        file.truncate(file.read().rfind(b"\n") + 1)


def _read(path: Path, kind: type[RowT]) -> list[RowT]:
    try:
        block = read_whole(path)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error}") from None
    rows: dict[tuple[int, int], RowT] = {}
    for number, line in enumerate(block[: block.rfind(b"\n") + 1].splitlines(), start=1):
        if mark := _ANY_MARK.match(line, 1):
            RUN.check({RUN.key: mark[1].decode()}, path)
        try:
            row = kind.model_validate_json(line)
        except ValidationError as error:
            raise UserError(
                f"{path} line {number}: {describe(error)}",
                "remove that line: nothing but the figures of its round is lost",
            ) from None
        rows[row.t, row.index] = row
    return [rows[key] for key in sorted(rows)]
