"""Runs an app's ServerApp to its end, or to the plan's last round."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple
from unittest.mock import patch

import numpy as np
from flwr.app import Context, Message, RecordDict

from peer.base.flower_app import FlowerApp
from peer.base.rng import GLOBAL_RNG, Purpose, integer_seed
from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.importing import import_app
from peer.learning.flower.running import app_errors, seeded, seeded_rng
from peer.learning.flower.shelter import sheltered
from peer.plan import Plan
from simulations.populations.server_app.clients import Clients
from simulations.populations.server_app.grid import LocalGrid
from simulations.populations.server_app.hooks import in_one_thread, watched
from simulations.populations.server_app.rounds import LastRoundIsOver, Round, Rounds


class WholeRun(NamedTuple):
    """The `rounds` from 0 on, and the `errors` of ClientApps, which became error replies.

    It `knows_final_model` unless a loop of the app's keeps that to itself.
    """

    rounds: list[Round]
    errors: list[UserError]
    knows_final_model: bool


def run_server_app(app: FlowerApp, plan: Plan, on_round: Callable[[int], None]) -> WholeRun:
    """Run the app with the plan's n, seed and at most its rounds; tell `on_round` of each.

    Raises UserError if the ServerApp fails, or no training succeeds.
    """
    seed = integer_seed(plan.seed, Purpose.INITIAL_WEIGHTS)
    server, client = import_app(app, seed)
    if "torch" in sys.modules:
        sys.modules["torch"].set_num_threads(1)  # as the other methods have it
    clients = Clients(client, app, plan)
    context = Context(1, 1, {}, RecordDict(), app.whole_run_config())
    with (
        seeded(seed, server.generators),
        sheltered(is_preparing=True, is_silent=False) as shelter,
        in_one_thread(),
        watched(context) as watch,
        _lock_lent(),
    ):
        shelter.divert(np.random, "default_rng", seeded_rng, always=True)
        rounds = Rounds(clients, watch, plan.rounds, on_round)

        def deliver(messages: list[Message]) -> list[Message]:
            shelter.end_preparation()
            with patch.object(shelter, "is_on", False):  # ClientApps write as under other methods
                return rounds.deliver(messages)

        try:
            with app_errors("the app's ServerApp has failed"), suppress(LastRoundIsOver):
                server.app(LocalGrid(clients.node_ids, deliver), context)
        except UserError:
            _raise_if_all_failed(rounds, clients)  # which is then the likelier cause
            raise
        _raise_if_all_failed(rounds, clients)
        if not rounds.t:
            raise UserError("the app's ServerApp sends no model to train", NEEDS_WEIGHTS)
        shelter.is_on = False
        rounds.finish()
    return WholeRun(rounds.all, clients.errors, rounds.knows_final_model)


def _raise_if_all_failed(rounds: Rounds, clients: Clients) -> None:
    if clients.errors and not any(own.trained for own in rounds.all):
        raise clients.errors[0]


@contextmanager
def _lock_lent() -> Iterator[None]:
    """Let go of `GLOBAL_RNG`, however often this thread holds it. An app may call the Grid from
    threads of its own, and each call of a ClientApp needs that lock."""
    held = 0
    with suppress(RuntimeError):
        while True:
            GLOBAL_RNG.release()
            held += 1
    try:
        yield
    finally:
        for _ in range(held):
            GLOBAL_RNG.acquire()
