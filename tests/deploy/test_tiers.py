"""`make test`, `make first` and `make rest` run one fixed set of tests, and each of them once."""

import importlib.util
import json
import re
import shlex
import sys
from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.deploy.test_ci import ROOT, run, session
from tests.support.tiers.choice import long_tests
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
    rest = session(tmp_path, TESTS, "-rp", "-m", selection_of("rest")).stdout
    passed = re.compile(r"PASSED .*::test_(\w+)")
    assert passed.findall(quick) == ["new", "kept"]
    assert passed.findall(rest) == ["first_user", "second_user", "marked", "system"]


SWEEP = """
@pytest.mark.in_ci("auto", "cfl")
@pytest.mark.parametrize("method", ["auto", "fedavg", "cfl"])
def test_sweep(method): pass
"""


def test_make_slow_runs_the_cases_that_ci_leaves(tmp_path):
    def cases_of(target):
        said = session(tmp_path, SWEEP, "-rp", "-m", selection_of(target)).stdout
        return re.findall(r"PASSED .*\[(\w+)]", said)

    assert cases_of("test") == []
    assert cases_of("rest") == ["auto", "cfl"]
    assert cases_of("slow") == ["fedavg"]


def test_a_renamed_case_does_not_leave_ci_in_silence(tmp_path):
    done = session(tmp_path, SWEEP.replace('"cfl"]', '"clustered"]'))
    assert done.returncode != 0
    assert "in_ci names no case: test_sweep[cfl]" in done.stdout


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


def recipe_of(target):
    """Return the words of the pytest command that make would run."""
    command = ["make", "--dry-run", "--old-file=.venv/.dev", target]
    return shlex.split(run(command, MAKEFLAGS="", MAKELEVEL="").stdout.replace("\\\n", " "))


def test_rest_leaves_out_only_what_first_runs():
    first = [word for word in recipe_of("first") if "::" in word]
    left_out = [test for flag, test in pairwise(recipe_of("rest")) if flag == "--deselect"]
    assert left_out == first != []
    for test in first:
        file, _, name = test.partition("::")
        function = name.partition("[")[0]
        # Pytest deselects every test whose name begins so.
        assert (ROOT / file).read_text(encoding="utf-8").count(f"def {function}") == 1


def test_ci_makes_the_three_targets_in_order():
    script = (ROOT / ".ci" / "run").read_text(encoding="utf-8")
    made = re.findall(r"^step \w+ \d+ make (test|first|rest)\b", script, flags=re.M)
    assert made == ["test", "first", "rest"]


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
