"""The workers of `simulate sites` run a program's own code, and end however much is on its way."""

import os
import subprocess
import sys

import numpy as np
import pytest
import torch

from peer.base.pickling import pickled, unpickled

PROGRAM = """
from functools import partial
import os, signal, time
from simulations.running import workers

signal.signal(signal.SIGINT, signal.default_int_handler)
workers.cores = lambda: 2
jobs = {{"slow": partial(time.sleep, 600), "last": partial(exec, {last!r}, {{"top": os.getpid()}})}}
jobs |= {{name: partial(len, bytes(2**22)) for name in "abc"}}
with workers.Workers([]) as pool:
    dict(pool.run(jobs))
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("ending", "told"),
    [("os.kill(top, 2)", "KeyboardInterrupt"), ("os._exit(1)", "a worker process died")],
)
def test_large_jobs_that_wait_hold_up_no_end(ending, told):
    last = f"import os, time; time.sleep(1); {ending}; time.sleep(600)"
    command = [sys.executable, "-c", PROGRAM.format(last=last)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert told in done.stderr.splitlines()[-1]


WITHOUT_GUARD = """
import os, sys, threading, types
from simulations.running import workers
import beside

workers.cores = lambda: 2
beside.WIDTH = 64
top = os.getpid()

class Mine(Exception):
    pass

def late():
    import imported_late
    return imported_late.WIDTH

def fail():
    raise Mine

sys.modules["no_file"] = no_file = types.ModuleType("no_file")
lock = threading.Lock()
with workers.Workers([]) as pool:
    jobs = {"pid": lambda: os.getpid(), "own": Mine, "set": beside.width, "late": late}
    found = dict(pool.run(jobs))
    print(found["pid"] != top, type(found["own"]) is Mine, found["set"], found["late"])
    try:
        dict(pool.run({"fail": fail}))
    except Mine:
        print("raised")
    held = globals()[sys.argv[1]]
    print(dict(pool.run({"a": lambda: held and os.getpid() == top, "b": int})))
"""


@pytest.mark.ci("lock")
@pytest.mark.parametrize(
    ("held", "temporary"), [("lock", "t"), ("no_file", "t" * 110)], ids=["lock", "long TMPDIR"]
)
def test_a_script_without_a_guard_sends_its_code_or_runs_it_itself(tmp_path, held, temporary):
    (tmp_path / "script.py").write_text(WITHOUT_GUARD)
    (tmp_path / "beside.py").write_text("WIDTH = 1\ndef width(): return WIDTH")
    (tmp_path / "imported_late.py").write_text("WIDTH = 2")
    elsewhere = tmp_path / temporary
    elsewhere.mkdir()
    command = [sys.executable, tmp_path / "script.py", held]
    variables = os.environ | {"TMPDIR": str(elsewhere)}
    done = subprocess.run(
        command, capture_output=True, text=True, cwd=elsewhere, env=variables, check=False
    )
    assert done.stdout == "True True 64 2\nraised\n{'a': True, 'b': 0}\n", done.stderr
    assert "one core does the work" in done.stderr


def test_the_rows_of_a_tensor_are_sent_once():
    x = torch.randn(100, 500)
    content = pickled(list(x))
    assert len(content) < 2 * x.nbytes
    assert torch.equal(torch.stack(unpickled(content)), x)


@pytest.mark.parametrize("data", [np.broadcast_to(0.0, 10**12), torch.zeros(1000)])
def test_data_without_room_are_not_sent(data):
    with pytest.raises(MemoryError, match="no room"):
        pickled(data, most_bytes=1000)


SETS_VALUES = """
import os, sys, warnings
sys.path[:0] = [os.path.abspath("src"), os.path.abspath("site-packages")]
from peer.runtime.python.calls import python_call
from simulations.running import workers
import installed, late, project.settings

workers.cores = lambda: 2
installed.RATE = late.RATE = project.settings.RATE = 2

def of_project():
    return project.settings.RATE, os.getpid()

def of_installed():
    return installed.RATE, os.getpid()

def of_late():
    import late
    return late.RATE, os.getpid()

warnings.simplefilter("ignore")
for job in of_project, of_installed, of_late:
    with python_call(()) as notes, workers.Workers([], fits_tables=False) as pool:
        [(_, (rate, process))] = pool.run({"job": job})
    print(rate, process == os.getpid(), *(".RATE" in note for note in notes))
"""


def test_a_job_sees_what_the_program_has_set_or_runs_without_workers(tmp_path):
    for name in "src/project/settings.py", "src/late.py", "site-packages/installed.py":
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("RATE = 1")
    command = [sys.executable, "-c", SETS_VALUES]
    done = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, check=True)
    assert done.stdout.splitlines() == ["2 False", "2 True True", "2 True True"]
