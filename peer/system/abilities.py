"""What only some systems can do. The caller does without it, or says so in one line."""

from __future__ import annotations

import os
import sys


def can_fork() -> bool:
    """Tell whether a fork works like a new process. The libraries of macOS do not survive one."""
    return sys.platform == "linux"


def has_linux_kernel() -> bool:
    """Tell whether there are /proc, network namespaces, and containers on this very kernel."""
    return sys.platform == "linux"


def is_unix() -> bool:
    """Tell whether paths, users and links are those that a container or a cluster has, too."""
    return sys.platform != "win32"


def retransmits_for_long() -> bool:
    """Tell whether TCP tries a vanished host for minutes. Windows gives up after five tries."""
    return sys.platform != "win32"


def has_desktop() -> bool:
    """Tell whether a window could open."""
    return sys.platform in ("darwin", "win32") or "DISPLAY" in os.environ


def user_and_group() -> tuple[int, int] | None:
    """Return the numbers of the user and the group as which this process acts; None on Windows."""
    if sys.platform == "win32":
        return None
    else:
        return os.geteuid(), os.getegid()


def is_root() -> bool:
    """Tell whether this process acts as root."""
    identity = user_and_group()
    return identity is not None and identity[0] == 0
