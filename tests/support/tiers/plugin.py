"""The pytest plugin that gives each test the mark of one tier, before -m selects by it."""

from collections import Counter
from pathlib import Path

import pytest

from tests.support.tiers.choice import long_tests
from tests.support.tiers.durations import RECORD, Recorder, read_seconds

TIERS = ("quick", "ci", "release")
TIMEOUTS = {"ci": 600, "release": 3600}
"""The seconds that a test may take if it has this mark, and names no limit itself."""
NO_RECORD = f"{RECORD} has no duration for this case: run make record, and commit that file"

_FAILS_FOR_NO_RECORD = pytest.StashKey[bool]()


def pytest_addoption(parser):
    parser.addoption(
        "--record-durations", type=Path, metavar="FILE", help="add the tests' seconds to this file"
    )
    parser.addoption(
        "--unrecorded",
        choices=("run", "fail", "only"),
        default="run",
        help="run the cases of CI that have no recorded duration, fail them, or run only them",
    )


def pytest_configure(config):
    if file := config.getoption("record_durations"):
        config.pluginmanager.register(Recorder(config.invocation_params.dir / file))


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector, name):
    """Keep in CI the cases that a mark `ci(*ids)` names, and leave the others to a release.

    Only here are all cases of a function at hand, whichever of them the command line names.
    """
    made = yield
    cases = made if isinstance(made, list) else []
    marks_with_ids = [mark for mark in cases[0].iter_markers("ci") if mark.args] if cases else []
    if marks_with_ids:
        named = {f"{name}[{case}]" for case in marks_with_ids[0].args}
        if unknown := named - {case.name for case in cases}:
            raise collector.CollectError(f"the mark ci names no case: {', '.join(sorted(unknown))}")
        for case in cases:
            case.add_marker("ci" if case.name in named else "release")
    return made


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    seconds = read_seconds(config.rootpath / RECORD)
    marked_tiers = {item.nodeid: _marked_tier(item) for item in items}
    too_long = long_tests([test for test, tier in marked_tiers.items() if tier is None], seconds)
    unrecorded = []
    for item in items:
        tier = marked_tiers[item.nodeid]
        _set_timeout(item, tier)
        if tier is None:
            tier = "ci" if item.nodeid in too_long else "quick"
        if tier != "release" and item.nodeid not in seconds:
            unrecorded.append(item)
            if config.getoption("unrecorded") == "fail":
                item.stash[_FAILS_FOR_NO_RECORD] = True
                tier = "quick"  # so that CI tells of it in its first minutes
        _set_tier(item, tier)
    if config.getoption("unrecorded") == "only":
        items[:] = unrecorded

    result = yield
    # The longest files come first, so that no worker begins one when the others are about to end.
    seconds_by_file = Counter()
    for item in items:
        seconds_by_file[item.path] += seconds.get(item.nodeid, 0)
    items.sort(key=lambda item: -seconds_by_file[item.path])
    return result


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.when == "call" and not report.failed and _FAILS_FOR_NO_RECORD in item.stash:
        report.outcome, report.longrepr = "failed", NO_RECORD
        vars(report).pop("wasxfail", None)
    return report


def _marked_tier(item):
    """Return the tier that the closest mark names: of the case, its function or its module."""
    for node in item.iter_parents():
        # A case's own marks follow those of its function.
        for mark in reversed(node.own_markers):
            if mark.name in TIERS:
                return mark.name
    return None


def _set_tier(item, tier):
    """Leave a test one tier's mark. Its module loses that mark, or -m would see both."""
    for node in item.iter_parents():
        node.own_markers[:] = [mark for mark in node.own_markers if mark.name not in TIERS]
    item.add_marker(tier)


def _set_timeout(item, marked_tier):
    has_limit = item.get_closest_marker("timeout") or item.config.getoption("timeout") is not None
    if marked_tier in TIMEOUTS and not has_limit:
        item.add_marker(pytest.mark.timeout(TIMEOUTS[marked_tier]))
