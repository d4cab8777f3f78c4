"""Which release of panmesh a command would import, and what a server imports of it beforehand."""

import importlib
import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path

CHECKOUT = str(Path(__file__).parents[3])
NAMES = ("panmesh", "peer", "bootstrap", "simulations")
MODULES = (
    "bootstrap.server",
    "bootstrap.tickets.admissions",
    "bootstrap.tickets.directory",
    "peer.joining.by_ticket",
    "peer.observing.federation_log",
    "peer.learning.training.torch_learner",
    "simulations.engine.worker",
    "simulations.scenarios.spec.scenario",
)
"""Beside those of the public names. Not the commands' own: these look at the process on import."""


def search_path(words, variables, cwd):
    """Return the folders that `python WORDS` searches before the standard ones: the program's own,
    and those of PYTHONPATH."""
    named = filter(None, variables.get("PYTHONPATH", "").split(os.pathsep))
    folders = [*dict.fromkeys(str(Path(cwd, folder)) for folder in named)]
    if variables.get("PYTHONSAFEPATH"):
        return [], folders
    own = {"-P": [], "-m": [cwd], "-c": [""]}.get(words[0], [str(Path(cwd, words[0]).parent)])
    return own, folders


def release_of(request):
    """Return the folder of the panmesh that a command finds; None if other files hide a part."""
    own, named = search_path(request["words"], request["variables"], request["cwd"])
    importlib.invalidate_caches()
    for folder in (*own, *named):
        place = folder or request["cwd"]
        specs = [PathFinder.find_spec(name, [place]) for name in NAMES]
        if any(spec and spec.origin for spec in specs):
            return place if Path(place, "peer", "__main__.py").exists() else None
    return CHECKOUT


def preload(folder):
    """Import the bulk of the release in a folder."""
    sys.path[0] = folder
    peer = importlib.import_module("peer")
    for name in getattr(peer, "__all__", ()):
        getattr(peer, name)
    for module in MODULES if folder == CHECKOUT else ():
        importlib.import_module(module)
    assert "peer.cli.entry_points" not in sys.modules
