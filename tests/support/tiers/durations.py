"""Reads and records how long the tests take."""

import json
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from tempfile import gettempdir
from time import perf_counter

import pytest
from filelock import FileLock

from tests.support.tiers.choice import QUICK_SECONDS

RECORD = Path("tests/support/tiers/durations.json")


def read_seconds(file):
    """Return the seconds that a record has, by node id. A missing file has none."""
    if not file.exists():
        return {}
    by_module = json.loads(file.read_text(encoding="utf-8"))
    return {
        f"{module}::{case}": seconds
        for module, cases in by_module.items()
        for case, seconds in cases.items()
    }


def add_seconds(file, measured):
    """Add seconds by node id to a record. Quick cases get 0, so that its diffs stay short."""
    file.parent.mkdir(parents=True, exist_ok=True)
    # Several steps of CI run at once, and add to one file.
    with FileLock(Path(gettempdir()) / "panmesh-durations.lock"):
        by_module = defaultdict(dict)
        for test, seconds in sorted((read_seconds(file) | measured).items()):
            module, _, case = test.partition("::")
            rounded = float(f"{seconds:.2g}")
            by_module[module][case] = rounded if rounded > QUICK_SECONDS else 0
        file.write_text(json.dumps(by_module, indent=1) + "\n", encoding="utf-8")


def _unloaded_time():
    """Return a clock's seconds, without those in which this thread had to wait for a core."""
    waited = 0
    with suppress(OSError):
        waited = int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    return perf_counter() - waited


class Recorder:
    """The plugin of `--record-durations`. A shared fixture counts for each test that uses it, since
    any of them may be the only one that is chosen."""

    def __init__(self, file):
        self._file = file
        self._of_tests = {}
        self._of_fixtures = {}
        self._began = 0

    def pytest_runtest_setup(self):
        self._began = _unloaded_time()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        began = _unloaded_time()
        value = yield
        if fixturedef.scope != "function":
            seconds = _unloaded_time() - began
            self._began += seconds
            if hasattr(value, "cache_info"):  # its work falls on whichever test calls it first
                seconds += 1
            is_for_all = fixturedef.scope == "session" and fixturedef.argname.startswith("_")
            self._of_fixtures[fixturedef] = 0 if is_for_all else seconds
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if report.when == "call" and (report.passed or hasattr(report, "wasxfail")):
            used = (own[-1] for own in item._fixtureinfo.name2fixturedefs.values())
            shared = sum(self._of_fixtures.get(fixture, 0) for fixture in used)
            # A worker's report takes this to the main process.
            report.unloaded_seconds = _unloaded_time() - self._began + shared
        return report

    def pytest_runtest_logreport(self, report):
        if hasattr(report, "unloaded_seconds"):
            self._of_tests[report.nodeid] = report.unloaded_seconds

    def pytest_sessionfinish(self, session):
        if not hasattr(session.config, "workerinput"):
            add_seconds(self._file, self._of_tests)
