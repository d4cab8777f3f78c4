"""Work on the blocks of a long table in threads: numpy and pyarrow release the GIL."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

THREADS = min(4, os.cpu_count() or 1)
LONG = 50_000
"""Rows from which threads gain more than they cost."""

Result = TypeVar("Result")


def map_blocks(work: Callable[[int], Result], starts: range, rows: int) -> list[Result]:
    """Return `work` of each block's start, in order, for a table of so many `rows`."""
    if rows < LONG:
        return list(map(work, starts))
    with ThreadPoolExecutor(THREADS, "table") as pool:
        return list(pool.map(work, starts))
