"""What a device says while `run` blocks, which may be for days."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.base.progress import LINE_EVERY
from peer.metrics.headline import headline_of
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import verdict_in
from peer.metrics.verdict_text import gain_line
from peer.plan import Plan
from peer.text.terminal import LogFormatter

log = logging.getLogger(__name__)


@contextmanager
def device_news() -> Iterator[Callable[[Plan, MetricRow], None]]:
    """Show the log on stderr, unless the program has set up its own. Yields an `on_round` that
    logs each verdict, and a round now and then."""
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
