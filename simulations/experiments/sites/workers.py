"""Worker processes that run independent jobs, and end with the command."""

from __future__ import annotations

import logging
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor, as_completed
from typing import Any, Self

from peer.base.user_code import import_module
from peer.errors import FederationError
from simulations.engine.children import ONE_THREAD, search_path
from simulations.engine.machine import cores

MOST_WORKERS = 8
"""Each holds torch and a copy of the data."""


class Workers:
    """A process for each core, or this process on a single core. Use it in a `with`.

    Every worker imports `modules`, which register the user's methods.
    """

    def __init__(self, modules: Sequence[str]) -> None:
        count = min(cores(), MOST_WORKERS)
        self._pool = None
        if count > 1:
            # Libraries read these when a worker imports them.
            os.environ.update(ONE_THREAD)
            sys.path[:] = search_path()  # workers get a copy
            context = multiprocessing.get_context("spawn")
            self._pool = ProcessPoolExecutor(count, context, _start, (modules,))
        self._others = set(multiprocessing.active_children())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._pool is None:
            return
        if kind is not None:  # a job may take minutes
            for worker in set(multiprocessing.active_children()) - self._others:
                worker.kill()
        self._pool.shutdown()

    def run(self, jobs: Mapping[str, Callable[[], Any]]) -> Iterator[tuple[str, Any]]:
        """Yield each job's name and result as it finishes.

        Raises what a job raises, and FederationError when a worker dies.
        """
        if self._pool is None:
            yield from ((name, job()) for name, job in jobs.items())
            return
        # Workers inherit the mask, so Ctrl-C reaches the command alone.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            names = {self._pool.submit(job): name for name, job in jobs.items()}
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        try:
            for future in as_completed(names):
                yield names[future], future.result()
        except BrokenExecutor:
            raise FederationError("a worker process died, most likely for lack of memory") from None


def _start(modules: Sequence[str]) -> None:
    logging.disable(logging.WARNING)  # the command has warned of plan and data already
    threading.Thread(target=_follow_parent, daemon=True).start()
    for module in modules:
        import_module(module, "--import")


def _follow_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)
