"""Shows how far a call is: in a notebook, on a terminal, or by a line now and then."""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from peer.base.progress import LINE_EVERY, bars, tell
from peer.metrics.headline import headline_of
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import verdict_in
from peer.metrics.verdict_text import gain_line
from peer.plan import Plan
from peer.text.characters import harmless
from peer.text.markup import escape
from peer.text.terminal import LogFormatter

Update = Callable[[float, float], None]
"""Is told how much is done, and how much there is in all."""
_REDRAW = 0.2
"""[choice] Seconds between two messages to a notebook's page."""
log = logging.getLogger(__name__)


def call_progress(what: str) -> AbstractContextManager[Update]:
    """Return a context that shows the progress of `what`, and leaves no bar behind."""
    ipython = sys.modules.get("IPython")
    if hasattr(ipython and ipython.get_ipython(), "kernel"):
        return _in_notebook(what)
    return _on_terminal(what) if sys.stderr.isatty() else _in_lines(what)


@contextmanager
def _in_notebook(what: str) -> Iterator[Update]:
    """The bars of rich would need ipywidgets here."""
    from IPython.display import display

    def bar(share: float) -> dict[str, str]:
        text = _line(what, share)
        markup = f'<progress value="{share:.3f}"></progress> {escape(text)}'
        return {"text/plain": harmless(text), "text/html": markup}

    handle = display(bar(0), raw=True, display_id=True)
    try:
        yield _at_most_every(_REDRAW, lambda share: handle.update(bar(share), raw=True))
    finally:
        handle.update({"text/plain": "", "text/html": ""}, raw=True)


@contextmanager
def _on_terminal(what: str) -> Iterator[Update]:
    with ExitStack() as stack:
        if not bars().tasks:
            stack.enter_context(bars())
        task = bars().add_task(what, total=100)
        stack.callback(bars().remove_task, task)
        yield lambda done, total: bars().update(task, completed=100 * done / total)


@contextmanager
def _in_lines(what: str) -> Iterator[Update]:
    yield _at_most_every(LINE_EVERY, lambda share: tell(_line(what, share)))


def _line(what: str, share: float) -> str:
    return f"{what}: {100 * share:.0f} %"


def _at_most_every(seconds: float, show: Callable[[float], None]) -> Update:
    due = time.monotonic() + seconds

    def update(done: float, total: float) -> None:
        nonlocal due
        if time.monotonic() >= due:
            due = time.monotonic() + seconds
            show(done / total)

    return update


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
            log.info("round %d: %s", row.t, headline.text(headline.of(row)))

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
