"""Prepares a process that is one of our commands, before the command's modules are imported."""

from __future__ import annotations

import atexit
import gc
import sys
from pathlib import Path
from typing import Any

from peer.text.terminal import print

STOPPED = "stopped by Ctrl-C"
_COMMANDS = ("panmesh", "peer", "bootstrap", "simulate", "simulations")


def is_command() -> bool:
    """Return whether this process is one of our commands, and no user's program that calls one."""
    package = getattr(sys.modules.get("__main__"), "__package__", None)
    return package in _COMMANDS or Path(sys.argv[0]).name in _COMMANDS


def _uncaught(kind: type[BaseException], error: BaseException, trace: Any) -> None:
    if kind is KeyboardInterrupt:
        print(STOPPED, file=sys.stderr)
    else:
        sys.__excepthook__(kind, error, trace)


if is_command():
    sys.excepthook = _uncaught  # Ctrl-C may come while the command's modules are imported
    # The collector's walks through all of torch and scikit-learn find nothing. They would take
    # half a second during the imports, and a whole one at the end.
    gc.set_threshold(*gc.get_threshold()[:2], 100)
    atexit.register(gc.freeze)
