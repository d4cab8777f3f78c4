"""Runs a drawn program under two releases, and collects what it prints."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tests.releases.drawn.comparing import failure_in
from tests.releases.drawn.corrections import ROOT
from tests.releases.drawn.observe import MARK
from tests.releases.drawn.writing import write_program

VARIABLES = {
    "OMP_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "PYTHONHASHSEED": "0",
    "PYTHONPATH": "",
    "FLWR_TELEMETRY_ENABLED": "0",
    "HF_HUB_OFFLINE": "1",
}


class Outputs(NamedTuple):
    """All that a program has printed under each release, with its warnings."""

    old: str
    new: str


def code_of(commit, folder):
    """Unpack the files of a commit into an empty folder, and return the folder."""
    packed = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "x"], cwd=folder, input=packed.stdout, check=True)
    return folder


@contextmanager
def started_runner(scratch):
    """Yield a `Runner` that works in the folder `scratch`. The end stops all its processes."""
    with subprocess.Popen(
        [sys.executable, Path(__file__).with_name("server.py")],
        env=os.environ | VARIABLES,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as server:
        try:
            yield Runner(server, scratch)
            server.stdin.close()
            server.wait()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


class Runner:
    """Runs one program at a time, always in the same folder, since a state may store its paths."""

    def __init__(self, server, scratch):
        self._server = server
        self._home = scratch / "home"
        self._start = scratch / "start"
        self._output = scratch / "output.txt"

    def outputs(self, choices, old, new):
        """Run a program under the releases in two folders, each time from the same files.

        If it is resumed, the old release has written these files by a first run. A program that
        fails under the old release is not tried under the new one.
        """
        shutil.rmtree(self._home, ignore_errors=True)
        write_program(choices, self._home / "program")
        if choices.is_resumed:
            first_output = self._run(old)
            if failure_in(first_output):
                return Outputs(first_output, "")
        _replace(self._start, self._home)
        old_output = self._run(old)
        if failure_in(old_output):
            return Outputs(old_output, "")
        _replace(self._home, self._start)
        return Outputs(old_output, self._run(new))

    def _run(self, release):
        request = [str(release), str(self._home / "program"), str(self._output)]
        print(json.dumps(request), file=self._server.stdin, flush=True)
        answer = self._server.stdout.readline()
        if not answer:
            raise RuntimeError(f"{release} cannot be imported; the traceback above says why")
        exit_code = int(answer)
        output = self._output.read_text(encoding="utf-8")
        if exit_code:
            ending = {"name": "program", "kind": "exception", "seen": f"exit code {exit_code}"}
            output += f"\n{MARK}{json.dumps(ending)}\n"
        return output


def _replace(folder, source):
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(source, folder)
