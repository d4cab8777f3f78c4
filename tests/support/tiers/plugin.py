"""The pytest plugin that sets the marks `slow`, `long` and `share`, before -m selects by them."""

from collections import Counter

import pytest

from tests.support.tiers.choice import long_tests, share_of
from tests.support.tiers.durations import Recorder, read_seconds

TIMEOUTS = {"system": 600, "soak": 3600, "study": 3600, "slow": 1800}
"""The marks that imply `slow`, and the seconds that their tests may take unless they say so."""


def pytest_addoption(parser):
    parser.addoption(
        "--share", default="", metavar="COMMIT", help="mark the slow tests that this commit draws"
    )
    parser.addoption(
        "--record-durations", action="store_true", help="store how long the passed tests took"
    )


def pytest_configure(config):
    if config.getoption("record_durations"):
        config.pluginmanager.register(Recorder())


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    seconds = read_seconds(config.rootpath)
    unmarked = {}
    slow = {}
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        kind = next((mark for mark in TIMEOUTS if mark in marks), None)
        if kind is not None:
            item.add_marker("slow")
            if "timeout" not in marks and config.getoption("timeout") is None:
                item.add_marker(pytest.mark.timeout(TIMEOUTS[kind]))
        if marks & {"system", "docker", "install"}:
            continue
        if kind is not None:
            slow[item.nodeid] = item
        elif "quick" not in marks:
            unmarked[item.nodeid] = item
    for test in long_tests(unmarked, seconds):
        unmarked[test].add_marker("long")
    if commit := config.getoption("share"):
        for test in share_of(commit, slow, seconds):
            slow[test].add_marker("share")

    result = yield
    # The longest files come first, so that no worker begins one when the others are about to end.
    seconds_by_file = Counter()
    for item in items:
        seconds_by_file[item.path] += seconds.get(item.nodeid, 0)
    items.sort(key=lambda item: -seconds_by_file[item.path])
    return result


def pytest_terminal_summary(terminalreporter, config):
    if commit := config.getoption("share"):
        terminalreporter.section("this commit's share of the slow, soak and study tests")
        for outcome in ("passed", "failed", "error", "skipped"):
            for report in terminalreporter.getreports(outcome):
                if "share" in getattr(report, "keywords", ()):
                    terminalreporter.line(f"{outcome} {report.nodeid}")
        terminalreporter.line(
            f"To repeat it in a checkout of that commit: make share SHARE={commit}"
        )
