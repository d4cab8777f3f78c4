"""Time and memory of reading a CSV file, beside pandas. Each reading has a fresh process."""

from __future__ import annotations

import importlib.util
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import numpy as np
import psutil

from peer.errors import UserError, pip_install
from peer.system.children import python_command
from peer.system.memory import peak_memory
from peer.text.terminal import print
from simulations.engine import children
from simulations.experiments.bench.harness import Row, announce, markdown_table, timed

SHAPES = ((100_000, 20), (1_000_000, 20), (20, 20_000))
READERS = ("pandas", "read_table", "pandas, split", "load_dataset")
"""Two pairs of equal work: a typed table; and float32 arrays with a stratified test set."""


def run_tables(shapes: Sequence[tuple[int, int]] = SHAPES, *, repeats: int = 5) -> Iterator[Row]:
    """Yield a row for each shape (rows, features) and reader; the best repeat counts.

    Each row has `rows`, `columns`, `reader`, wall `seconds`, `peak_mb` above the memory after the
    imports, their ratios to pandas (`time_ratio`, `memory_ratio`), and `growth`: the ratio to the
    time for a tenth of the rows, None unless that came before. Raises UserError without pandas.
    """
    if importlib.util.find_spec("pandas") is None:
        raise UserError("this benchmark compares with pandas", pip_install("pandas"))
    times: dict[tuple[float, int, str], float] = {}
    for rows, columns in shapes:
        announce(f"{rows:,} rows, {columns:,} columns")
        with tempfile.TemporaryDirectory(prefix="panmesh-bench-") as folder:
            path = Path(folder, "table.csv")
            _write(path, rows, columns)
            # Readers alternate, so that a busy spell of the machine slows all of them.
            runs = [[_in_process(reader, path) for reader in READERS] for _ in range(repeats)]
        best = np.min(runs, axis=0).tolist()
        for reader, (seconds, peak) in zip(READERS, best, strict=True):
            times[rows, columns, reader] = seconds
            tenth = times.get((rows / 10, columns, reader))
            yield {
                "rows": rows,
                "columns": columns,
                "reader": reader,
                "seconds": seconds,
                "peak_mb": peak / 1e6,
                "time_ratio": seconds / best[0][0],
                "memory_ratio": peak / max(best[0][1], 1),
                "growth": tenth and seconds / tenth,
            }


def reading_table(rows: Iterable[Row]) -> str:
    """Return the rows as a Markdown table."""
    return markdown_table(
        "| rows | columns | reader | s | of pandas | peak, MB | of pandas "
        "| of a tenth of the rows |",
        "| {rows:,} | {columns:,} | {reader} | {seconds:.2f} | {time_ratio:.2f} | {peak_mb:.0f} "
        "| {memory_ratio:.2f} | {growth} |",
        ({**row, "growth": f"{row['growth']:.1f}" if row["growth"] else ""} for row in rows),
    )


def _write(path: Path, rows: int, columns: int) -> None:
    rng = np.random.default_rng(0)
    values = np.column_stack([rng.normal(size=(rows, columns)), np.arange(rows) % 2])
    header = "".join(f"g{i}," for i in range(columns)) + "y"
    np.savetxt(path, values, "%.4f," * columns + "%d", header=header, comments="")


def _in_process(reader: str, path: Path) -> list[float]:
    command = [*python_command(__name__), reader, str(path)]
    return list(json.loads(subprocess.check_output(command, env=children.environment())))


def _reading(reader: str, path: Path) -> Callable[[], object]:
    if reader == "pandas":
        import pandas

        return lambda: pandas.read_csv(path)
    if reader == "pandas, split":
        import pandas
        from sklearn.model_selection import train_test_split

        def split() -> object:
            frame = pandas.read_csv(path)
            y = frame.pop("y").to_numpy()
            x = frame.to_numpy("float32")
            return train_test_split(x, y, test_size=0.2, stratify=y, random_state=0)

        return split
    if reader == "read_table":
        from peer.tables.files.reading import read_table

        return lambda: read_table(path, text=["y"], expect=["y"])
    from peer.data.loading.loading import load_dataset
    from peer.data.sources.spec import encoded

    return lambda: load_dataset(f"csv:{encoded(str(path))}#label=y", seed=0)


if __name__ == "__main__":
    read = _reading(sys.argv[1], Path(sys.argv[2]))
    before = psutil.Process().memory_info().rss
    print(json.dumps([timed(read), peak_memory() - before]))
