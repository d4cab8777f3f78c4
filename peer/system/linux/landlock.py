"""Has Linux refuse this process's writes outside some folders. It needs no privileges.

The constants are those of https://docs.kernel.org/userspace-api/landlock.html.
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from collections.abc import Iterable
from pathlib import Path

OF_PROCESSES = Path("/proc")
_OF_DEVICES = (Path("/dev"), OF_PROCESSES)
"""GPUs and the shared memory of loaders need to write there."""

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_ASK_FOR_VERSION = _PATH_BENEATH = 1
_NO_NEW_PRIVILEGES = 38
_ONLY_THE_PATH: int = getattr(os, "O_PATH", 0)

_WRITE_FILE = 1 << 1
_MAKE_AND_REMOVE = sum(1 << bit for bit in range(4, 13))
_MOVE = 1 << 13
_TRUNCATE = 1 << 14
_RIGHTS_BY_VERSION = {
    1: _WRITE_FILE | _MAKE_AND_REMOVE,
    2: _WRITE_FILE | _MAKE_AND_REMOVE | _MOVE,
    3: _WRITE_FILE | _MAKE_AND_REMOVE | _MOVE | _TRUNCATE,
}


def write_only_in(folders: Iterable[Path]) -> bool:
    """Restrict this thread, and all threads and processes that it starts, for good.

    Return False where the system has no Landlock.
    """
    return sys.platform == "linux" and _restrict([*folders, *filter(Path.is_dir, _OF_DEVICES)])


def _restrict(folders: Iterable[Path]) -> bool:
    libc = ctypes.CDLL(None)

    def system_call(*arguments: int | bytes) -> int:
        words = (ctypes.c_long(word) if isinstance(word, int) else word for word in arguments)
        return int(libc.syscall(*words))

    version = system_call(_CREATE_RULESET, 0, 0, _ASK_FOR_VERSION)
    if version < 1:
        return False
    rights = _RIGHTS_BY_VERSION[min(version, max(_RIGHTS_BY_VERSION))]
    ruleset = system_call(_CREATE_RULESET, struct.pack("=Q", rights), 8, 0)
    for folder in folders:
        descriptor = os.open(folder, _ONLY_THE_PATH)
        system_call(_ADD_RULE, ruleset, _PATH_BENEATH, struct.pack("=Qi", rights, descriptor), 0)
        os.close(descriptor)
    libc.prctl(_NO_NEW_PRIVILEGES, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    is_restricted = system_call(_RESTRICT_SELF, ruleset, 0) == 0
    os.close(ruleset)
    return is_restricted
