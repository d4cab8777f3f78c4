"""Makes many runs under one progress bar, on this machine or on a Ray cluster.

Studies and sweeps differ only in what a run is, and in how this machine works through them.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from pydantic_core import PydanticSerializationError
from rich import progress
from rich.console import Console, RenderableType

from peer.base.progress import LINE_EVERY, bars, drawn_by_view, tell
from peer.text.terminal import print

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions, RemoteRun

Show = Callable[[int, str], None]
"""Takes the number of rows that the unfinished runs have written, and what is running."""


class Job(Protocol):
    """A run that is yet to be made."""

    @property
    def rows(self) -> int:
        """How many rows, peers times rounds, it will have."""
        ...

    def remote(self, name: str, ray: RayOptions, /) -> RemoteRun:
        """Return the run for a Ray cluster. Raises UserError when it cannot be made there."""
        ...


AnyJob = TypeVar("AnyJob", bound=Job)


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
                due, (own,) = time.monotonic() + LINE_EVERY, bar.tasks
                tell(f"{own.description}: {own.completed:,} of {own.total:,} {unit}")

        yield update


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


def run_jobs(
    jobs: Sequence[AnyJob],
    here: Callable[[Show], Generator[AnyJob]],
    out: Path,
    *,
    console: Console,
    ray: RayOptions | None,
    finished: Callable[[AnyJob], None] = lambda _: None,
) -> None:
    """Make the runs of the directory `out`, and call `finished` with each when it has ended.

    Without `ray` they are made by `here`, which yields each job that has ended, and stops the
    others when it is closed. Finished runs stay when this is interrupted or a run fails.
    """
    done: list[int] = []
    kept = f"finished runs stay in {out}; repeat the command, without --overwrite, to resume"
    with on_ctrl_c(lambda: kept), progress_bar(console, sum(job.rows for job in jobs)) as update:

        def show(rows: int, running: str) -> None:
            text = f"{len(done)} of {len(jobs)} runs done{running and ', '}{running}"
            update(completed=sum(done) + rows, description=text)

        with closing(_on_ray(jobs, ray, show) if ray and jobs else here(show)) as ended:
            for job in ended:
                finished(job)
                done.append(job.rows)
                show(0, "")


def _on_ray(jobs: Sequence[AnyJob], ray: RayOptions, show: Show) -> Generator[AnyJob]:
    from simulations.running.ray_cluster import RayCluster

    def show_all(rows: Mapping[str, int]) -> None:
        show(sum(rows.values()), f"{len(rows)} under way")

    runs = [job.remote(str(number), ray) for number, job in enumerate(jobs)]
    with RayCluster(ray, runs[0].sources) as cluster:  # a command's runs have the same code
        for run in cluster.finish(runs, show_all):
            yield jobs[int(run.name)]
