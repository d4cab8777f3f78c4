"""tutorial.md does what it says: its files are written, all its commands are run in order."""

from __future__ import annotations

import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from simulations.running.launcher import free_port
from tests.examples.running import copy_examples
from tests.support.warm.client import words_of

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "guides/tutorial.md").read_text(encoding="utf-8")
(PLAN,) = re.findall(r"^```toml\n(.*?)^```$", PAGE, flags=re.M | re.S)
COMMANDS = [
    line.removeprefix("$ ")
    for block in re.findall(r"^```console\n(.*?)^```$", PAGE, flags=re.M | re.S)
    for line in block.splitlines()
]
RUN_ELSEWHERE = ("make demo", "python compare.py")
"""What the short form leaves to other tests."""


def prepare(folder: Path) -> None:
    """Write what a checkout has, and the page's plan among the examples that the reader copies."""
    copy_examples(folder / "examples")
    (folder / "examples" / "plan.toml").write_text(PLAN, encoding="utf-8")
    (folder / "runs").mkdir()
    for name in ("Makefile", "pyproject.toml", "constraints.txt", "lock.txt"):
        shutil.copy2(ROOT / name, folder)
    # This environment has all that make would install: only its mark may be missing.
    (folder / ".venv").mkdir()
    (folder / ".venv" / "bin").symlink_to(Path(sys.executable).parent)
    for name in ("pyvenv.cfg", "lib"):  # by these, `python` finds the packages
        (folder / ".venv" / name).symlink_to(Path(sys.prefix, name))
    (folder / ".venv" / ".runtime").touch()


def shortened(command: str) -> str:
    """Return a command whose runs have two rounds."""
    if command.startswith("bootstrap init"):
        return command.replace("--rounds 15", "--rounds 2")
    if command.startswith("simulate run"):
        return f"{command} --rounds 2"
    return f"{command} --set rounds=2" if command.startswith("simulate compare") else command


def without_shell(command: str, folder: Path) -> list[str]:
    """Return the words that bash makes of one of panmesh's commands, which can then start warm."""
    if not command.startswith(("peer", "bootstrap", "simulate")):
        return ["bash", "-c", command]
    program, *words = words_of(command, folder)
    return [str(Path(sys.executable).with_name(program)), *words]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "whole",
    [
        pytest.param(True, id="as written", marks=pytest.mark.release),
        pytest.param(False, id="two rounds, no demo", marks=pytest.mark.ci),
    ],
)
def test_every_command_of_the_tutorial_runs(tmp_path: Path, whole: bool) -> None:
    commands = COMMANDS if whole else [shortened(c) for c in COMMANDS if c not in RUN_ELSEWHERE]
    prepare(tmp_path)
    port = free_port()
    path = f"{tmp_path / '.venv' / 'bin'}{os.pathsep}{os.environ['PATH']}"
    terminals: list[tuple[str, subprocess.Popen[str]]] = []
    ran, folder = 0, tmp_path
    try:
        for line in commands:
            command = line.replace(":7700", f":{port}")
            process = subprocess.Popen(
                ["bash", "-c", command] if whole else without_shell(command, folder),
                cwd=folder,
                env=os.environ | {"PATH": path},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            terminals.append((line, process))
            if "# terminal" in line and "# terminal 5" not in line:
                continue
            for told, own in reversed(terminals):
                output, _ = own.communicate(timeout=300)
                assert own.returncode == 0, f"{told}\n{output}"
                ran += 1
            terminals.clear()
            if line.startswith("cd "):
                folder /= line.removeprefix("cd ")
    finally:
        for _, process in terminals:
            process.kill()
    assert ran == len(commands)
    assert (tmp_path / "runs" / "demo" / "report.html").is_file() == whole
    assert (folder / "runs" / "compare" / "comparison.csv").is_file()
    assert "north" in (folder / "north.html").read_text(encoding="utf-8")
    assert len((folder / "digits.csv").read_text().splitlines()) == 225
    # The README's picture is of such a run.
    draw = runpy.run_path(str(ROOT / "docs" / "images" / "partners.py"))["main"]
    draw(folder / "runs" / "tutorial", tmp_path / "partners.png")
    assert (tmp_path / "partners.png").is_file()
