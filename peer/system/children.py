"""Starting and ending child processes, and handing them open files.

A child learns of an open file by its *handle*, a number in its command line. On Unix that is the
descriptor.
"""

from __future__ import annotations

import ctypes
import multiprocessing.connection
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Protocol

import psutil

if sys.platform == "win32":
    import msvcrt

KILL: int = getattr(signal, "SIGKILL", 9)
_BLOCK = 1 << 16


class Connection(Protocol):
    """One end of a `multiprocessing.Pipe`, whose class differs between the systems."""

    def fileno(self) -> int: ...
    def send(self, obj: Any) -> None: ...
    def recv(self) -> Any: ...
    def send_bytes(self, buf: bytes) -> None: ...
    def recv_bytes(self) -> bytes: ...
    def close(self) -> None: ...


def python_command(module: str) -> list[str]:
    """Return the command that runs a module, and does not search the working directory."""
    return [sys.executable, "-P", "-m", module]


def start(
    command: Sequence[str],
    *,
    handles: Sequence[int] = (),
    own_group: bool = False,
    own_session: bool = False,
    env: Mapping[str, str] | None = None,
    **options: Any,
) -> subprocess.Popen[bytes]:
    """Start a process that inherits the `handles`, with further `options` of `subprocess.Popen`.

    In its `own_group`, a terminal's Ctrl-C does not reach it, and `signal_group` reaches all that
    it starts. In its `own_session` it cannot read that terminal either, on Unix.
    """
    if sys.platform == "win32":
        if command[0] == sys.executable:
            # A venv's python.exe only starts the real one, whose id and memory we need to know.
            env = {**(os.environ if env is None else env), "__PYVENV_LAUNCHER__": sys.executable}
            command = [getattr(sys, "_base_executable", sys.executable), *command[1:]]
        for handle in handles:
            os.set_handle_inheritable(handle, True)
        inherited = subprocess.STARTUPINFO(lpAttributeList={"handle_list": [*handles]})
        flags = subprocess.CREATE_NEW_PROCESS_GROUP if own_group or own_session else 0
        return subprocess.Popen(
            command, env=env, startupinfo=inherited, creationflags=flags, **options
        )
    else:
        options |= {"process_group": 0 if own_group else None, "start_new_session": own_session}
        return subprocess.Popen(command, env=env, pass_fds=handles, **options)


def signal_group(leader: int, number: int) -> None:
    """Send a signal to the process with this id and its group, if they are still there.

    On Windows SIGTERM is Ctrl+Break, and any other signal kills the process and its descendants.
    """
    if sys.platform == "win32":
        # Without a console nobody can be asked, and `os.kill` would raise SystemError.
        ask = ctypes.windll.kernel32.GenerateConsoleCtrlEvent
        if number == signal.SIGTERM and ask(signal.CTRL_BREAK_EVENT, leader):
            return
        with suppress(psutil.Error):
            first = psutil.Process(leader)
            for process in (*first.children(recursive=True), first):
                with suppress(psutil.Error):
                    process.kill()
    else:
        # For a group that has just ended, macOS answers EPERM.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(leader, number)


def kill(leader: int) -> None:
    """End the process with this id at once, with all that it has started."""
    signal_group(leader, KILL)


def give_way(leader: int) -> None:
    """Let a process and its group have a core less often than this process, if both want it."""
    with suppress(OSError, psutil.Error):
        if sys.platform == "win32":
            psutil.Process(leader).nice(psutil.BELOW_NORMAL_PRIORITY_CLASS)
        else:
            os.setpriority(os.PRIO_PGRP, leader, os.nice(0) + 10)


def handle_of(descriptor: int) -> int:
    """Return the handle by which a child can inherit an open file."""
    if sys.platform == "win32":
        return msvcrt.get_osfhandle(descriptor)
    else:
        return descriptor


def descriptor_of(handle: int) -> int:
    """In a child, return the descriptor of a file that it has inherited."""
    if sys.platform == "win32":
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    else:
        return handle


def connection_of(handle: int) -> Connection:
    """In a child, return the end of a pipe whose `fileno` it has inherited as a handle."""
    if sys.platform == "win32":
        os.set_handle_inheritable(handle, False)
        return multiprocessing.connection.PipeConnection(handle)
    else:
        os.set_inheritable(handle, False)
        return multiprocessing.connection.Connection(handle)


def shared_memory(size: int) -> int:
    """Return the descriptor of `size` bytes without a name, which end with their last user."""
    if hasattr(os, "memfd_create"):  # on Linux, but not in every build of Python
        descriptor: int = os.memfd_create("panmesh")
    else:
        with tempfile.TemporaryFile() as file:
            descriptor = os.dup(file.fileno())
    os.ftruncate(descriptor, size)
    return descriptor


@contextmanager
def line_to_child() -> Iterator[tuple[socket.socket, tuple[int, int]]]:
    """Yield a socket that the caller owns, and the standard input and output that lead to it.

    The block starts a child with the two descriptors. Each side sees it when the other one ends.
    """
    here, there = socket.socketpair()
    with ExitStack() as closed:
        if sys.platform == "win32":
            # A socket cannot be a standard stream there, and a pipe cannot be watched.
            child_reads, we_write = os.pipe()
            we_read, child_writes = os.pipe()
            closed.callback(os.close, child_reads)
            closed.callback(os.close, child_writes)
            threading.Thread(target=_pass_down, args=(there, we_write), daemon=True).start()
            threading.Thread(target=_pass_up, args=(we_read, there), daemon=True).start()
            yield here, (child_reads, child_writes)
        else:
            closed.enter_context(there)
            yield here, (there.fileno(), there.fileno())


def _pass_down(source: socket.socket, pipe: int) -> None:
    with suppress(OSError), source, os.fdopen(pipe, "wb") as sink:
        while content := source.recv(_BLOCK):
            sink.write(content)
            sink.flush()


def _pass_up(pipe: int, sink: socket.socket) -> None:
    with suppress(OSError), os.fdopen(pipe, "rb", buffering=0) as source:
        while content := source.read(_BLOCK):
            sink.sendall(content)
        sink.shutdown(socket.SHUT_WR)
