"""Refuse Windows before another module of panmesh fails on it with a traceback."""

from __future__ import annotations

import sys
from importlib.util import find_spec
from types import TracebackType

from peer.text.terminal import print


def refuse_windows() -> None:
    """Raise ImportError on a system without POSIX's file locks and resource limits.

    A program may catch it. If none does, Python ends with one line and exit code 2.
    """
    if sys.platform != "win32" and find_spec("fcntl") and find_spec("resource"):
        return
    refusal = ImportError("panmesh needs Linux or macOS; on Windows, run it in WSL (wsl --install)")
    usual = sys.excepthook

    def tell(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        if error is refusal:
            print(f"error: {error}", file=sys.stderr)
            sys.exit(2)
        usual(kind, error, trace)

    sys.excepthook = tell
    raise refusal
