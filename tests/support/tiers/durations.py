"""Reads and records how long the tests take."""

import json
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from time import perf_counter

import pytest

from tests.support.tiers.choice import QUICK_SECONDS

FILE = Path("tests/support/tiers/durations.json")


def read_seconds(root):
    """Return the recorded seconds by node id, for the project in the folder `root`."""
    if not (root / FILE).exists():
        return {}
    by_file = json.loads((root / FILE).read_text(encoding="utf-8"))
    return {f"{file}::{name}": own for file in by_file for name, own in by_file[file].items()}


def write_seconds(root, seconds):
    """Store the seconds of the tests that are not quick, and whose functions still exist."""
    by_file = defaultdict(dict)
    for test in sorted(seconds):
        file, _, name = test.partition("::")
        function = name.partition("[")[0].partition("::")[0]
        rounded = float(f"{seconds[test]:.2g}")
        with suppress(FileNotFoundError):
            if rounded > QUICK_SECONDS and function in (root / file).read_text(encoding="utf-8"):
                by_file[file][name] = rounded
    (root / FILE).write_text(json.dumps(by_file, indent=1) + "\n", encoding="utf-8")


def _unloaded_time():
    """Return a clock's seconds, without those in which this thread had to wait for a core."""
    waited = 0
    with suppress(OSError):
        waited = int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    return perf_counter() - waited


class Recorder:
    """The plugin of `--record-durations`. A shared fixture counts for each test that uses it, since
    any of them may be the only one that is chosen."""

    def __init__(self):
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
        if report.when == "call" and report.passed:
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
            root = session.config.rootpath
            write_seconds(root, read_seconds(root) | self._of_tests)
