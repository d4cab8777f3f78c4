"""The rules that sort tests by their recorded seconds. A test is named by pytest's node id."""

from collections import defaultdict
from pathlib import Path

QUICK_SECONDS = 0.1
SAMPLE_SECONDS = 0.3
"""A sweep whose cases are all long keeps its shortest one among the quick tests, up to this."""


def long_tests(tests, seconds):
    """Return the `tests` that `make test` leaves to `make ci`. Every folder keeps a test."""
    tests_by_folder = defaultdict(list)
    cases_by_function = defaultdict(list)
    for test in tests:
        cases_by_function[test.partition("[")[0]].append(test)
        tests_by_folder[Path(test.partition("::")[0]).parent].append(test)
    long = {test for test in tests if seconds.get(test, 0) > QUICK_SECONDS}
    for cases in cases_by_function.values():
        if len(cases) > 1 and long.issuperset(cases):
            shortest = min(cases, key=seconds.get)
            if seconds[shortest] <= SAMPLE_SECONDS:
                long.remove(shortest)
    for of_folder in tests_by_folder.values():
        if long.issuperset(of_folder):
            long.remove(min(of_folder, key=seconds.get))
    return long
