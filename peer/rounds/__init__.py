"""The round: its program and rules, which do no I/O, and their live drivers."""

from typing import Any


def __getattr__(name: str) -> Any:
    """Return `Result`, which release f270cb2 had here, without importing it for every module."""
    if name != "Result":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from peer.rounds.result import Result

    return Result
