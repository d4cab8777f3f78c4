"""Everything a device runs: the peer, and the algorithms by which it finds whom to learn with.

    from panmesh import Plan, run
    results = run(Plan(n=4, rounds=10))

The rooms, each of which imports only those after it: `cli` (commands, views), `runtime` (the life
of a process), `rounds` (train, publish, match, aggregate), `storage` (what is kept on disk),
`network` (messages, transport, membership, security, MQTT), `learning` (data, models, training),
`matching` (whom to learn with), `aggregation` (how models become one), `files`. Every room may
import the modules of this folder. The names below are imported when they are first used, so that a
command that needs no torch does not load it.
"""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peer.platforms import refuse_windows

refuse_windows()

if TYPE_CHECKING:
    from peer.learning.training.tasks import Task
    from peer.plan import Plan
    from peer.rounds.result import Result
    from peer.runtime.node import Peer
    from peer.runtime.runner import run
    from peer.runtime.settings import PeerSettings
    from peer.storage.export import export_model, load_model

__path__.append(str(Path(__file__).parent / "compat" / "modules"))

_HOMES = {
    "Peer": "peer.runtime.node",
    "PeerSettings": "peer.runtime.settings",
    "Plan": "peer.plan",
    "Result": "peer.rounds.result",
    "Task": "peer.learning.training.tasks",
    "export_model": "peer.storage.export",
    "load_model": "peer.storage.export",
    "run": "peer.runtime.runner",
}

__all__ = ["Peer", "PeerSettings", "Plan", "Result", "Task", "export_model", "load_model", "run"]


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)
