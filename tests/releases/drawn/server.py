"""Runs programs under any releases, and pays for each import only once.

This process imports the libraries. A fork of it for each release imports that panmesh, and forks
again for each program. Standard input has a line of JSON for each program, with the folders of the
release and of the program, and the file for its output. The answer is a line with its exit code.

It is started by its path, and imports no panmesh itself: `tests` must be the release's, too.
"""

import gc
import importlib
import json
import multiprocessing
import os
import random
import runpy
import signal
import sys
import traceback
from contextlib import suppress
from pathlib import Path

LIBRARIES = (
    "flwr.clientapp",
    "flwr.serverapp",
    "lightning",
    "matplotlib.backends.backend_svg",
    "matplotlib.figure",
    "networkx",
    "pandas",
    "pytest",
    "scipy.stats",
    "sklearn.ensemble",
    "sklearn.linear_model",
    "torch._dynamo",
)
PACKAGES = ("peer", "bootstrap", "simulations")
MOST_SECONDS = 500
"""A program that hangs is ended after this time, which is ample on a busy machine."""
FORKS = multiprocessing.get_context("fork")


def main():
    gc.disable()
    sys.path.remove(str(Path(__file__).parent))
    for library in LIBRARIES:
        importlib.import_module(library)
    try:
        _answer_requests()
    except BaseException:  # a caller that was killed has broken the pipe
        traceback.print_exc()
    for process in FORKS.active_children():
        process.kill()
        process.join()
    os._exit(0)  # freeing the libraries would take a second


def _answer_requests():
    connections = {}
    for line in sys.stdin:
        release, folder, output = json.loads(line)
        if release not in connections:
            connections[release], theirs = FORKS.Pipe()
            FORKS.Process(target=serve, args=(release, theirs)).start()
            theirs.close()
        connections[release].send((folder, output))
        print(connections[release].recv(), flush=True)


def serve(release, connection):
    """Run each program that the connection names in a fork, under the release in a folder."""
    sys.path.insert(0, release)
    _import_release(release)
    while True:
        gc.freeze()
        folder, output = connection.recv()
        imported = Path(f"{output}.modules")
        imported.write_text("", encoding="utf-8")
        program = FORKS.Process(target=run_program, args=(folder, output, imported))
        program.start()
        program.join()
        # The modules of releases differ, so it is the programs that show which are worth having.
        for module in imported.read_text(encoding="utf-8").split():
            with suppress(ImportError):
                importlib.import_module(module)
        connection.send(program.exitcode)


def _import_release(release):
    # With one core, no release starts workers, which would import everything again.
    os.sched_getaffinity = lambda _: {0}
    os.cpu_count = lambda: 1
    panmesh = importlib.import_module("panmesh")
    assert Path(panmesh.__file__).parent == Path(release)
    for name in panmesh.__all__:
        getattr(panmesh, name)
    # The release's own simulator gives its peers virtual time, and the same order in every run.
    panmesh.run = importlib.import_module("tests.support.hosted").run


def run_program(folder, output, imported):
    """Do what `python program.py` does in a folder, and then list the modules that it needed."""
    signal.alarm(MOST_SECONDS)
    gc.enable()
    os.chdir(folder)
    sys.path.insert(0, folder)
    os.environ["XDG_STATE_HOME"] = str(Path(folder).with_name("state-home"))
    with Path(output).open("wb") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    random.seed(0)
    sys.modules["numpy"].random.seed(0)
    try:
        runpy.run_path("program.py", run_name="__main__")
    except Exception as error:
        importlib.import_module("observe").failure("program", error)
    modules = [name for name in sys.modules if name.partition(".")[0] in PACKAGES]
    imported.write_text("\n".join(modules), encoding="utf-8")


if __name__ == "__main__":
    main()
