"""Start processes as forks of one that has imported torch: they save its import and share its
pages.

A fork is a process like any other, with its own sockets, state and exit code. The server imports
and nothing else, so it has no thread, socket or random stream that two forks could share. Linux
only: the system libraries of macOS do not survive a fork.

`multiprocessing` has such a server, but each of its children imports the user's main script again.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import io
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import psutil

from peer.runtime.health.file_limit import allow_open_files
from simulations.engine import children
from simulations.engine.machine import name_process, prefer_long_turns

_MODULE = "simulations.running.fork_server"
_LONGEST = 1 << 16
"""Bytes of a request at most."""
_NUMBER = 32
"""Bytes of a process id or an exit code at most."""
LOST = 255
"""The exit code of a fork that outlived its server, which alone is told the true one."""


class Fork:
    """A process of a `ForkServer`, with the part of `subprocess.Popen` that awaits one."""

    def __init__(self, pid: int, status: socket.socket, args: Sequence[str]) -> None:
        self.pid, self.args = pid, [*args]
        self.returncode: int | None = None
        self._status = status
        self._close = weakref.finalize(self, status.close)

    def poll(self) -> int | None:
        """Return the exit code, the negative number of a fatal signal, or None while it runs."""
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit code. Raises subprocess.TimeoutExpired after `timeout` seconds."""
        if self.returncode is None:
            self._status.settimeout(timeout)
            try:
                told = self._status.recv(_NUMBER)
            except (TimeoutError, BlockingIOError):
                raise subprocess.TimeoutExpired(self.args, timeout or 0) from None
            if not told:  # nobody could tell of its end any more, so it must not run on
                with suppress(ProcessLookupError):
                    os.killpg(self.pid, signal.SIGKILL)
            self.returncode = int(told or LOST)
            self._close()
        return self.returncode


class ForkServer:
    """Runs `children.python(module)` in forks of a process that has imported `preloaded`.

    The server starts with `start` or the first fork, and ends with `close` or with this process.
    `directory` is shown in its command line, which is that of the forks, too.
    """

    def __init__(self, module: str, preloaded: Sequence[str], directory: Path) -> None:
        self._prefix = children.python(module)
        self._arguments = [str(directory), module, *preloaded]
        self._server: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int | None:
        """The id of the server, None if it does not run."""
        return self._server.pid if self._server and self._server.poll() is None else None

    def fork(
        self,
        name: str,
        command: Sequence[str],
        streams: Sequence[int],
        variables: Mapping[str, str],
    ) -> Fork | None:
        """Start `command` in a process group of its own, with the three standard `streams`.

        Returns None when a fork would differ from a new process with these environment `variables`,
        or cannot be made; the caller then starts one.
        """
        arguments = command[len(self._prefix) :]
        request = json.dumps([name, *arguments]).encode()
        fits = [*self._prefix, *arguments] == command and len(request) <= _LONGEST
        if sys.platform != "linux" or not fits:
            return None
        self.start(variables)
        if self._inherited != (variables, Path.cwd()):
            return None
        status, theirs = _pair()
        try:
            with theirs:
                socket.send_fds(self._requests, [request], [theirs.fileno(), *streams])
            return Fork(int(status.recv(_NUMBER)), status, command)
        except BaseException as error:
            status.close()
            if isinstance(error, OSError | ValueError):  # the server has ended
                return None
            raise

    def close(self) -> None:
        """End the server. The caller ends the forks before, or their exit codes are `LOST`."""
        if self._server is not None:
            self._end()
            self._server.kill()
            self._server.wait()
            self._server = None

    def start(self, variables: Mapping[str, str]) -> None:
        """Let the server begin to import, unless it has already, or the system has no forks."""
        if self._server is not None or sys.platform != "linux":
            return
        self._inherited = dict(variables), Path.cwd()
        self._requests, theirs = _pair()
        self._end = weakref.finalize(self, self._requests.close)
        with theirs:
            self._server = subprocess.Popen(
                [*children.python(_MODULE), *self._arguments],
                stdin=theirs.fileno(),
                # Whatever fails here fails again in the new process that is started instead.
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=variables,
                process_group=0,
            )


def _pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def _serve() -> list[str]:
    """Fork for each request on the standard input. Returns in the forks, with their arguments."""
    requests = socket.socket(fileno=os.dup(0))
    woken, waking = socket.socketpair()
    waking.setblocking(False)
    signal.set_wakeup_fd(waking.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    statuses: dict[int, socket.socket] = {}
    while True:
        if woken in select.select([requests, woken], [], [])[0]:
            woken.recv(_LONGEST)
            _report_ends(statuses)
            continue
        request, descriptors, *_ = socket.recv_fds(requests, _LONGEST, 4)
        # A fork has only the thread that made it: a lock of another would stay locked.
        if not request or psutil.Process().num_threads() > 1:
            os._exit(0)
        status, streams = socket.socket(fileno=descriptors[0]), descriptors[1:]
        pid = os.fork()
        with suppress(ProcessLookupError, PermissionError):
            os.setpgid(pid, 0)  # in both, so that the group is there whichever runs first
        for number, stream in enumerate(streams):
            if not pid:
                os.dup2(stream, number)
            os.close(stream)
        if not pid:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for inherited in (requests, woken, waking, status, *statuses.values()):
                inherited.close()
            arguments: list[str] = json.loads(request)
            return arguments
        statuses[pid] = status
        try:
            status.send(b"%d" % pid)
        except OSError:  # Ctrl-C came while it was asked for: nobody knows of it
            os.kill(pid, signal.SIGKILL)


def _report_ends(statuses: dict[int, socket.socket]) -> None:
    for pid in list(statuses):
        ended, code = os.waitpid(pid, os.WNOHANG)
        if ended:
            with statuses.pop(pid) as status, suppress(OSError):
                status.send(b"%d" % os.waitstatus_to_exitcode(code))


def main() -> None:
    """Import, serve, and in each fork run the module."""
    _, module, *preloaded = sys.argv[1:]
    # A collection writes to every object, and so would copy the shared pages into each fork.
    gc.disable()
    for name in preloaded:
        importlib.import_module(name)
    gc.freeze()
    # These belong to the server. At each fork's end, torch's would unregister all its operators.
    for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined]
        finalizer.atexit = False
    allow_open_files()  # there is a socket for every fork
    prefer_long_turns()
    name, *sys.argv[1:] = _serve()
    gc.enable()
    name_process(name)
    # Python's own generator is seeded anew by the fork; users' code may draw from these.
    for library in ("numpy.random", "torch"):
        if library in sys.modules:
            sys.modules[library].seed()
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if isinstance(end.code, int):
            _exit_quickly(end.code)
        raise


def _exit_quickly(code: int) -> None:
    """Exit as the interpreter does, but without freeing each object, which would copy every page.

    Returns if a file is still open: a user's module may count on its being closed at the end.
    """
    threading._shutdown()  # type: ignore[attr-defined]
    atexit.unregister(gc.freeze)  # a command registers it, and it would hide the open files
    atexit._run_exitfuncs()
    gc.collect()
    with suppress(OSError, ValueError):
        made = gc.get_objects()  # since the fork: frozen objects are not among them
        files = {kind for kind in set(map(type, made)) if issubclass(kind, io.IOBase)}
        if all(own.closed for own in made if type(own) in files):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)


if __name__ == "__main__":
    main()
