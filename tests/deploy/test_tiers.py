"""Every test is in one tier, and CI runs one fixed set of them in one fixed environment."""

import importlib.util
import re
import shlex
import sys
import tomllib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.deploy.test_ci import ROOT, run, session
from tests.support.tiers.choice import long_tests
from tests.support.tiers.durations import RECORD, add_seconds, read_seconds

TESTS = """
def test_new(): pass
def test_short(): pass
def test_long(): pass
@pytest.mark.quick
def test_kept(): pass
@pytest.mark.ci
def test_marked(): pass
@pytest.mark.release
def test_for_hours(): pass
@pytest.mark.ci
@pytest.mark.docker
def test_docker(): pass
@pytest.mark.release
class TestMostlyForHours:
    def test_of_the_class(self): pass
    @pytest.mark.ci
    def test_closest_mark(self): pass
@pytest.mark.ci("auto", "cfl")
@pytest.mark.parametrize("method", ["auto", "fedavg", "cfl"])
def test_sweep(method): pass
"""


def record(folder, **seconds):
    by_id = {f"test_inner.py::test_{name}": value for name, value in seconds.items()}
    add_seconds(folder / RECORD, by_id)


def selection_of(target):
    """Return what the recipe of a target gives pytest's option -m."""
    command = ["make", "--dry-run", "--old-file=.venv/.dev", target]
    words = shlex.split(run(command, MAKEFLAGS="", MAKELEVEL="").stdout.replace("\\\n", " "))
    options = words[words.index("pytest") :]
    return options[options.index("-m") + 1]


def named(outcome, done):
    """Return the short names of the cases that a session reports with this outcome."""
    return set(re.findall(rf"^{outcome} \S*::test_(\S+)", done.stdout, flags=re.M))


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("test", {"new", "short", "kept"}),
        ("ci", {"long", "marked", "closest_mark", "sweep[auto]", "sweep[cfl]"}),
        ("docker", {"docker"}),
        ("release", {"for_hours", "of_the_class", "sweep[fedavg]"}),
    ],
)
def test_the_targets_divide_the_tests_between_them(tmp_path, target, expected):
    record(tmp_path, short=0.05, long=0.2, kept=5, marked=0)
    done = session(tmp_path, TESTS, "-rp", "-m", selection_of(target))
    assert named("PASSED", done) == expected


def test_a_renamed_case_does_not_leave_ci_in_silence(tmp_path):
    done = session(tmp_path, TESTS.replace('"cfl"]', '"clustered"]'))
    assert done.returncode != 0
    assert "the mark ci names no case: test_sweep[cfl]" in done.stdout


SOME_UNRECORDED = """
def test_recorded(): pass
def test_new(): pass
@pytest.mark.ci
def test_marked(): pass
@pytest.mark.xfail(reason="known")
def test_known_fault(): assert False
@pytest.mark.release
def test_for_hours(): pass
"""


def test_a_case_of_ci_without_a_duration_fails_among_the_quick_ones(tmp_path):
    record(tmp_path, recorded=0)
    done = session(tmp_path, SOME_UNRECORDED, "-rpf", "--unrecorded=fail", "-m", "quick or release")
    assert named("PASSED", done) == {"recorded", "for_hours"}
    assert named("FAILED", done) == {"new", "marked", "known_fault"}
    assert "run make record" in done.stdout


def test_recording_runs_only_the_cases_that_lack_a_duration(tmp_path):
    record(tmp_path, recorded=7)
    options = ["--unrecorded=only", f"--record-durations={tmp_path / RECORD}"]
    assert named("PASSED", session(tmp_path, SOME_UNRECORDED, "-rp", *options)) == {"new", "marked"}
    seconds = read_seconds(tmp_path / RECORD)
    recorded = {test.partition("::test_")[2] for test in seconds}
    assert recorded == {"recorded", "new", "marked", "known_fault"}
    assert seconds["test_inner.py::test_recorded"] == 7


def test_a_shared_fixture_counts_for_each_test_that_uses_it(tmp_path):
    source = """
@pytest.fixture(scope="module")
def costly(): time.sleep(0.2)
def test_first_user(costly): pass
def test_second_user(costly): pass
"""
    session(tmp_path, source, "-n1", f"--record-durations={tmp_path / 'seconds.json'}")
    first, second = read_seconds(tmp_path / "seconds.json").values()
    assert min(first, second) > 0.1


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


def test_ci_makes_every_target_of_its_tiers_once():
    script = (ROOT / ".ci" / "run").read_text(encoding="utf-8")
    made = re.findall(r"step \w+ \d+ make (test|ci|docker|installs|newest|release)\b", script)
    assert sorted(made) == ["ci", "docker", "installs", "test"]
    assert "--unrecorded=fail" in script


def pinned_in(file):
    lines = (ROOT / file).read_text(encoding="utf-8").splitlines()
    requirements = [Requirement(line) for line in lines if not line.startswith("#")]
    return {canonicalize_name(one.name) for one in requirements if "==" in str(one.specifier)}


def test_every_dependency_of_the_tests_is_locked():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    required = project["dependencies"] + project["optional-dependencies"]["dev"]
    names = {canonicalize_name(Requirement(line).name) for line in required}
    assert names <= pinned_in("lock.txt") | pinned_in("constraints.txt"), "run make lock"


def test_the_commit_chooses_no_test():
    for file in ("Makefile", ".ci/run"):
        assert "rev-parse" not in (ROOT / file).read_text(encoding="utf-8")


def test_no_loaded_module_changes_the_examples_of_a_property(tmp_path, monkeypatch):
    def examples():
        drawn = []

        @settings(max_examples=100, derandomize=True)
        @given(st.integers())
        def draw(number):
            drawn.append(number)

        draw()
        return drawn

    before = examples()
    (tmp_path / "constants.py").write_text(f"NUMBERS = {list(range(70_001, 70_900))}")
    spec = importlib.util.spec_from_file_location("constants", tmp_path / "constants.py")
    monkeypatch.setitem(sys.modules, "constants", importlib.util.module_from_spec(spec))
    assert examples() == before
