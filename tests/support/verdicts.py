"""A pytest plugin by which a test that did not run to its end fails: a hung or a skipped one.

pytest-timeout raises one exception in a test that is overdue, so that fixtures can end their
processes. That is not enough: an event loop swallows it, C code never sees it, and the teardown
after a failure has no limit.
"""

from __future__ import annotations

import faulthandler
import os
import re
import sys
from collections.abc import Generator
from time import monotonic
from typing import Any

import pytest

GRACE_SECONDS = 60.0
"""How long an overdue test may take to clean up, at most as long as its timeout."""
NOT_INSTALLABLE = re.compile(r"can be mounted")
"""Reasons for a skip that no package removes."""

_STDERR = pytest.StashKey[int]()
_DEADLINES = pytest.StashKey[tuple[float, float]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--no-skips", action="store_true", help="fail tests that lack a package or a program"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_STDERR] = descriptor = os.dup(sys.stderr.fileno())  # tests' own is captured
    config.add_cleanup(lambda: os.close(descriptor))


def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> None:
    from pytest_timeout import is_debugging

    if not is_debugging() and not item.config.getoption("usepdb"):
        due = monotonic() + settings.timeout
        item.stash[_DEADLINES] = due, due + min(settings.timeout, GRACE_SECONDS)
        _arm(item)


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(node: pytest.Item | pytest.Collector) -> None:
    _arm(node)  # pytest has just cancelled all timers


def pytest_runtest_logfinish() -> None:
    faulthandler.cancel_dump_traceback_later()


def _arm(node: pytest.Item | pytest.Collector) -> None:
    """Have a thread that needs no GIL print all stacks and end the process at the last deadline."""
    if _DEADLINES in node.stash:
        left = max(node.stash[_DEADLINES][1] - monotonic(), 0.1)
        faulthandler.dump_traceback_later(left, exit=True, file=node.config.stash[_STDERR])


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, pytest.TestReport]:
    report = yield
    overdue = _DEADLINES in item.stash and monotonic() > item.stash[_DEADLINES][0]
    if report.when == "call" and report.passed and overdue:
        report.outcome, report.longrepr = "failed", "the test outlasted its timeout"
    return _without_skip(report, item.config)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, Any, pytest.CollectReport]:
    return _without_skip((yield), collector.config)


def _without_skip(report: Any, config: pytest.Config) -> Any:
    if not (report.skipped and config.getoption("no_skips")):
        return report
    if hasattr(report, "wasxfail"):
        reason = report.wasxfail
        # A known fault counts only if its test has run, and so could have shown it to be gone.
        if not reason.startswith("[NOTRUN]"):
            return report
        del report.wasxfail
    else:
        reason = report.longrepr[2]
    if not NOT_INSTALLABLE.search(reason):
        report.outcome, report.longrepr = "failed", f"--no-skips: {reason}"
    return report
