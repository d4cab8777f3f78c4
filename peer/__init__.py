"""Everything a device runs: the peer, and the algorithms by which it finds whom to learn with.

    from panmesh import Plan, run
    results = run(Plan(n=4, rounds=10))

CONTRIBUTING.md has the map of the folders. The names below are imported when they are first used,
so that a command that needs no torch does not load it.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from peer.base.name_clash import explain_name_clashes
from peer.compat import serve_former_paths
from peer.runtime.assembly import offer_parts
from peer.text.terminal import guard_log_records

serve_former_paths()
explain_name_clashes()
offer_parts()
guard_log_records()

if TYPE_CHECKING:
    from peer.algorithms.algorithm import Algorithm
    from peer.errors import PanmeshWarning, UserError
    from peer.export.held_out import held_out
    from peer.export.model import export_model, load_model
    from peer.learning.training.tasks import Task
    from peer.matching.panm.own_similarity import similarity
    from peer.matching.registry import method
    from peer.plan import Plan
    from peer.rounds.result import Result
    from peer.runtime.node import Peer
    from peer.runtime.runner import run
    from peer.settings import PeerSettings

_HOMES = {
    "Algorithm": "peer.algorithms.algorithm",
    "PanmeshWarning": "peer.errors",
    "Peer": "peer.runtime.node",
    "PeerSettings": "peer.settings",
    "Plan": "peer.plan",
    "Result": "peer.rounds.result",
    "Task": "peer.learning.training.tasks",
    "UserError": "peer.errors",
    "export_model": "peer.export.model",
    "held_out": "peer.export.held_out",
    "load_model": "peer.export.model",
    "method": "peer.matching.registry",
    "run": "peer.runtime.runner",
    "similarity": "peer.matching.panm.own_similarity",
}

__all__ = [
    "Algorithm", "PanmeshWarning", "Peer", "PeerSettings", "Plan", "Result", "Task", "UserError",
    "export_model", "held_out", "load_model", "method", "run", "similarity",
]  # fmt: skip


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)
