"""Cores and memory of a process, on Linux and on macOS."""

from __future__ import annotations

import os
import resource
import sys
from pathlib import Path

import psutil


def cores() -> int:
    """Return how many cores this process may use. macOS has no affinity: all of them."""
    affinity = getattr(os, "sched_getaffinity", None)
    return len(affinity(0)) if affinity else os.cpu_count() or 1


def memory_of_process(pid: int) -> tuple[int, int]:
    """Return the proportional and the unique set size (PSS, USS) of a process, in bytes.

    The resident set size stands for what the system does not tell: macOS has no PSS, and tells
    only root the USS of another process. Raises psutil.Error when the process is gone.
    """
    process = psutil.Process(pid)
    try:
        info = process.memory_full_info()
    except psutil.AccessDenied:
        resident = process.memory_info().rss
        return resident, resident
    return getattr(info, "pss", info.rss), info.uss


def peak_memory() -> int:
    """Return the largest resident set size that this process has had, in bytes."""
    try:
        # Not getrusage: on Linux its peak includes that of the parent before exec.
        status = Path("/proc/self/status").read_text(encoding="ascii")
    except OSError:
        unit = 1 if sys.platform == "darwin" else 1024
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024
