"""Long passes over data: on all cores, with a bar on a terminal and log lines elsewhere."""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import warnings
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache
from typing import TYPE_CHECKING, Final, TypeVar

from peer.text.terminal import print

if TYPE_CHECKING:
    from rich.progress import Progress

log = logging.getLogger(__name__)

Item = TypeVar("Item")
Result = TypeVar("Result")

BAR_AFTER: Final = 0.5
LINE_EVERY: Final = 10.0
"""Seconds before a pass gets a bar, and between two lines about it."""
MOST_THREADS: Final = 4
"""Each may hold a decoded photograph, and a container sees all cores of its host."""

_VIEW = threading.Event()
"""Set while a live view draws the bars: two displays would erase each other."""


OnTraining = Callable[[int, float], None]
"""Is told the index of a site, and the seconds that one of its networks has trained in a round."""
_ON_TRAINING: ContextVar[OnTraining | None] = ContextVar("on training", default=None)


@contextmanager
def watching_trainings(count: OnTraining) -> Iterator[None]:
    """Tell `count` of each `counted_training` in the block."""
    token = _ON_TRAINING.set(count)
    try:
        yield
    finally:
        _ON_TRAINING.reset(token)


@contextmanager
def counted_training(index: int) -> Iterator[None]:
    """Mark a block as the round of a network of site `index`; see `watching_trainings`."""
    began = time.perf_counter()
    yield
    if (count := _ON_TRAINING.get()) is not None:
        count(index, time.perf_counter() - began)


@cache
def bars() -> Progress:
    """Return the bars of the passes that are running. A task with the field `amount` shows that
    text in place of its count and its time."""
    from rich import progress
    from rich.text import Text

    from peer.text.console import Console

    count, remaining = progress.MofNCompleteColumn(), progress.TimeRemainingColumn()

    class Amount(progress.ProgressColumn):
        def render(self, task: progress.Task) -> Text:
            if "amount" in task.fields:
                return Text(task.fields["amount"])
            return Text.assemble(count.render(task), " ", remaining.render(task))

    return progress.Progress(
        progress.TextColumn("{task.description}", markup=False),
        progress.BarColumn(),
        Amount(),
        console=Console(stderr=True),
        transient=True,
        redirect_stdout=False,
    )


@contextmanager
def drawn_by_view() -> Iterator[None]:
    """Leave it to the caller's live view to draw `bars()`."""
    _VIEW.set()
    try:
        yield
    finally:
        _VIEW.clear()


def counted(items: Iterable[Item], total: int | None, what: str) -> Iterator[Item]:
    """Yield the items, and show how many of `total` are done if that takes a while."""
    has_bar, task = _VIEW.is_set() or sys.stderr.isatty(), None
    due = time.monotonic() + (BAR_AFTER if has_bar else LINE_EVERY)
    with ExitStack() as shown:
        for done, item in enumerate(items, 1):
            yield item
            if task is not None:
                bars().update(task, completed=done)
            elif time.monotonic() >= due and has_bar:
                if not (_VIEW.is_set() or bars().tasks):
                    shown.enter_context(bars())
                task = bars().add_task(what, total=total, completed=done)
                shown.callback(bars().remove_task, task)
            elif time.monotonic() >= due:
                due = time.monotonic() + LINE_EVERY
                tell(f"{what}: {done:,}" + (f" of {total:,}" if total else ""))


def tell(line: str) -> None:
    """Say how far some work is: in the log, or on stderr where that shows warnings only."""
    if log.isEnabledFor(logging.INFO):
        log.info("%s", line)
    else:
        print(line, file=sys.stderr, flush=True)


def mapped(
    function: Callable[[Item], Result], items: Sequence[Item], what: str
) -> Iterator[Result]:
    """Yield `function` of each item, in order and `counted`, computed by several threads.

    Few results wait at any time, so an interruption is quick and memory is bounded.
    """
    threads = min(os.cpu_count() or 1, MOST_THREADS)
    waiting: deque[Future[Result]] = deque()
    # Filters of warnings are global: threads that change them may restore each other's.
    with warnings.catch_warnings(), ThreadPoolExecutor(threads) as pool:
        for item in counted(items, len(items), what):
            waiting.append(pool.submit(function, item))
            if len(waiting) > 2 * threads:
                yield waiting.popleft().result()
        while waiting:
            yield waiting.popleft().result()
