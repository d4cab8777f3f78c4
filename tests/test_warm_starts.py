"""A warm start differs from a cold one only by the libraries that it has already."""

import json
import os
import signal
import subprocess
import sys

import pytest

from tests.deploy.test_ci import session
from tests.support.startup import with_startup
from tests.support.warm.client import WARM_PROGRAM, use
from tests.support.warm.plugin import served

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="forks are for Linux")

PROGRAM = """
import json, os, signal, sys, time
if sys.argv[1] == "sleep":
    time.sleep(60)
left_open = open("file", "a")
left_open.write("written ")
seen = [
    sys.argv, sys.orig_argv, sys.path, __name__, os.getcwd(), os.environ["OWN"], os.getppid(),
    os.getpgrp() == os.getpid(), os.getsid(0) == os.getpid(), sorted(os.listdir("/proc/self/fd")),
    str(signal.getsignal(signal.SIGINT)), sys.stdout.line_buffering, input(),
]
print(json.dumps({"warm": "colorsys" in sys.modules, "seen": seen}))
sys.exit("its last words")
"""


@pytest.fixture
def client(tmp_path):
    (tmp_path / "peer.py").write_text(PROGRAM)
    with served(["colorsys"]) as made:
        use(made)
        yield made
        use(None)


def run(folder, variables, **options):
    done = subprocess.run(
        [sys.executable, "-m", "peer", "two words"], cwd=folder, input="Süd", text=True,
        env=os.environ | {"OWN": "a=b"} | variables, capture_output=True, check=False, **options,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (1, "its last words\n")
    return json.loads(done.stdout)


@pytest.mark.parametrize("options", [{}, {"process_group": 0}, {"start_new_session": True}])
def test_a_fork_sees_and_leaves_what_a_new_process_does(client, tmp_path, options):
    warm = run(tmp_path, {}, **options)
    use(None)
    cold = run(tmp_path, {}, **options)
    assert (warm["warm"], cold["warm"]) == (True, False)
    assert warm["seen"] == cold["seen"]
    assert (tmp_path / "file").read_text() == "written written "


def test_a_fork_dies_of_a_signal_as_a_child(client, tmp_path):
    with subprocess.Popen([sys.executable, "-m", "peer", "sleep"], cwd=tmp_path) as process:
        process.terminate()
    assert process.returncode == -signal.SIGTERM


def test_what_is_read_at_the_start_makes_it_cold(client, tmp_path):
    assert not run(tmp_path, {"PYTHONHASHSEED": "7"})["warm"]
    (tmp_path / "sitecustomize.py").touch()
    assert not run(tmp_path, {"PYTHONPATH": with_startup(tmp_path)})["warm"]


def test_only_the_script_with_the_agreed_name_starts_warm(client, tmp_path):
    for name in (WARM_PROGRAM, "program.py"):
        (tmp_path / name).write_text("import sys; print('colorsys' in sys.modules, __name__)")
        said = subprocess.check_output([sys.executable, name], cwd=tmp_path, text=True)
        assert said == f"{name == WARM_PROGRAM} __main__\n"


def test_a_fork_is_offline_as_its_own_variables_say(tmp_path, request):
    program = "from huggingface_hub import constants; print(constants.HF_HUB_OFFLINE)"
    (tmp_path / WARM_PROGRAM).write_text(program)
    command = [sys.executable, WARM_PROGRAM]
    with served(["huggingface_hub.constants"]) as client:
        use(client)
        request.addfinalizer(lambda: use(None))
        assert subprocess.check_output(command, cwd=tmp_path) == b"True\n"
        request.getfixturevalue("model_hub")
        assert subprocess.check_output(command, cwd=tmp_path) == b"False\n"


def test_the_variable_that_ray_sets_keeps_it_warm(client, tmp_path):
    assert run(tmp_path, {"PYTHONBREAKPOINT": "ray.util.rpdb.set_trace"})["warm"]


def test_no_file_of_tests_leaves_the_next_one_a_variable_that_makes_it_cold(tmp_path):
    later = "import os\ndef test_it(): assert 'OMP_LEFT' not in os.environ"
    (tmp_path / "test_later.py").write_text(later)
    done = session(tmp_path, "import os\ndef test_it(): os.environ['OMP_LEFT'] = '1'")
    assert "2 passed" in done.stdout, done.stdout


def test_each_fork_has_the_release_of_its_search_path(client, tmp_path):
    for name in ("first", "second", "first"):
        package = tmp_path / name / "peer"
        package.mkdir(parents=True, exist_ok=True)
        (package / "__init__.py").write_text(f"import os; NAME = {name!r}; LOADER = os.getpid()")
        (package / "__main__.py").write_text("from . import *; print(NAME, os.getpid() != LOADER)")
        variables = os.environ | {"PYTHONPATH": with_startup(package.parent)}
        said = subprocess.check_output([sys.executable, "-P", "-m", "peer"], env=variables)
        assert said.decode() == f"{name} True\n"
