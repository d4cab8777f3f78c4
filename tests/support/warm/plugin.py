"""The pytest plugin with `--warm-starts` and the mark `cold`."""

import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from tests.support.startup import with_startup
from tests.support.warm.client import LONGEST, SERVER, Client, pair, read_at_start, use

LIBRARIES = [
    "asyncio", "matplotlib.figure", "numpy.random", "pandas", "psutil", "pyarrow.csv",
    "pydantic.main", "rich.console", "rich.table", "scipy.stats", "sklearn.datasets",
    "sklearn.ensemble", "sklearn.linear_model", "torch", "torch._dynamo", "typer", "zmq.asyncio",
    "peft", "transformers.models.auto.tokenization_auto", "networkx", "pydantic_settings",
    "matplotlib.backends.backend_agg", "opacus", "scipy.cluster.hierarchy", "python_socks",
    "transformers.models.bert.modeling_bert", "tests.support.arrays_are_no_frames",
    "flwr.server.workflow", "flwr.serverapp.strategy",
]  # fmt: skip

_CLIENT = pytest.StashKey[Client]()
_children = psutil.Process.children


def pytest_addoption(parser):
    parser.addoption(
        "--warm-starts", action="store_true", help="spare commands the import of the libraries"
    )


def pytest_configure(config):
    config.addinivalue_line("markers", "cold(reason): its commands start as they do for a user")


@contextmanager
def served(libraries):
    """Yield the client of a new server that has imported the libraries."""
    ours, theirs = pair()
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-m", "tests.support.warm.server", *libraries],
            cwd=Path(__file__).parents[3],
            env=os.environ | {"PYTHONPATH": with_startup("")},
            stdin=theirs.fileno(),
            process_group=0,
        )
    with server, ours:
        assert ours.recv(LONGEST) == b"ready"
        yield Client(ours)


@pytest.fixture(autouse=True, scope="module")
def _variables_as_before():
    """A variable that a library leaves behind would make every later command start cold."""
    before = read_at_start(os.environ)
    yield
    for name in read_at_start(os.environ).keys() - before.keys():
        del os.environ[name]
    os.environ.update(before)


@pytest.fixture
def model_hub(monkeypatch):
    """Let a test's commands download models."""
    monkeypatch.delenv("HF_HUB_OFFLINE")


def _children_but_servers(process, recursive=False):
    """Tests look for processes that were left behind. They see every fork, but no server."""
    return [child for child in _children(process, recursive) if not _is_server(child)]


def _is_server(process):
    with suppress(psutil.NoSuchProcess):
        return process.name() == SERVER
    return False


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """This comes before all fixtures, since those of a module start commands, too."""
    config = item.config
    if not config.getoption("warm_starts") or sys.platform != "linux":
        return
    if _CLIENT not in config.stash:
        stack = ExitStack()
        config.add_cleanup(stack.close)
        config.stash[_CLIENT] = stack.enter_context(served(LIBRARIES))
        psutil.Process.children = _children_but_servers
    use(None if item.get_closest_marker("cold") else config.stash[_CLIENT])
