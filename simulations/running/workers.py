"""Worker processes that run independent jobs, and end with the command."""

from __future__ import annotations

import importlib
import logging
import multiprocessing
import os
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, BrokenExecutor, Future, ProcessPoolExecutor, wait
from contextlib import contextmanager
from functools import cache, partial
from itertools import chain
from multiprocessing import forkserver
from types import ModuleType
from typing import Any, NamedTuple, Self

import psutil

from peer.base.home import temporary_home
from peer.base.logs import collected_warnings, warn_once
from peer.base.pickling import pickled, unpickled
from peer.base.user_code import first_line, import_module
from peer.errors import FederationError
from peer.runtime.python.calls import is_python_call
from peer.system.abilities import can_fork
from peer.system.children import KILL
from peer.system.limits import cores
from peer.system.signals import deaf_to_ctrl_c
from simulations.engine.children import ONE_THREAD, search_path
from simulations.running import program_state

MOST_WORKERS = 8
"""Each holds torch and a copy of the data."""
_COPIES_IN_A_WORKER = 3
"""A job arrives as a message, which holds a pickle, which holds the data."""
_KEEP_FREED_MEMORY = {"MALLOC_MMAP_THRESHOLD_": str(2**25), "MALLOC_TRIM_THRESHOLD_": str(2**27)}
"""For glibc. New pages for each temporary array cost more than the arithmetic on it."""
_POLL_SECONDS = 0.5
_NO_JOB = ""
_LIBRARIES = "simulations.running.libraries"
_FOR_TABLES = ("sklearn.ensemble",)
_SERVER: Any = forkserver._forkserver
"""multiprocessing has no public way to end its fork server."""


class _CannotTravelError(Exception):
    """The jobs cannot be pickled, or a worker cannot have them as the program does."""


class _Outcome(NamedTuple):
    """The pickle of what a job has returned, or else of what it has raised, whose class may have no
    import path. The `variables` are those of the modules that the worker has imported for it."""

    content: bytes
    variables: program_state.Variables
    traceback: str = ""


class Workers:
    """A process for each core, or this one on a single core or `in_process`. Use it in a `with`.

    Every worker imports `modules`, which register the user's methods. The libraries take seconds to
    load, which begins at once, while the command reads the data. On Linux one process loads them,
    and the workers are its forks. Only work that `fits_tables` needs scikit-learn among them.
    `count` replaces the number of cores. If jobs are `isolated`, each gets a new process, even on a
    single core.
    """

    def __init__(
        self,
        modules: Sequence[str],
        *,
        in_process: bool = False,
        fits_tables: bool = True,
        count: int | None = None,
        isolated: bool = False,
    ) -> None:
        # A daemon, such as a worker of the user's own pool, may have no children.
        is_daemon = multiprocessing.current_process().daemon
        count = count or min(cores(), MOST_WORKERS)
        self.in_process = in_process or is_daemon or (count == 1 and not isolated)
        self._pool = None
        self._isolated = isolated
        self._pools_of_jobs: dict[Future[_Outcome], ProcessPoolExecutor] = {}
        self._count = count
        self._modules = modules
        self._follows_program = is_python_call()  # a command has set nothing in any module
        self._others = set(multiprocessing.active_children())
        # A fork server that this program has already is not ours to prepare, or to end.
        self._forks = can_fork() and _SERVER._forkserver_pid is None
        if self.in_process:
            return
        # The pool starts multiprocessing's resource tracker, which undoes the mask of Ctrl-C.
        self._pool = self._new_pool()
        with _starting_workers():
            if self._forks and not _start_fork_server(_FOR_TABLES if fits_tables else ()):
                self._forks = False
                self._pool.shutdown()
                self._pool = self._new_pool()
            if not (self._forks or isolated):
                self._pool.submit(int)  # a pool starts a process only for a job

    def _new_pool(self) -> ProcessPoolExecutor:
        context = multiprocessing.get_context("forkserver" if self._forks else "spawn")
        start_method = multiprocessing.get_start_method(allow_none=True)
        return ProcessPoolExecutor(self._count, context, _start, (self._modules, start_method))

    @property
    def count(self) -> int:
        """How many jobs run at the same time."""
        return 1 if self.in_process else self._count

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._pool is None:
            return
        pools = [self._pool, *self._pools_of_jobs.values()]
        if kind is not None:  # a job may take minutes
            for worker in set(multiprocessing.active_children()) - self._others:
                worker.kill()
            for pool in pools:
                _close_ends_of_workers(pool)
        for pool in pools:
            # Idle workers that are no forks need a second to end, in which the command can go on.
            pool.shutdown(wait=kind is not None or self._forks)
        if self._forks and _SERVER._forkserver_pid is not None:
            os.kill(_SERVER._forkserver_pid, KILL)  # it may still be loading
            _SERVER._stop()

    def run(self, jobs: Mapping[str, Callable[[], Any]]) -> Iterator[tuple[str, Any]]:
        """Yield each job's name and result as it finishes.

        Jobs that cannot reach a worker run in this process. Raises what a job raises, and
        FederationError when a worker dies.
        """
        left = dict(jobs)
        names = {name: name for name in jobs}
        # The jobs share their data, so one pickle of all is hardly larger than that of one.
        for name, result in self._elsewhere(partial(_call, dict(jobs)), names, lambda: None):
            del left[name]
            yield name, result
        yield from ((name, job()) for name, job in left.items())

    def results_of(self, jobs: Mapping[str, Callable[[], Any]]) -> Iterator[tuple[str, Any]]:
        """Do as `run` does, and warn of each job's notes before its result is yielded."""
        noting = {name: partial(with_notes, job) for name, job in jobs.items()}
        return _after_notes(self.run(noting))

    def begun(self, jobs: Mapping[str, Callable[[], Any]]) -> Iterator[tuple[str, Any]]:
        """Do as `results_of` does, but let the workers begin at once. Jobs that run in this process
        wait until their results are asked for."""
        results = self.results_of({_NO_JOB: int, **jobs})
        # Whoever asks for the first result sends all jobs.
        first = [] if self.in_process else [next(results)]
        return (outcome for outcome in chain(first, results) if outcome[0] != _NO_JOB)

    def map_elsewhere(
        self, function: Callable[[Any], Any], items: Mapping[str, Any], waiting: Callable[[], None]
    ) -> Iterator[tuple[str, Any]]:
        """Do as `results_of` does with a function of each item, but make no job in this process.

        Only the function may hold the user's code or data. `waiting` is called now and then.
        """
        return _after_notes(self._elsewhere(partial(with_notes, function), items, waiting))

    def _elsewhere(
        self, function: Callable[[Any], Any], items: Mapping[str, Any], waiting: Callable[[], None]
    ) -> Iterator[tuple[str, Any]]:
        if self.in_process:
            return
        try:
            yield from self._run_in_workers(function, items, waiting)
        except _CannotTravelError as error:
            warn_once(f"one core does the work, as it cannot be sent to workers: {error}")
            self.in_process = True
        except BrokenExecutor:
            raise FederationError("a worker process died, most likely for lack of memory") from None

    def _run_in_workers(
        self, function: Callable[[Any], Any], items: Mapping[str, Any], waiting: Callable[[], None]
    ) -> Iterator[tuple[str, Any]]:
        room = psutil.virtual_memory().available // (_COPIES_IN_A_WORKER * self._count)
        try:
            content = pickled(function, self._modules, room)
        except Exception as error:
            raise _CannotTravelError(first_line(error)) from error
        at_once = self._count if self._isolated else len(items)
        unsent = deque(items)
        names: dict[Future[_Outcome], str] = {}
        refusal = None
        while unsent or names:
            while unsent and len(names) < at_once:
                name = unsent.popleft()
                names[self._submit(content, items[name])] = name
            for future in wait(names, _POLL_SECONDS, FIRST_COMPLETED).done:
                if self._isolated:
                    self._pools_of_jobs.pop(future).shutdown(wait=self._forks)
                try:
                    yield names.pop(future), _result_in(future.result())
                except _CannotTravelError as error:
                    refusal = error  # the others are awaited, so that no job runs twice at once
                    unsent.clear()
            waiting()
        if refusal is not None:
            raise refusal

    def _submit(self, content: bytes, item: Any) -> Future[_Outcome]:
        # With max_tasks_per_child, a pool's thread would start workers outside `_starting_workers`.
        pool = self._new_pool() if self._isolated else self._pool
        assert pool is not None
        path = search_path()
        with _starting_workers():
            future = pool.submit(_work, content, item, path, self._follows_program)
            if self._isolated:
                self._pools_of_jobs[future] = pool
        return future


def _call(jobs: Mapping[str, Callable[[], Any]], name: str) -> Any:
    return jobs[name]()


def with_notes(job: Callable[..., Any], *arguments: Any) -> tuple[Any, list[str]]:
    """Return a job's result and its notes, which nobody would hear in a worker."""
    with collected_warnings() as notes, temporary_home():
        return job(*arguments), notes


def _after_notes(outcomes: Iterator[tuple[str, Any]]) -> Iterator[tuple[str, Any]]:
    for name, (result, notes) in outcomes:
        for note in notes:
            warn_once(note)
        yield name, result


def _work(content: bytes, item: Any, path: Sequence[str], follows_program: bool) -> _Outcome:
    """Call the pickled function with an item in a worker."""
    # The program's search path may have grown since this worker began.
    sys.path.extend(folder for folder in path if folder not in sys.path)
    libraries = _packages_at_start()
    try:
        function = unpickled(content)
    except (Exception, SystemExit) as error:
        raise _CannotTravelError(first_line(error)) from None
    try:
        content, failure = pickled(function(item)), ""
    except Exception as error:
        content, failure = pickled(error), traceback.format_exc()
    variables = program_state.variables_beyond(libraries) if follows_program else {}
    return _Outcome(content, variables, failure)


_packages_at_start = cache(program_state.loaded_packages)


def _result_in(outcome: _Outcome) -> Any:
    """Return what a job has returned, or raise what it has raised."""
    if (variable := program_state.first_difference(outcome.variables)) is not None:
        raise _CannotTravelError(f"they import {variable} anew, and it has another value there")
    if outcome.traceback:
        raise unpickled(outcome.content) from RuntimeError(outcome.traceback)
    return unpickled(outcome.content)


def _start_fork_server(further: Sequence[str]) -> bool:
    """Tell whether the fork server has started. A long TMPDIR leaves no room for its socket."""
    forkserver.set_forkserver_preload([*further, _LIBRARIES])
    try:
        forkserver.ensure_running()
    except OSError:
        return False
    finally:
        forkserver.set_forkserver_preload(["__main__"])  # as it is by default
    return True


def _close_ends_of_workers(pool: Any) -> None:
    """Close this process's copies of the dead workers' pipes. While they are open, a pool's threads
    wait for ever in the middle of a large job or result."""
    if pool._call_queue is None:  # the pool has been shut down
        return
    pool._result_queue._writer.close()
    if sys.version_info < (3, 11, 5):  # later ones do it themselves: CPython issue 94777
        pool._call_queue._reader.close()


@contextmanager
def _starting_workers() -> Iterator[None]:
    """Give new workers one thread each, and a mask by which Ctrl-C reaches the command alone."""
    variables = ONE_THREAD | _KEEP_FREED_MEMORY
    # A fork server would search the working directory first, where a user may have a peer.py.
    variables |= {"PYTHONPATH": os.pathsep.join(search_path()), "PYTHONSAFEPATH": "1"}
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        with deaf_to_ctrl_c(), _without_program():
            yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(before)


@contextmanager
def _without_program() -> Iterator[None]:
    """Keep the user's program from new workers. multiprocessing would run its main module in each,
    and give them a search path on which a user's peer.py may come first."""
    main = sys.modules["__main__"]
    path = sys.path
    sys.modules["__main__"] = ModuleType("__main__")
    sys.path = search_path()
    try:
        yield
    finally:
        sys.modules["__main__"] = main
        sys.path = path


def _start(modules: Sequence[str], start_method: str | None) -> None:
    # A DataLoader starts its own workers as it would in the program.
    multiprocessing.set_start_method(start_method, force=True)
    logging.disable(logging.WARNING)  # the command has warned of plan and data already
    threading.Thread(target=_follow_parent, daemon=True).start()
    for module in modules:
        import_module(module, "--import")
    # A worker takes no job before it is ready, so the first and longest goes to the first worker.
    importlib.import_module(_LIBRARIES)


def _follow_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)
