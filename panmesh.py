"""The public names of panmesh, for programs: `from panmesh import Plan, run`.

They are those of `peer`, imported when they are first used.
"""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from peer import *  # noqa: F403


def _import_own(name: str) -> None:
    """Import the package `name` from beside this file.

    A plain import looks in the program's folder first, and would run a user's peer.py.
    """
    spec = PathFinder.find_spec(name, [str(Path(__file__).parent)])
    if name in sys.modules or spec is None or spec.loader is None:
        return
    sys.modules[name] = module = module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
    except BaseException:
        del sys.modules[name]
        raise


_import_own("peer")

import peer  # noqa: E402

if not hasattr(peer, "_HOMES"):
    raise ImportError(
        f"panmesh needs the name peer, but the program has imported {peer}: rename it"
    )

__all__ = peer.__all__


def __getattr__(name: str) -> Any:
    return getattr(peer, name)
