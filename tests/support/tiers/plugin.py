"""The pytest plugin that sets the marks `system`, `slow` and `long`, before -m selects by them."""

from collections import Counter

import pytest

from tests.support.tiers.choice import long_tests
from tests.support.tiers.durations import Recorder, read_seconds

TIMEOUTS = {"system": 600, "soak": 3600, "study": 3600, "slow": 1800}
"""The marks that imply `slow`, and the seconds that their tests may take unless they say so."""
UNRECORDED_SECONDS = {"slow": 30, "long": 3}
"""What a test with such a mark counts for in the order of the files, until it is recorded."""


def pytest_addoption(parser):
    parser.addoption(
        "--record-durations", action="store_true", help="store how long the passed tests took"
    )


def pytest_configure(config):
    if config.getoption("record_durations"):
        config.pluginmanager.register(Recorder())


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector, name):
    """Give the cases that the mark `in_ci` names the mark `system`, and the others `slow`. Only
    here are all cases of a function at hand, whichever of them the command line names."""
    made = yield
    cases = made if isinstance(made, list) else []
    mark = cases[0].get_closest_marker("in_ci") if cases else None
    if mark is not None:
        named = {f"{name}[{case}]" for case in mark.args}
        if unknown := named - {case.name for case in cases}:
            raise collector.CollectError(f"in_ci names no case: {', '.join(sorted(unknown))}")
        for case in cases:
            case.add_marker("system" if case.name in named else "slow")
    return made


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    seconds = read_seconds(config.rootpath)
    unmarked = {}
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        kind = next((mark for mark in TIMEOUTS if mark in marks), None)
        if kind is not None:
            item.add_marker("slow")
            if "timeout" not in marks and config.getoption("timeout") is None:
                item.add_marker(pytest.mark.timeout(TIMEOUTS[kind]))
        elif not marks & {"quick", "docker", "install"}:
            unmarked[item.nodeid] = item
    for test in long_tests(unmarked, seconds):
        unmarked[test].add_marker("long")

    result = yield
    # The longest files come first, so that no worker begins one when the others are about to end.
    seconds_by_file = Counter()
    for item in items:
        seconds_by_file[item.path] += seconds.get(item.nodeid) or _unrecorded_seconds(item)
    items.sort(key=lambda item: -seconds_by_file[item.path])
    return result


def _unrecorded_seconds(item):
    return max((UNRECORDED_SECONDS.get(mark.name, 0) for mark in item.iter_markers()), default=0)
