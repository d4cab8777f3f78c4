"""consortium.md does what it says: its commands are run in order, on loopback."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from simulations.running.launcher import free_port
from tests.examples.running import EXAMPLES
from tests.support.warm.client import words_of

PAGE = (Path(__file__).parents[2] / "docs" / "guides/consortium.md").read_text(encoding="utf-8")
COMMANDS = re.findall(r"^\$ (.*)", PAGE, flags=re.M)
WAITS = {
    "bootstrap invite north": ("clinics", "meets at"),
    "peer doctor --bootstrap west": ("north", r"north  round \d"),
    "bootstrap status": ("west", "verdict of west"),
    "peer inspect --state": ("west", "also uses the column troponin.*verdict of west"),
}
"""What the reader waits for before a command, and in whose log."""


def shorten_training(plan: Path, rounds: int) -> None:
    """Edit the rounds until a first model. `init --rounds` would end the federation after them."""
    text = plan.read_text(encoding="utf-8")
    assert 'rounds = "open"' in text
    shorter = text.replace('rounds = "open"', f'rounds = {rounds}\nuntil = "open"')
    plan.write_text(shorter, encoding="utf-8")


@pytest.mark.ci("four rounds")
@pytest.mark.parametrize("rounds", [4, None], ids=["four rounds", "as written"])
@pytest.mark.timeout(1200)
def test_every_command_of_the_guide_runs(tmp_path: Path, rounds: int | None) -> None:
    shutil.copy(EXAMPLES / "tables" / "hospitals.py", tmp_path)
    variables = os.environ | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    }
    how = {"cwd": tmp_path, "env": variables, "text": True, "stderr": subprocess.STDOUT}
    running: dict[str, subprocess.Popen[str]] = {}
    said: dict[str, str] = {}

    def wait_for(name: str, pattern: str) -> None:
        deadline, log = time.monotonic() + 300, tmp_path / f"{name}.log"
        while not re.search(pattern, text := log.read_text(encoding="utf-8"), flags=re.S):
            assert running[name].poll() is None and time.monotonic() < deadline, text
            time.sleep(0.2)

    with ExitStack() as stack:
        for line in COMMANDS:
            command = line.replace(
                "--advertise node.example.org", f"--listen 127.0.0.1:{free_port()}"
            )
            for start, awaited in WAITS.items():
                if line.startswith(start):
                    wait_for(*awaited)
            words = ["bash", "-c", command]
            if line.startswith(("peer", "bootstrap")):
                words = words_of(command, tmp_path, variables)
            if line.startswith("DATA="):
                assigned = subprocess.check_output(["bash", "-c", f'{line}; echo "$DATA"'], **how)
                variables["DATA"] = assigned.strip()
            elif line.endswith("# keeps running"):
                name = re.findall(r"--state (\w+)", line)[0]
                log = stack.enter_context((tmp_path / f"{name}.log").open("w", encoding="utf-8"))
                process = subprocess.Popen(words, stdout=log, **how)
                running[name] = stack.enter_context(process)
                stack.callback(process.kill)
            else:
                if "tar -czf" in line:
                    stopped = running[re.findall(r"(\w+)\.tar", line)[0]]
                    stopped.terminate()
                    stopped.wait(60)
                done = subprocess.run(words, stdout=subprocess.PIPE, check=False, **how)
                is_unmended = "doctor --bootstrap west" in line and line not in said
                assert done.returncode == int(is_unmended), f"{line}\n{done.stdout}"
                said[line + " again" * (line in said)] = " ".join(done.stdout.split())
            if rounds and line.startswith("bootstrap init"):
                shorten_training(tmp_path / "clinics" / "plan.toml", rounds)
        wait_for("west", "resuming after round")
        wait_for("clinics", "west joined")

    unmended, mended = (text for line, text in said.items() if "doctor --bootstrap west" in line)
    for shown in re.findall(r"hint: (.*)", PAGE):
        assert shown.strip(". ") in unmended and shown.strip(". ") not in mended
    assert "4 devices" in said["peer status --state west"]
    assert "troponin" in said["peer inspect --state west"]
    assert "north" in said["peer audit --state west"]
    assert (tmp_path / "predictions.csv").read_text().startswith("id,row,prediction")
