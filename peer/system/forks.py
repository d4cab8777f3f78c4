"""A fork of this very process, for code that cannot be sent to a new one."""

from __future__ import annotations

import errno
import os
import signal
import stat
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

if sys.platform != "win32":
    import fcntl


def fork() -> int:
    """Return the id of a new fork, and in that fork 0. Windows raises OSError."""
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, "Windows cannot fork a process")
    else:
        return os.fork()


def detach(kept: Collection[int]) -> None:
    """In a fork, begin a session, and give up the parent's sockets, locks and open logs.

    The descriptors that are `kept` stay, and so do files for reading.
    """
    if sys.platform != "win32":
        os.setsid()
        signal.set_wakeup_fd(-1)
        nowhere = os.open(os.devnull, os.O_RDWR)
        descriptors = {int(entry.name) for entry in Path("/dev/fd").iterdir()}
        for descriptor in descriptors - {*kept, nowhere}:
            with suppress(OSError):
                is_file = stat.S_ISREG(os.fstat(descriptor).st_mode)
                may_write = fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_WRONLY | os.O_RDWR)
                if may_write or not is_file:
                    os.dup2(nowhere, descriptor)


def end_fork(pid: int) -> None:
    """Kill a fork with all that it has started, and wait until it is gone."""
    if sys.platform != "win32":
        for kill in (os.killpg, os.kill):  # a new fork may have no group yet
            with suppress(OSError):
                kill(pid, signal.SIGKILL)
        with suppress(ChildProcessError):
            os.waitpid(pid, 0)
