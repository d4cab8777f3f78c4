"""Runs an app's ServerApp to its end, or to the plan's last round."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.base.flower_app import FlowerApp
from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.build import nodes_of
from peer.learning.flower.client import Node
from peer.learning.flower.clients import Clients
from peer.learning.flower.dry_app import DryApp, dry_process
from peer.learning.flower.running import app_errors
from peer.plan import Plan
from simulations.populations.server_app.grid import FixedGrid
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
    process = dry_process(app, plan.seed)
    nodes = nodes_of(app, range(plan.n), plan.n)
    try:
        return process.call(_run, nodes, plan.rounds, on_news=on_round, may_print=True)
    finally:
        process.stop()


def _run(dry: DryApp, nodes: Sequence[Node], most: int) -> WholeRun:
    whole = dry.whole()
    clients = dry.clients(nodes)
    with dry.as_server() as context, in_one_thread(), watched(context) as watch:
        rounds = Rounds(clients, watch, most, dry.surroundings.tell)
        try:
            with app_errors("the app's ServerApp has failed"), suppress(LastRoundIsOver):
                whole.server.app(FixedGrid(clients.node_ids, rounds.deliver), context)
        except UserError:
            _raise_if_all_failed(rounds, clients)  # which is then the likelier cause
            raise
        _raise_if_all_failed(rounds, clients)
        if not rounds.t:
            raise UserError("the app's ServerApp sends no model to train", NEEDS_WEIGHTS)
        rounds.finish()
    for error in clients.errors:
        error.message = dry.surroundings.mirror.as_real(error.message)
    return WholeRun(rounds.all, clients.errors, rounds.knows_final_model)


def _raise_if_all_failed(rounds: Rounds, clients: Clients) -> None:
    if clients.errors and not any(own.trained for own in rounds.all):
        raise clients.errors[0]
