"""What a command shows of long work: a progress bar, and a last line after Ctrl-C."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from datetime import timedelta
from pathlib import Path
from typing import Any

from pydantic_core import PydanticSerializationError
from rich import progress
from rich.console import Console, RenderableType

from peer.base.progress import LINE_EVERY, bars, drawn_by_view, tell
from peer.text.terminal import print


class _Bars(progress.Progress):
    """Draws the bars of passes over data, too: two displays would erase each other."""

    def get_renderables(self) -> Iterator[RenderableType]:
        yield from super().get_renderables()
        yield from bars().get_renderables()


@contextmanager
def progress_bar(
    console: Console, total: int | None, unit: str = "peer rounds",
    *, what: str = "", transient: bool = False,
) -> Iterator[Callable[..., None]]:  # fmt: skip
    """Show a bar, or lines without a terminal; yield its `update`, which takes rich's keywords."""
    columns = (
        progress.TextColumn("{task.description}", markup=False), progress.BarColumn(),
        progress.MofNCompleteColumn(), unit, progress.TimeElapsedColumn(), "left",
        progress.TimeRemainingColumn(),
    )  # fmt: skip
    # Runs differ in speed: the time left is by the last hour's mean, not the last seconds'.
    with drawn_by_view() if console.is_terminal else nullcontext(), _Bars(
        *columns, console=console, disable=not console.is_terminal, transient=transient,
        speed_estimate_period=3600,
    ) as bar:  # fmt: skip
        task, due = bar.add_task(what, total=total), time.monotonic() + LINE_EVERY

        def update(**changes: Any) -> None:
            nonlocal due
            bar.update(task, **changes)
            if not console.is_terminal and time.monotonic() >= due:
                due = time.monotonic() + LINE_EVERY
                tell(_line(bar.tasks[0], unit))

        yield update


def _line(task: progress.Task, unit: str) -> str:
    line = f"{task.description}: {task.completed:,} of {task.total:,} {unit}"
    seconds = task.time_remaining
    return f"{line}, {timedelta(seconds=seconds)} left" if seconds else line


@contextmanager
def on_ctrl_c(kept: Callable[[], str]) -> Iterator[None]:
    """After Ctrl-C in the block, print a last line of what is `kept` and how to go on."""
    try:
        yield
    except (KeyboardInterrupt, PydanticSerializationError) as error:
        # pydantic wraps whatever is raised while it writes a row.
        if "KeyboardInterrupt" not in repr(error):
            raise
        print(f"stopped; {kept()}", file=sys.stderr, flush=True)
        raise KeyboardInterrupt from None


def resuming_in(out: Path) -> str:
    """Return what an interrupted study has kept, and how it goes on."""
    return f"finished runs stay in {out}; repeat the command, without --overwrite, to resume"
