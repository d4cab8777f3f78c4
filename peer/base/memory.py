"""How much memory this process may still take."""

from __future__ import annotations

import resource
from contextlib import suppress
from pathlib import Path

import psutil

_CGROUP = Path("/sys/fs/cgroup/memory.max")


def free_memory() -> int:
    """Return the bytes that are free: of the machine, of the container, or under `ulimit -v`."""
    used = psutil.Process().memory_info()
    free: list[int] = [psutil.virtual_memory().available]
    with suppress(OSError, ValueError):
        free.append(int(_CGROUP.read_text()) - used.rss)
    if (limit := resource.getrlimit(resource.RLIMIT_AS)[0]) != resource.RLIM_INFINITY:
        free.append(limit - used.vms)
    return max(0, min(free))
