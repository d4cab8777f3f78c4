"""What the benchmarks share: timing, progress lines and tables."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from peer.errors import FederationError
from peer.system import children
from peer.text.terminal import print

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


def timed_command(what: str, command: list[str], **options: Any) -> float:
    """Return the wall seconds of a command, which is started with the `options` of
    `subprocess.run`. Raises FederationError, which says that `what` failed."""
    start = time.perf_counter()
    done = subprocess.run(
        command, capture_output=True, encoding="utf-8", errors="replace", check=False, **options
    )
    if done.returncode:
        raise FederationError(f"{what} failed:\n{done.stderr[-2000:]}")
    return time.perf_counter() - start


@contextmanager
def busy_core() -> Iterator[None]:
    """Let another program keep one core busy during the block."""
    spin = f"import os\nwhile os.getppid() == {os.getpid()}: sum(range(10**6))"
    with children.start([sys.executable, "-I", "-S", "-c", spin], own_group=True) as other:
        try:
            yield
        finally:
            other.kill()


def markdown_table(head: str, line: str, rows: Iterable[Row]) -> str:
    """Return a Markdown table: its `head`, and the template `line` filled in with each row."""
    rule = "|" + "---|" * (head.count("|") - 1)
    return "\n".join([head, rule, *map(line.format_map, rows)])
