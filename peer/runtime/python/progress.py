"""Shows how far a call is: in a notebook, on a terminal, or by a line now and then."""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from datetime import timedelta
from typing import Final, NamedTuple

from peer.base.progress import LINE_EVERY, bars, tell
from peer.metrics.curves import learning_texts
from peer.metrics.headline import headline_of
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import verdict_in
from peer.metrics.verdict_text import gain_line
from peer.plan import Plan
from peer.text.characters import harmless
from peer.text.markup import escape
from peer.text.terminal import LogFormatter

SecondsLeft = Callable[[], float | None]
"""Returns the time that some work still needs; None if that is not known."""
FIRST_LINE: Final = 3.0
"""[choice] Seconds after which a log gets the first line. A shorter call writes none."""
_REDRAW: Final = 0.5
"""[choice] Seconds between two looks at the progress."""
log = logging.getLogger(__name__)


class _Report(NamedTuple):
    """What is being done, the `share` of all time that has passed, and that `amount` in words."""

    what: str
    share: float | None
    amount: str

    def __str__(self) -> str:
        return f"{self.what}: {self.amount}"


class CallProgress:
    """How far a call is, which is doing `what`. Another thread asks for its `report`."""

    def __init__(self, what: str) -> None:
        self._began = time.monotonic()
        self._stage: tuple[str, SecondsLeft | None] = what, None

    def begin(self, what: str, seconds_left: SecondsLeft | None = None) -> None:
        """Go on with another part of the work. `seconds_left` is of all parts that remain."""
        self._stage = what, seconds_left

    def count(self, done: float, total: float) -> None:
        """Note how much of some even work is done."""
        now = time.monotonic()
        end = now + (now - self._began) * (total - done) / done if done else None
        self.begin(self._stage[0], lambda: end and max(0.0, end - time.monotonic()))

    def report(self) -> _Report:
        """Return how it stands now."""
        what, seconds_left = self._stage
        passed = time.monotonic() - self._began
        if seconds_left is None or (left := seconds_left()) is None:
            return _Report(what, None, f"{_clock(passed)} so far")
        share = min(passed / (passed + left), 0.99)
        return _Report(what, share, f"{100 * share:.0f} %, about {_clock(left)} left")


def _clock(seconds: float) -> str:
    return str(timedelta(seconds=max(1, round(seconds)))).removeprefix("0:").removeprefix("0")


@contextmanager
def call_progress(what: str) -> Iterator[CallProgress]:
    """Show the progress of a block that begins with `what`, and leave no bar behind.

    A thread does that, since the user's code may take minutes without telling anybody.
    """
    progress, ended = CallProgress(what), threading.Event()
    ipython = sys.modules.get("IPython")
    if hasattr(ipython and ipython.get_ipython(), "kernel"):
        place = _in_notebook(progress.report())
    else:
        place = _on_terminal(progress.report()) if sys.stderr.isatty() else _in_lines()
    with place as show:

        def keep_showing() -> None:
            while not ended.wait(_REDRAW):
                show(progress.report())

        # A notebook knows by the context to which cell an output belongs.
        thread = threading.Thread(target=copy_context().run, args=[keep_showing], daemon=True)
        thread.start()
        try:
            yield progress
        finally:
            ended.set()
            thread.join()


_Show = Callable[[_Report], None]


@contextmanager
def _in_notebook(first: _Report) -> Iterator[_Show]:
    """The bars of rich would need ipywidgets here."""
    from IPython.display import display

    def bar(report: _Report) -> dict[str, str]:
        value = "" if report.share is None else f' value="{report.share:.3f}"'
        markup = f"<progress{value}></progress> {escape(str(report))}"
        return {"text/plain": harmless(str(report)), "text/html": markup}

    handle = display(bar(first), raw=True, display_id=True)
    try:
        yield lambda report: handle.update(bar(report), raw=True)
    finally:
        handle.update({"text/plain": "", "text/html": ""}, raw=True)


@contextmanager
def _on_terminal(first: _Report) -> Iterator[_Show]:
    def show(report: _Report) -> None:
        known = {} if report.share is None else {"total": 1.0, "completed": report.share}
        bars().update(task, description=report.what, amount=report.amount, **known)  # type: ignore[arg-type]

    with ExitStack() as stack:
        if not bars().tasks:
            stack.enter_context(bars())
        task = bars().add_task(first.what, total=None, amount=first.amount)
        stack.callback(bars().remove_task, task)
        yield show


@contextmanager
def _in_lines() -> Iterator[_Show]:
    due = time.monotonic() + FIRST_LINE

    def show(report: _Report) -> None:
        nonlocal due
        if time.monotonic() >= due:
            due = time.monotonic() + LINE_EVERY
            tell(str(report))

    yield show


@contextmanager
def without_bars() -> Iterator[None]:
    """Take the bars off the terminal while a block prints."""
    is_shown = bars().live.is_started
    if is_shown:
        bars().stop()
    try:
        yield
    finally:
        if is_shown:
            bars().start()


@contextmanager
def device_news() -> Iterator[Callable[[Plan, MetricRow], None]]:
    """Show the log on stderr, unless the program has set up its own. Yields an `on_round` that
    logs each verdict, and a round now and then: `run` may block for days."""
    due = 0.0

    def on_round(plan: Plan, row: MetricRow) -> None:
        nonlocal due
        if (told := verdict_in(plan, row, None)) is not None:
            log.info("round %d, %s", row.t, gain_line(plan, told))
            for line in remedy_lines(plan, [told]):
                log.info(line)
        elif time.monotonic() >= due:
            due = time.monotonic() + LINE_EVERY
            headline = headline_of(plan)
            parts = [headline.text(headline.of(row)), *learning_texts(row, headline)]
            log.info("round %d: %s", row.t, ", ".join(parts))

    logger = logging.getLogger("peer")
    if logger.hasHandlers() or logger.level:
        yield on_round
        return
    handler = logging.StreamHandler()
    handler.setFormatter(LogFormatter())
    handler.addFilter(lambda record: record.name != logger.name)  # those are Python's warnings
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        yield on_round
    finally:
        logger.setLevel(logging.NOTSET)
        logger.removeHandler(handler)
