"""What all tests start from."""

from __future__ import annotations

import asyncio
import gc
import inspect
import logging
import os
import random
import signal
import sys
from collections.abc import Generator, Iterator
from contextlib import nullcontext

import numpy as np
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

import tests.support.arrays_are_no_frames  # noqa: F401
from peer.base.dry.process import dry_runs_ended
from peer.base.logs import warn_once
from tests.support.clocks import installed
from tests.support.startup import with_startup

# How long an example takes depends on what else the machine does. Every run tries the same
# examples; --hypothesis-profile explore looks for new ones.
settings.register_profile(
    "explore", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=False
)
settings.register_profile("panmesh", settings.get_profile("explore"), derandomize=True)
settings.load_profile("panmesh")

# Only the tests of the examples download a model, and say so.
os.environ |= {"HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}
os.environ["FLWR_TELEMETRY_ENABLED"] = "0"

# No test's traffic goes to this machine's proxy. The tests of proxies start their own.
for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
    del os.environ[variable]

os.environ["PYTHONPATH"] = with_startup(os.environ.get("PYTHONPATH", ""))

CLOCK = installed()

if sys.platform == "win32":  # as `event_loop.run` has it
    asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy())

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell has its background jobs ignore Ctrl-C, and whatever they start: tests send it.
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "simulated: asynchronous tests run in virtual time")
    config.addinivalue_line("markers", "real(reason): an exception in a module that is simulated")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Spare the collector all that is imported: a walk through it outlasts short timeouts, and its
    walks during the imports would take a quarter of their time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(*gc.get_threshold()[:2], 100)  # as the commands have it
        gc.enable()


@pytest.fixture(autouse=True, scope="module")
def _no_garbage_of_earlier_files():
    """The collector runs seldom here, and dead federations slow down forks and lists of tasks."""
    with dry_runs_ended():  # later files look for processes that were left behind
        yield
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def _ports_of_its_own() -> None:
    """Keep this worker off the ports of the others: a port is chosen long before it is bound."""
    if name := os.environ.get("PYTEST_XDIST_WORKER"):
        from simulations.running.launcher import _given_out

        worker, workers = int(name.removeprefix("gw")), int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
        _given_out.update(port for port in range(0, 2**16, 2) if port // 2 % workers != worker)


@pytest.fixture(autouse=True, scope="session")
def _no_waiting_for_the_disk() -> Iterator[None]:
    """No test cuts the power, so only the processes that tests start need to flush for real."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", os.fstat)  # which still refuses a closed file
        yield


@pytest.fixture(autouse=True, scope="session")
def _no_state_in_the_home(tmp_path_factory) -> Iterator[None]:
    """Devices keep a spare copy of their floors and budgets there."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state-home")))
        yield


@pytest.fixture(autouse=True, scope="session")
def _no_pool_in_this_process():
    """multiprocessing would leave its resource tracker to later tests, which count processes."""
    from simulations.running import runner, workers

    def sweeping_here(*arguments, isolated, **options):
        return workers.Workers(*arguments, in_process=isolated, **options)

    workers.MOST_WORKERS = 1
    runner.Workers = sweeping_here


@pytest.fixture(autouse=True, scope="session")
def _examples_of_the_test_alone() -> Iterator[None]:
    """Hypothesis also draws from the constants of the modules that are loaded, and so by the tests
    that a worker happened to run before. It has no setting for that."""
    with pytest.MonkeyPatch.context() as patch:
        if settings.default.derandomize:
            patch.setattr(providers, "_get_local_constants", providers.Constants)
        yield


@pytest.fixture(autouse=True)
def _no_warning_was_given():
    warn_once.cache_clear()


@pytest.fixture(autouse=True)
def _logging_as_before() -> Iterator[None]:
    """Undo `configure_logging`: the stream of its handler is closed with the test's capture."""
    root = logging.getLogger()
    level = root.level
    yield
    root.handlers[:] = [own for own in root.handlers if type(own) is not logging.StreamHandler]
    root.setLevel(level)


@pytest.fixture(autouse=True)
def _seeded() -> None:
    """Let no draw depend on the tests that ran before."""
    random.seed(0)
    np.random.seed(0)
    if torch := sys.modules.get("torch"):
        torch.default_generator.manual_seed(0)


@pytest.fixture(autouse=True)
def _clock(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run an asynchronous test and its fixtures in the simulator if it is marked so. Otherwise
    stop its clock while other processes have the cores."""
    marker = request.node.get_closest_marker
    if not inspect.iscoroutinefunction(request.function):
        yield
    elif marker("simulated") and not marker("real"):
        from tests.support.simulator.seams import simulation

        # Simulated federations draw the same keys, and would share the records of their rows.
        home = request.getfixturevalue("tmp_path_factory").mktemp("state-home")
        request.getfixturevalue("monkeypatch").setenv("XDG_STATE_HOME", str(home))
        with simulation():
            yield
    else:
        with CLOCK.running():
            yield


@pytest.fixture
def gpu() -> Iterator[None]:
    """Let "cuda" be this machine's GPU, or else a stand-in."""
    import torch

    from tests.support.gpu import stand_in_gpu

    with nullcontext() if torch.cuda.is_available() else stand_in_gpu():
        yield


@pytest.fixture
def small_forests(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests that judge no model's quality, and would spend half of their time on forests."""
    from tests.support.simulator.light import shrink_forests

    shrink_forests(monkeypatch, 8)


@pytest.fixture(scope="module")
def engine_in_this_process() -> Iterator[None]:
    """Let the laboratory start no workers unless told to: each takes seconds to import torch."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("simulations.engine.pool.cores", lambda: 0)
        yield
