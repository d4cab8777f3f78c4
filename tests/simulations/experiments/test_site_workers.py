"""The workers of `simulate sites` end, however much is on its way to them."""

import subprocess
import sys

import pytest

PROGRAM = """
from functools import partial
import os, signal, time
from simulations.experiments.sites import workers

signal.signal(signal.SIGINT, signal.default_int_handler)
workers.cores = lambda: 2
jobs = {{"slow": partial(time.sleep, 600), "last": partial(exec, {last!r}, {{"top": os.getpid()}})}}
jobs |= {{name: partial(len, bytes(2**22)) for name in "abc"}}
with workers.Workers([]) as pool:
    dict(pool.run(jobs))
"""


@pytest.mark.system
@pytest.mark.parametrize(
    ("ending", "told"),
    [("os.kill(top, 2)", "KeyboardInterrupt"), ("os._exit(1)", "a worker process died")],
)
def test_large_jobs_that_wait_hold_up_no_end(ending, told):
    last = f"import os, time; time.sleep(1); {ending}; time.sleep(600)"
    command = [sys.executable, "-c", PROGRAM.format(last=last)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert told in done.stderr.splitlines()[-1]
