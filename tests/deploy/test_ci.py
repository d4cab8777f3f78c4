"""CI tells the truth: a step or a test that fails, hangs or is skipped fails the run."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
needs_timeout = pytest.mark.skipif(shutil.which("timeout") is None, reason="there is no timeout")
PREAMBLE = "import contextlib, itertools, time, pytest\n"
HANGS = {
    "asleep": "def test_it(): time.sleep(600)",
    "deaf": """
def test_it():
    while True:
        with contextlib.suppress(BaseException): time.sleep(600)""",
    "deaf, then passing": """
def test_it():
    with contextlib.suppress(BaseException): time.sleep(600)""",
    "in C": "def test_it(): sum(itertools.repeat(0))",
    "in the teardown after a failure": """
@pytest.fixture
def stuck():
    yield
    time.sleep(600)
def test_it(stuck): assert False""",
}


def run(command: list[str], **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a command until it and all that it started have closed their output."""
    own = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST")}
    try:
        return subprocess.run(
            command, cwd=ROOT, env=own | environment, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True, timeout=60, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        pytest.fail(f"it did not end, and printed:\n{os.fsdecode(error.output or b'')}")


def steps(script: str) -> subprocess.CompletedProcess[str]:
    return run(["bash", "-uc", f". .ci/steps.sh\n{script}\nfinish"])


def session(folder: Path, source: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run pytest on a file, with the project's options and no plugin that it does not need."""
    (folder / "test_inner.py").write_text(PREAMBLE + source, encoding="utf-8")
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", f"--rootdir={folder}"]
    command += ["-p", "timeout", "-p", "xdist", f"--confcutdir={folder}", *options, str(folder)]
    return run(command, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")


@needs_timeout
def test_steps_that_pass_pass_and_what_did_not_run_is_said() -> None:
    done = steps("step one 60 true & step two 60 true; not_run three 'no engine'")
    assert done.returncode == 0, done.stdout
    summary = done.stdout.partition("== summary")[2]
    assert all(said in summary for said in ("one passed", "two passed", "three NOT RUN: no engine"))


@pytest.mark.skipif(sys.platform != "linux", reason="findmnt is Linux's")
@pytest.mark.parametrize(("gibibytes", "is_used"), [(0, True), (10**9, False)])
def test_temporary_files_go_where_there_is_room(tmp_path, gibibytes, is_used):
    done = steps(f"temporary_files_in {tmp_path} {gibibytes}; mktemp --dry-run")
    assert Path(done.stdout.splitlines()[1]).is_relative_to(tmp_path) == is_used
    assert not any(tmp_path.iterdir())


@needs_timeout
@pytest.mark.parametrize(
    ("script", "verdict"),
    [
        ("step bad 60 false", "FAILED with exit code 1"),
        ("step bad 60 false &", "FAILED with exit code 1"),
        ("step bad 60 no-such-program", "FAILED with exit code 127"),
        ("step bad 0.2 sleep 600", "FAILED, cut off"),
        ("step bad 0.2 bash -c 'trap \"exit 0\" TERM; sleep 600 & wait'", "FAILED, cut off"),
        ("step bad 0.2 bash -c '(trap \"\" TERM; sleep 600) & wait'", "FAILED, cut off"),
    ],
)
def test_a_step_that_fails_or_hangs_fails_the_run(script: str, verdict: str) -> None:
    done = steps(f"{script}\nstep good 60 true")
    assert done.returncode == 1
    summary = done.stdout.partition("== summary")[2]
    assert summary.count(f"bad {verdict}") == 1
    assert "good passed" in summary


@pytest.mark.parametrize(
    ("hang", "workers"),
    [
        *((hang, 0) for hang in HANGS),
        *(pytest.param(hang, 1, marks=pytest.mark.ci) for hang in ("asleep", "in C")),
    ],
)
def test_a_test_that_hangs_ends_and_fails(tmp_path: Path, hang: str, workers: int) -> None:
    # On a busy machine, a shorter limit would strike while a worker writes or sends its reports.
    limit = 3 if workers else 0.3
    done = session(tmp_path, HANGS[hang], f"--timeout={limit}", f"-n{workers}", "--dist=loadfile")
    assert done.returncode != 0, done.stdout
    assert re.search("Timeout|outlasted its timeout", done.stdout), done.stdout
    assert "replacing crashed worker" not in done.stdout  # the new one would try the test again


@pytest.mark.parametrize(
    ("source", "passes"),
    [
        ("def test_it(): pytest.importorskip('no_such_package')", False),
        ("pytest.importorskip('no_such_package')", False),
        ("def test_it(): pytest.skip('nothing can be mounted here')", True),
    ],
)
def test_a_skip_for_what_can_be_installed_fails(tmp_path: Path, source: str, passes: bool) -> None:
    done = session(tmp_path, source, "--no-skips")
    assert (done.returncode == 0) == passes, done.stdout
    assert ("SKIPPED" if passes else "--no-skips: ") in done.stdout


@pytest.mark.ci
def test_a_known_fault_passes_only_while_its_test_runs_and_fails(tmp_path: Path) -> None:
    source = """
@pytest.mark.xfail(reason="known")
def test_still_there(): assert False
@pytest.mark.xfail(reason="known")
def test_gone(): pass
@pytest.mark.xfail(reason="known", run=False)
def test_not_run(): assert False
@pytest.mark.xfail(reason="known")
def test_skipped(): pytest.importorskip("no_such_package")
"""
    done = session(tmp_path, source, "--no-skips", "-rfEx")
    outcomes = re.findall(r"^(FAILED|ERROR|XFAIL) .*::test_(\w+)", done.stdout, flags=re.M)
    assert {name: outcome for outcome, name in outcomes} == {
        "still_there": "XFAIL",
        "gone": "FAILED",
        "not_run": "ERROR",
        "skipped": "FAILED",
    }
    assert done.returncode == 1


@needs_timeout
@pytest.mark.parametrize(("command", "verdict"), [("true", "green"), ("false", "RED")])
def test_the_first_verdict_is_of_the_steps_that_have_ended(command: str, verdict: str) -> None:
    script = f"""
step early 60 {command}
step late 60 bash -c 'touch "$0/begun"; until [ -e "$0/told" ]; do sleep 0.01; done' "$ledger" &
until [ -e "$ledger/begun" ]; do sleep 0.01; done
first_verdict
touch "$ledger/told"
"""
    done = steps(script)
    assert re.search(rf"== first verdict after \d+ s: {verdict}\n", done.stdout), done.stdout
    assert (done.returncode == 0) == (verdict == "green")
