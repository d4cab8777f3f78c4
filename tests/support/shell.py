"""Runs command lines in a folder as a user would, some of them in the background."""

import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from tests.support.warm.client import words_of


class Shell(ExitStack):
    """Kills what is still `running` at its end."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.running = {}
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self._variables = os.environ | {"PATH": path}

    def _open(self, line, output):
        words = ["bash", "-c", line]
        if line.startswith(("peer", "bootstrap")):
            words = words_of(line, self.folder, self._variables)
        process = subprocess.Popen(
            words,
            cwd=self.folder,
            env=self._variables,
            text=True,
            stdout=output,
            stderr=subprocess.STDOUT,
        )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def run(self, line, codes=(0,)):
        """Return what a command prints, on one line. It must exit with one of the `codes`."""
        process = self._open(line, subprocess.PIPE)
        printed, _ = process.communicate()
        assert process.returncode in codes, f"{line}\n{printed}"
        return " ".join(printed.split())

    def start(self, name, line):
        """Start a command, after stopping the one that has had this name."""
        if name in self.running:
            self.running[name].terminate()
            self.running[name].wait(60)
        with (self.folder / f"{name}.log").open("w", encoding="utf-8") as log:
            self.running[name] = self._open(line, log)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(encoding="utf-8")

    def until(self, condition, seconds=200):
        """Wait for a condition. Nothing may exit meanwhile."""
        deadline = time.monotonic() + seconds
        while not condition():
            are_running = all(process.poll() is None for process in self.running.values())
            assert are_running and time.monotonic() < deadline, "\n".join(
                f"{name}:\n{self.log(name)[-3000:]}" for name in self.running
            )
            time.sleep(0.5)

    def wait_for(self, name, pattern):
        self.until(lambda: re.search(pattern, self.log(name), flags=re.S))
