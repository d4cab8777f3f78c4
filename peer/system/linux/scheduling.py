"""The name and the scheduling of a process."""

from __future__ import annotations

import ctypes
import os
import platform
import struct
import sys
from contextlib import suppress
from pathlib import Path

TURN = 20_000_000
"""[choice] Nanoseconds: a round of a small model, and far below the time that a ping may take."""
_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
"""The number of that system call, which has a function only from glibc 2.41 on."""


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
    if sys.platform == "linux" and number and os.sched_getscheduler(0) == os.SCHED_OTHER:
        attributes = struct.pack("IIQiIQQQ", 48, os.SCHED_BATCH, 0, os.nice(0), 0, TURN, 0, 0)
        ctypes.CDLL(None).syscall(number, 0, attributes, 0)
