"""The process of a `ForkServer`. It imports, and then forks for each request."""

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
import sys
import threading
import weakref
from contextlib import suppress

import psutil

from peer.system.fork_server import LONGEST
from peer.system.limits import raise_file_limit
from peer.system.linux.scheduling import name_process, prefer_long_turns

assert sys.platform == "linux"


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
            woken.recv(LONGEST)
            _report_ends(statuses)
            continue
        request, descriptors, *_ = socket.recv_fds(requests, LONGEST, 4)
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
    raise_file_limit()  # there is a socket for every fork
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
