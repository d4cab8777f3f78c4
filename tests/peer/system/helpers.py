import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from peer.system import children

VARIABLES = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}


@contextmanager
def child(program, *arguments, **options):
    """Yield a process in a group of its own, once it is ready. It is killed at the end."""
    command = [sys.executable, "-u", "-c", program, *map(str, arguments)]
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with children.start(command, env=VARIABLES, own_group=True, **streams, **options) as process:
        try:
            assert process.stdout.readline().strip() == b"ready"
            yield process
        finally:
            if process.poll() is None:
                children.kill(process.pid)
