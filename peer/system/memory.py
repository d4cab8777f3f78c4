"""How much memory this process may still take, and has taken."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

if sys.platform != "win32":
    import resource

_CGROUPS, _OWN_CGROUPS = Path("/sys/fs/cgroup"), Path("/proc/self/cgroup")
_LIMITS = {"": "memory.max", "memory": "memory.limit_in_bytes"}
"""The file of a cgroup's limit by its controller, which has no name in version 2."""


def free_memory() -> int:
    """Return the bytes that are free: of the machine, of the container, or under `ulimit -v`."""
    free = free_for_processes()
    if sys.platform != "win32":
        limit, _ = resource.getrlimit(resource.RLIMIT_AS)
        if limit != resource.RLIM_INFINITY:
            free = min(free, limit - psutil.Process().memory_info().vms)
    return max(0, free)


def free_for_processes() -> int:
    """Return the bytes that new processes may take together: each has its own `ulimit -v`."""
    used = psutil.Process().memory_info().rss
    free: list[int] = [psutil.virtual_memory().available]
    for file in _limit_files():
        with suppress(OSError, ValueError):
            free.append(int(file.read_text(encoding="ascii")) - used)
    return max(0, min(free))


def peak_memory(pid: int | None = None) -> int:
    """Return the largest resident set size that this process has had, in bytes; on Linux, that of
    another one, if its `pid` is given."""
    if sys.platform == "linux":
        # Not getrusage: on Linux its peak includes that of the parent before exec.
        with suppress(OSError):
            status = Path(f"/proc/{pid or 'self'}/status").read_text("ascii", "replace")
            return int(status.partition("VmHWM:")[2].split()[0]) * 1024
    if sys.platform == "win32":
        return int(psutil.Process().memory_info().peak_wset)
    else:
        unit = 1 if sys.platform == "darwin" else 1024
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit


def memory_of_process(pid: int) -> tuple[int, int]:
    """Return the proportional and the unique set size (PSS, USS) of a process, in bytes.

    The resident set size stands for what the system does not tell: only Linux has a PSS, and
    macOS tells only root the USS of another process. Raises psutil.Error when the process is gone.
    """
    process = psutil.Process(pid)
    try:
        info = process.memory_full_info()
    except (psutil.AccessDenied, OSError):
        resident = process.memory_info().rss
        return resident, resident
    return getattr(info, "pss", info.rss), info.uss


def _limit_files() -> Iterator[Path]:
    """Yield the files that may limit the memory of this process's cgroup, or of one above it."""
    with suppress(OSError, ValueError):
        for line in _OWN_CGROUPS.read_text(encoding="utf-8").splitlines():
            _, controller, path = line.split(":", 2)
            if controller in _LIMITS:
                own = Path(path.lstrip("/"))
                for group in (own, *own.parents):
                    yield _CGROUPS / controller / group / _LIMITS[controller]
