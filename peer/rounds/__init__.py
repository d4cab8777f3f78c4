"""The round: its program and rules (pure), the gossip and the coordinated peer, and exchanges.

`program` is run by the live peer and by everything simulated. May import learning, matching,
aggregation, network, storage and files.
"""

from typing import Any


def __getattr__(name: str) -> Any:
    """Return `Result`, which release f270cb2 had here, without importing it for every module."""
    if name != "Result":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from peer.rounds.result import Result

    return Result
