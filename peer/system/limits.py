"""How many cores and open files a process may have."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Final

import psutil

if sys.platform != "win32":
    import resource

_OPEN_MAX: Final = 10_240
"""What macOS grants, where it calls the hard limit infinite and refuses to set that."""


def cores() -> int:
    """Return how many cores this process may use. Only Linux is asked for its affinity."""
    affinity = getattr(os, "sched_getaffinity", None)
    return len(affinity(0)) if affinity else os.cpu_count() or 1


def raise_file_limit() -> None:
    """Let this process open as many files as the system grants."""
    if sys.platform != "win32":
        now, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        for wanted in (most, max(now, _OPEN_MAX)):
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, most))
                break


def file_limit() -> int | None:
    """Return how many files and sockets this process may open, and None without a limit."""
    if sys.platform == "win32":
        return None
    else:
        allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return None if allowed == resource.RLIM_INFINITY else allowed


def open_files(process: psutil.Process) -> int:
    """Return how many files and sockets a process has open. Windows counts all its handles."""
    if sys.platform == "win32":
        return process.num_handles()
    else:
        return process.num_fds()
