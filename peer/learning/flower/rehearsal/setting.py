"""What a rehearsal is given, and the error by which it refuses an app."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from flwr.app import Message, RecordDict

from peer.errors import UserError
from peer.learning.flower.rehearsal.made_up import Manner, Pattern


@dataclass(frozen=True)
class Setting:
    """The circumstances of a rehearsal.

    Attributes:
        nodes: how many there are at least.
        horizon: the most rounds that are rehearsed.
        last: the last round that peers may run.
        ask: returns a real ClientApp's answer to a message. It raises UserError.
        is_first: whether the ServerApp may really prepare files and print, up to its first round.
        draws_otherwise: whether the global generators give other numbers from round 1 on.
        samples_all: whether strategies are told to sample every node.
        has_plain_server: whether Flower's Server and ClientManager replace those of the app,
            and `start` gets no central evaluation.
    """

    run_config: Mapping[str, Any]
    nodes: int
    horizon: int
    last: int
    ask: Callable[[Message], RecordDict]
    manner: Manner = Manner.LEARNING
    pattern: Pattern | None = None
    is_first: bool = False
    draws_otherwise: bool = False
    samples_all: bool = False
    has_plain_server: bool = False


class NeedsServerError(UserError):
    """The app would be wrong or unprotected without its server."""
