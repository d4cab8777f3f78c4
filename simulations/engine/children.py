"""Start Python processes that import this panmesh, and never a user's file of the same name.

`python -m` searches the working directory first, where a user may have a peer.py.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path

ROOT = Path(__file__).parents[2]
"""The checkout, or the site-packages into which panmesh is installed."""
NAMES = ("panmesh", "peer", "bootstrap", "simulations")
ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
"""Variables of a child: threads of several processes that share the cores slow each other
tenfold."""


def environment() -> dict[str, str]:
    """Return the variables of a child: this process's, with its search path."""
    return os.environ | {"PYTHONPATH": os.pathsep.join(search_path())}


def search_path() -> list[str]:
    """Return `sys.path` with panmesh's folder before every folder that would hide panmesh."""
    own = [str(Path(folder).absolute()) for folder in (*sys.path, str(ROOT))]
    # A program may set PYTHONPATH after its own start, for its children alone.
    named = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    added = [place for folder in named if (place := str(Path(folder).absolute())) not in own]
    return sorted(dict.fromkeys((*added, *own)), key=hides_panmesh)


def hides_panmesh(folder: str) -> bool:
    """Tell whether `import` would take something in `folder` for a part of panmesh."""
    return Path(folder) != ROOT and any(PathFinder.find_spec(name, [folder]) for name in NAMES)
