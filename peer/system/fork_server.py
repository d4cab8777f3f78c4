"""Start processes as forks of one that has imported torch, whose pages they share.

A fork is a process like any other, with its own sockets, state and exit code. The server imports
and nothing else, so it has no thread, socket or random stream that two forks could share. Linux
only: the system libraries of macOS do not survive a fork.

`multiprocessing` has such a server, but each of its children imports the user's main script again.
"""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from peer.system import children
from peer.system.abilities import can_fork
from peer.system.children import python_command

_MODULE = "peer.system.linux.forking"
LONGEST = 1 << 16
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
                children.kill(self.pid)
            self.returncode = int(told or LOST)
            self._close()
        return self.returncode


class ForkServer:
    """Runs `python_command(module)` in forks of a process that has imported `preloaded`.

    The server starts with `start` or the first fork, and ends with `close` or with this process.
    `directory` is shown in its command line, which is that of the forks, too.
    """

    def __init__(self, module: str, preloaded: Sequence[str], directory: Path) -> None:
        self._prefix = python_command(module)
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
        fits = [*self._prefix, *arguments] == command and len(request) <= LONGEST
        if not can_fork() or not fits:
            return None
        self.start(variables)
        if self._inherited != (variables, Path.cwd()):
            return None
        status, theirs = _pair()
        try:
            with theirs:
                _send(self._requests, request, [theirs.fileno(), *streams])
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
        if self._server is not None or not can_fork():
            return
        self._inherited = dict(variables), Path.cwd()
        self._requests, theirs = _pair()
        self._end = weakref.finalize(self, self._requests.close)
        with theirs:
            self._server = children.start(
                [*python_command(_MODULE), *self._arguments],
                stdin=theirs.fileno(),
                # Whatever fails here fails again in the new process that is started instead.
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=variables,
                own_group=True,
            )


def _pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(type=socket.SOCK_SEQPACKET)


def _send(line: socket.socket, request: bytes, descriptors: Sequence[int]) -> None:
    if sys.platform == "linux":
        socket.send_fds(line, [request], descriptors)
