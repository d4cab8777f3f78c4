"""Cores, memory, name and scheduling of a process, on Linux and on macOS."""

from __future__ import annotations

import ctypes
import os
import platform
import struct
from contextlib import suppress
from pathlib import Path

import psutil

TURN = 20_000_000
"""[choice] Nanoseconds: a round of a small model, and far below the time that a ping may take."""
_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
"""The number of that system call, which has a function only from glibc 2.41 on."""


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


def name_process(name: str) -> None:
    """Give this process the name that top and pkill know it by, where the system allows it."""
    with suppress(OSError):
        Path("/proc/self/comm").write_text(name, encoding="utf-8")


def prefer_long_turns() -> None:
    """Ask Linux to let this thread, and all that it starts, keep a core for a `TURN` at a time.

    Many processes that take short turns on few cores find their caches cold each time. Kernels
    before 6.12 heed only that a waking thread need not displace a running one.
    """
    number = _SCHED_SETATTR.get(platform.machine())
    batch = getattr(os, "SCHED_BATCH", None)
    if number and batch and os.sched_getscheduler(0) == os.SCHED_OTHER:
        attributes = struct.pack("IIQiIQQQ", 48, batch, 0, os.nice(0), 0, TURN, 0, 0)
        ctypes.CDLL(None).syscall(number, 0, attributes, 0)


def give_way(group: int) -> None:
    """Let a process group have a core a tenth as often as this process, where both want it."""
    with suppress(OSError):
        os.setpriority(os.PRIO_PGRP, group, os.nice(0) + 10)
