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
from peer.migrate.pickles import serve_stored_paths
from peer.runtime.assembly import offer_parts
from peer.text.terminal import guard_log_records

serve_stored_paths()
explain_name_clashes()
offer_parts()
guard_log_records()

if TYPE_CHECKING:
    from peer.algorithms.algorithm import Algorithm
    from peer.algorithms.round import AlgorithmRound
    from peer.base.logs import collected_warnings
    from peer.errors import PanmeshWarning, StateError, UserError
    from peer.export.held_out import held_out
    from peer.export.model import LearnedModel, export_model, load_model
    from peer.learning.learner import Entry, Learner, Manifest, Scores, Stateful
    from peer.learning.training.tasks import Task
    from peer.learning.trial import Tried
    from peer.matching.base import (
        Choice,
        Evidence,
        Matcher,
        MatcherSettings,
        PulledModels,
        WeighingMatcher,
    )
    from peer.matching.common import BaseMatcher, Round
    from peer.matching.panm.own_similarity import similarity
    from peer.matching.registry import method
    from peer.matching.selection import check_keys, check_round, draw, most_similar
    from peer.metrics import metric
    from peer.plan import Plan
    from peer.rounds.result import Result
    from peer.runtime.node import Peer
    from peer.runtime.runner import run
    from peer.settings import PeerSettings

_HOMES = {
    "Algorithm": "peer.algorithms.algorithm",
    "AlgorithmRound": "peer.algorithms.round",
    "BaseMatcher": "peer.matching.common",
    "Choice": "peer.matching.base",
    "Entry": "peer.learning.learner",
    "Evidence": "peer.matching.base",
    "LearnedModel": "peer.export.model",
    "Learner": "peer.learning.learner",
    "Manifest": "peer.learning.learner",
    "Matcher": "peer.matching.base",
    "MatcherSettings": "peer.matching.base",
    "PanmeshWarning": "peer.errors",
    "Peer": "peer.runtime.node",
    "PeerSettings": "peer.settings",
    "Plan": "peer.plan",
    "PulledModels": "peer.matching.base",
    "Result": "peer.rounds.result",
    "Round": "peer.matching.common",
    "Scores": "peer.learning.learner",
    "StateError": "peer.errors",
    "Stateful": "peer.learning.learner",
    "Task": "peer.learning.training.tasks",
    "Tried": "peer.learning.trial",
    "UserError": "peer.errors",
    "WeighingMatcher": "peer.matching.base",
    "check_keys": "peer.matching.selection",
    "check_round": "peer.matching.selection",
    "collected_warnings": "peer.base.logs",
    "draw": "peer.matching.selection",
    "export_model": "peer.export.model",
    "held_out": "peer.export.held_out",
    "load_model": "peer.export.model",
    "method": "peer.matching.registry",
    "metric": "peer.metrics",
    "most_similar": "peer.matching.selection",
    "run": "peer.runtime.runner",
    "similarity": "peer.matching.panm.own_similarity",
}

__all__ = [
    "Algorithm", "AlgorithmRound", "BaseMatcher", "Choice", "Entry", "Evidence", "LearnedModel",
    "Learner", "Manifest", "Matcher", "MatcherSettings", "PanmeshWarning", "Peer", "PeerSettings",
    "Plan", "PulledModels", "Result", "Round", "Scores", "StateError", "Stateful", "Task", "Tried",
    "UserError", "WeighingMatcher", "check_keys", "check_round", "collected_warnings", "draw",
    "export_model", "held_out", "load_model", "method", "metric", "most_similar", "run",
    "similarity",
]  # fmt: skip


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)
