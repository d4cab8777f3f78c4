"""The public names of panmesh, for programs: `from panmesh import Plan, run`.

`simulate_sites` shows whether a federation pays on your data, `simulate_topology` runs experiments
on graphs, and `run` starts real peers. Each name is imported when it is first used.
"""

from __future__ import annotations

import sys
from contextlib import AbstractAsyncContextManager
from importlib import import_module
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from peer import *  # noqa: F403
    from simulations.experiments.sites.python.call import simulate_sites
    from simulations.experiments.sites.python.result import SitesResult
    from simulations.experiments.topology.call import simulate_topology
    from simulations.experiments.topology.result import TopologyResult
    from simulations.populations.attacks import Attack, View, attack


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

_SIMULATIONS = {
    "simulate_sites": "simulations.experiments.sites.python.call",
    "SitesResult": "simulations.experiments.sites.python.result",
    "simulate_topology": "simulations.experiments.topology.call",
    "TopologyResult": "simulations.experiments.topology.result",
    "attack": "simulations.populations.attacks",
    "Attack": "simulations.populations.attacks",
    "View": "simulations.populations.attacks",
}

__all__ = [
    "Attack",
    "SitesResult",
    "TopologyResult",
    "View",
    "attack",
    "simulate_sites",
    "simulate_topology",
]
__all__ += peer.__all__


def _needs(*packages: str) -> None:
    """Import packages of panmesh. Until a call needs them, their names are the program's."""
    for name in packages:
        _import_own(name)
        found = Path(import_module(name).__file__ or "").resolve()
        if found.parents[1:2] != Path(peer.__file__).resolve().parents[1:2]:
            raise ImportError(
                f"panmesh needs the name {name}, but the program has imported {found}: rename it"
            )


def _coordinating(plan: peer.Plan, state: Path) -> AbstractAsyncContextManager[str]:
    _needs("bootstrap")
    from bootstrap.in_process import coordinating

    return coordinating(plan, state)


def __getattr__(name: str) -> Any:
    if name in _SIMULATIONS:
        _needs("bootstrap", "simulations")
        return getattr(import_module(_SIMULATIONS[name]), name)
    if name == "run":
        from peer.runtime.runner import offer_coordinator

        offer_coordinator(_coordinating)
    if not hasattr(peer, name):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(peer, name)


def __dir__() -> list[str]:
    return sorted(__all__)
