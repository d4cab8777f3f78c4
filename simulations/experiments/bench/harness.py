"""What the benchmarks share: timing, progress lines and tables."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

Row = dict[str, Any]
"""The figures of one measurement, as JSON can hold them. Each benchmark names its keys."""


def announce(what: str) -> None:
    """Say on stderr what is measured next."""
    print(what, file=sys.stderr, flush=True)


def timed(work: Callable[[], object]) -> float:
    """Return the wall seconds of one call."""
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def markdown_table(head: str, line: str, rows: Iterable[Row]) -> str:
    """Return a Markdown table: its `head`, and the template `line` filled in with each row."""
    rule = "|" + "---|" * (head.count("|") - 1)
    return "\n".join([head, rule, *map(line.format_map, rows)])
