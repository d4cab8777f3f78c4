"""Runs Windows programs under the Wine that .ci/wine has set up."""

import os
import shutil
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

ROOT = Path(__file__).parents[2]
FOLDER = (ROOT / ".venv" / "wine").resolve()
DRIVE = FOLDER / "prefix" / "drive_c"
ENVIRONMENT = DRIVE / "My Env"
"""With a blank, as under C:\\Users\\First Last."""
_OF_LINUX = ("PYTHON", "PYTEST", "PIP_FIND_LINKS", "VIRTUAL_ENV", "XDG_", "TMPDIR")


def spelled(path):
    """Return how Windows writes a path."""
    drive, root = ("C:", DRIVE) if path.is_relative_to(DRIVE) else ("Z:", "/")
    return "\\".join([drive, *path.relative_to(root).parts])


def _command(program, arguments):
    if isinstance(program, str):
        program = ENVIRONMENT / "Scripts" / f"{program}.exe"
    words = [spelled(word) if isinstance(word, Path) else word for word in (program, *arguments)]
    return [FOLDER / "wine", *words]


def _variables():
    return {name: value for name, value in os.environ.items() if not name.startswith(_OF_LINUX)}


@contextmanager
def started(program, *arguments, cwd):
    """Yield a process of the environment, whose output goes to the file `process.log`."""
    with (cwd / f"{program}-{os.urandom(3).hex()}.log").open("wb") as log:
        # Under Wine, Python starts only if its output is a pipe.
        copier = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=log)
    streams = {"stdin": subprocess.DEVNULL, "stdout": copier.stdin, "stderr": copier.stdin}
    mark = {"TEST_PROCESS": log.name}
    command = _command(program, arguments)
    process = subprocess.Popen(command, cwd=cwd, env=_variables() | mark, **streams)
    copier.stdin.close()
    process.log = Path(log.name)
    try:
        yield process
    finally:
        signal_all(process, 9)
        process.wait()
        copier.kill()
        copier.wait()


def signal_all(process, number):
    """Signal a `started` process and its descendants, which Wine does not make its children.

    Wine turns SIGINT into Ctrl+C.
    """
    for other in psutil.process_iter():
        with suppress(psutil.Error):
            is_of_it = other.environ().get("TEST_PROCESS") == str(process.log)
            if (
                is_of_it
                and "system32" not in other.cmdline()[0]
                and "wineserver" not in other.name()
            ):
                other.send_signal(number)


def output_of(process):
    return process.log.read_text(encoding="cp1252")


def run(program, *arguments, cwd, code=0):
    """Return what a program prints into a pipe, which on Windows is not UTF-8."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    command = _command(program, arguments)
    done = subprocess.run(command, cwd=cwd, env=_variables(), check=False, **streams)
    output = done.stdout.decode("cp1252").replace("\r\n", "\n")
    print(output)
    assert done.returncode == code
    assert "Traceback" not in output
    return output


@contextmanager
def server():
    """Keep Wine's server for a block. If a program started it, it would hold that one's output."""
    nowhere = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    subprocess.run([FOLDER / "wine", "--begin"], check=True, **nowhere)
    try:
        yield
    finally:
        subprocess.run([FOLDER / "wine", "--end"], check=False, **nowhere)


def copy_checkout(target):
    """Copy what git knows, so that nothing that was built on Linux gets installed."""
    names = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, encoding="utf-8")
    shutil.rmtree(target, ignore_errors=True)
    for name in filter(None, names.split("\0")):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
