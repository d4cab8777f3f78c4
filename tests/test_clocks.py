"""The clock of asynchronous tests leaves out a busy machine, and nothing else."""

from __future__ import annotations

import asyncio
import inspect
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from peer.network.swarm.reputation import Reputation
from tests.support.clocks import real


def test_the_product_has_the_clock_of_the_tests() -> None:
    assert inspect.signature(Reputation).parameters["clock"].default is time.monotonic is not real


async def test_a_loop_that_is_blocked_takes_time() -> None:
    loop = asyncio.get_running_loop()
    began = loop.time()
    time.sleep(0.2)  # noqa: ASYNC251 - a fault that must not be hidden
    assert loop.time() - began > 0.1


@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="only Linux tells the waits")
async def test_waiting_for_a_core_takes_no_time() -> None:
    loop, cores = asyncio.get_running_loop(), os.sched_getaffinity(0)
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, {min(cores)})
        for _ in range(3):
            burn = [sys.executable, "-c", "while True: pass"]
            stack.callback(stack.enter_context(subprocess.Popen(burn)).kill)  # noqa: ASYNC220
        began, really, computed = loop.time(), real(), time.thread_time()
        while time.thread_time() < computed + 0.2:
            pass
        assert 0.1 < loop.time() - began < (real() - really) / 2
