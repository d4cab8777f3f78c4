"""`make test` and `make rest` run every test once between them, and a commit draws a fair share."""

import json
import random
import re
from collections import Counter

import pytest

from tests.deploy.test_ci import ROOT, session
from tests.support.tiers.choice import SHARE_SECONDS, long_tests, share_of
from tests.support.tiers.durations import FILE, read_seconds

TESTS = """
@pytest.fixture(scope="module")
def costly(): time.sleep(0.2)
def test_new(): pass
def test_first_user(costly): pass
def test_second_user(costly): pass
@pytest.mark.quick
def test_kept(costly): pass
@pytest.mark.long
def test_marked(): pass
@pytest.mark.system
def test_system(): pass
@pytest.mark.soak
def test_soak(): pass
@pytest.mark.docker
def test_docker(): pass
"""


def selection_of(target):
    recipe = (ROOT / "Makefile").read_text(encoding="utf-8").partition(f"\n{target}: ")[2]
    return re.search(r"-m '(.*?)'", recipe)[1]


def test_the_two_targets_divide_the_recorded_tests_between_them(tmp_path):
    (tmp_path / FILE).parent.mkdir(parents=True)
    (tmp_path / FILE).write_text(json.dumps({"test_inner.py": {"test_deleted": 5}}))
    session(tmp_path, TESTS, "--record-durations", "-n1", "-k", "_user or kept")
    recorded = {test.partition("::test_")[2] for test in read_seconds(tmp_path)}
    assert recorded == {"first_user", "second_user", "kept"}

    quick = session(tmp_path, TESTS, "-rp", "-m", selection_of("test")).stdout
    rest = session(tmp_path, TESTS, "-rp", "-m", selection_of("rest"), "--share=abc").stdout
    passed = re.compile(r"PASSED .*::test_(\w+)")
    assert passed.findall(quick) == ["new", "kept"]
    assert passed.findall(rest) == ["first_user", "second_user", "marked", "system", "soak"]
    assert re.search(r"passed test_inner.py::test_soak\n.*make share SHARE=abc\n", rest)


def test_a_sweep_and_a_folder_keep_their_shortest_test():
    seconds = {
        "a/x.py::sweep[1/2]": 0.25,
        "a/x.py::sweep[2]": 0.15,
        "a/x.py::costly[1]": 9,
        "a/x.py::costly[2]": 8,
        "a/x.py::single": 0.2,
        "b/x.py::shorter": 3,
        "b/y.py::longer": 4,
    }
    tests = {*seconds, "a/x.py::new"}
    quick = tests - long_tests(sorted(tests), seconds)
    assert quick == {"a/x.py::sweep[2]", "a/x.py::new", "b/x.py::shorter"}


@pytest.mark.parametrize("seed", range(3))
def test_a_share_repeats_keeps_its_time_and_reaches_every_test_that_fits(seed):
    rng = random.Random(seed)
    seconds = {f"test {at}": rng.uniform(1, 1.2 * SHARE_SECONDS) for at in range(20)}
    drawn = Counter()
    for commit in range(200):
        share = share_of(commit, seconds, seconds)
        assert share == share_of(commit, reversed(seconds), seconds)
        assert 0 < sum(map(seconds.get, share)) <= SHARE_SECONDS
        drawn.update(share)
    assert set(drawn) == {test for test in seconds if seconds[test] <= SHARE_SECONDS}


def test_ci_makes_both_targets():
    script = (ROOT / ".ci" / "run").read_text(encoding="utf-8")
    assert {"test", "rest"} <= set(re.findall(r"^step \w+ \d+ make (\w+)", script, flags=re.M))
