"""Runs the examples by the very commands of examples/README.md."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from simulations.running.launcher import free_port

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"
COMMANDS = dict(
    re.findall(
        r"^\| \[(.*?)\]\(.*?\) \| `(.*?)` \|",
        (EXAMPLES / "README.md").read_text(encoding="utf-8"),
        flags=re.M,
    )
)
"""The command of each example, by its name in the table, such as "a fleet"."""


def groups_in(printed):
    """Return the groups of sites that an example names, each sorted."""
    groups = re.findall(r"^Group \d: (.*)\.$", printed, flags=re.M)
    return sorted(sorted(group.split(", ")) for group in groups)


def copy_examples(folder):
    """Copy the files of examples/ into `folder`."""
    without = shutil.ignore_patterns("__pycache__", "runs")
    shutil.copytree(EXAMPLES, folder, ignore=without, dirs_exist_ok=True)


def run_example(name, folder, product=ROOT):
    """Run an example in `folder`, as in a checkout, and return all that it prints.

    `product` is the folder from which panmesh's packages are imported.
    """
    return run_beside_examples(COMMANDS[name], folder, product)


def run_beside_examples(command, folder, product=ROOT):
    """Do what `run_example` does, with any command of the shell."""
    copy_examples(folder / "examples")
    variables = os.environ | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(product),
        "PORT": str(free_port()),
    }
    with subprocess.Popen(
        ["bash", "-ec", command],
        cwd=folder,
        env=variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            printed, _ = process.communicate()
        finally:
            with suppress(ProcessLookupError):  # a failed fleet would leave its devices behind
                os.killpg(process.pid, signal.SIGKILL)
    assert process.returncode == 0, printed
    return printed
