"""The entry points `peer.cli:main`, `bootstrap.cli:main` and `simulations.cli:main`.

They were functions in earlier releases, and are modules now. An editable install still calls them.
"""

from __future__ import annotations

import atexit
import gc
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType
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


class _Command(ModuleType):
    def __call__(self) -> None:
        self.main()


def make_callable(module: str) -> None:
    """Let a call of the named module run its function `main`."""
    sys.modules[module].__class__ = _Command


def attribute(package: str, name: str) -> Any:
    """Return `main` or `app` of a package of commands. Raises AttributeError for other names."""
    if name not in ("main", "app"):
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    main = import_module(f"{package}.main")
    return main if name == "main" else main.app
