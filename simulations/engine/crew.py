"""Who does an engine's work: one worker in this process, or processes of one thread each.

`main` is such a process. It reads commands from a pipe that its parent holds, and ends when the
pipe does.
"""

from __future__ import annotations

import os
import subprocess
import sys
import traceback
import weakref
from collections.abc import Sequence
from multiprocessing import Pipe
from typing import Any

import torch

from peer.base.user_code import import_module
from peer.errors import FederationError, UserError
from peer.system.children import (
    Connection,
    connection_of,
    descriptor_of,
    handle_of,
    python_command,
    start,
)
from peer.system.memory import memory_of_process
from peer.system.signals import deaf_to_ctrl_c
from simulations.engine import children
from simulations.engine.job import Job
from simulations.engine.shares import Arena
from simulations.engine.worker import Worker

_ENVIRONMENT = children.ONE_THREAD | {
    # Buffers of training go back to the heap, not to the system, and need no new pages next time.
    "MALLOC_MMAP_THRESHOLD_": str(1 << 30),
    "MALLOC_TRIM_THRESHOLD_": str(1 << 31),
}


class Crew:
    """Whoever does the work: `ask` gives every worker arguments of its own."""

    count: int

    def ask(self, name: str, arguments: Sequence[tuple[Any, ...]]) -> list[Any]:
        """Return every worker's answer. Raises UserError, or FederationError when one failed."""
        raise NotImplementedError

    def one(self, worker: int, name: str, *arguments: Any) -> Any:
        """Return one worker's answer."""
        raise NotImplementedError

    def memory(self) -> float:
        """Return MiB of this process and the workers."""
        return _mebibytes(os.getpid())

    def close(self) -> None:
        """End the workers."""


class Here(Crew):
    """One worker in this process."""

    count = 1

    def __init__(self, job: Job, arena: Arena) -> None:
        self._worker = Worker(job, arena)

    def ask(self, name: str, arguments: Sequence[tuple[Any, ...]]) -> list[Any]:
        return [self.one(0, name, *arguments[0])]

    def one(self, worker: int, name: str, *arguments: Any) -> Any:  # noqa: ARG002
        return getattr(self._worker, name)(*arguments)


class Processes(Crew):
    """One process for every job."""

    def __init__(self, jobs: Sequence[Job], memory: int) -> None:
        self.count = len(jobs)
        self._connections: list[Connection] = []
        self._processes: list[subprocess.Popen[bytes]] = []
        environment = children.environment() | _ENVIRONMENT
        # Whatever happens, also to this object's constructor, the workers end with it.
        self._end = weakref.finalize(self, _end, self._connections, self._processes)
        for job in jobs:
            ours, theirs = Pipe()
            command = python_command("simulations.engine.crew")
            handles = theirs.fileno(), handle_of(memory)
            with deaf_to_ctrl_c():  # Ctrl-C is the parent's: it ends the pipe
                process = start(
                    [*command, *map(str, handles)],
                    env=environment,
                    handles=handles,
                    stdin=subprocess.DEVNULL,
                )
                self._processes.append(process)
            theirs.close()
            self._connections.append(ours)
            ours.send(job)
        for worker in range(self.count):
            self._receive(worker)

    def ask(self, name: str, arguments: Sequence[tuple[Any, ...]]) -> list[Any]:
        for worker, own in enumerate(arguments):
            self._send(worker, name, own)
        return [self._receive(worker) for worker in range(self.count)]

    def one(self, worker: int, name: str, *arguments: Any) -> Any:
        self._send(worker, name, arguments)
        return self._receive(worker)

    def memory(self) -> float:
        return sum(map(_mebibytes, [os.getpid(), *(p.pid for p in self._processes)]))

    def close(self) -> None:
        self._end()

    def _send(self, worker: int, name: str, arguments: tuple[Any, ...]) -> None:
        try:
            self._connections[worker].send((name, arguments))
        except OSError:
            self._lost(worker)

    def _receive(self, worker: int) -> Any:
        try:
            kind, answer = self._connections[worker].recv()
        except (EOFError, OSError):
            self._lost(worker)
        except BaseException:
            self.close()  # Ctrl-C: the answers that are under way belong to nobody
            raise
        if kind == "result":
            return answer
        self.close()
        if kind == "mistake":
            raise answer
        raise FederationError(f"a worker of the engine failed\n{answer}")

    def _lost(self, worker: int) -> Any:
        try:
            code: int | None = self._processes[worker].wait(timeout=5)
        except subprocess.TimeoutExpired:
            code = None
        self.close()
        raise FederationError(f"a worker of the engine ended by itself (exit code {code})")


def _end(connections: list[Connection], processes: list[subprocess.Popen[bytes]]) -> None:
    for connection in connections:
        connection.close()
    for process in processes:
        process.kill()  # it holds nothing that would need to be put in order
        process.wait()


def _mebibytes(pid: int) -> float:
    """Return the proportional set size: shared pages count in parts."""
    return memory_of_process(pid)[0] / 2**20


def main() -> None:
    """Serve the parent whose pipe and memory were inherited as the handles of argv."""
    torch.set_num_threads(1)
    connection = connection_of(int(sys.argv[1]))
    memory = descriptor_of(int(sys.argv[2]))
    try:
        job: Job = connection.recv()
        for module in job.modules:
            import_module(module, "a metric")
        worker = Worker(job, Arena(job.layout, memory))
        connection.send(("result", None))  # ready
        while True:
            name, arguments = connection.recv()
            connection.send(_answer(worker, name, arguments))
    except (EOFError, BrokenPipeError, ConnectionResetError):
        os._exit(0)  # the parent is gone, and with it whatever there was to clean up


def _answer(worker: Worker, name: str, arguments: tuple[Any, ...]) -> tuple[str, Any]:
    try:
        return "result", getattr(worker, name)(*arguments)
    except UserError as error:
        return "mistake", UserError(
            error.message, error.hint, option=error.option, value=error.value
        )
    except Exception:  # whatever it is, the parent is told, and ends
        return "failure", traceback.format_exc()


if __name__ == "__main__":
    main()
