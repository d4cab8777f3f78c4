"""Runs an app's ServerApp in a dry run, and notes what it does.

Its own code and Flower's run as they are, with three exceptions: all nodes take part in each round,
it waits for nothing, and its central evaluation runs only among real replies.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress

from flwr.app import Context
from flwr.serverapp import ServerApp

from peer.errors import UserError
from peer.learning.flower.clients import Clients
from peer.learning.flower.instructions import TRAIN
from peer.learning.flower.rehearsal.grid import EnoughSeen, NotingGrid
from peer.learning.flower.rehearsal.transcript import NeedsServerError, Setting, Transcript
from peer.learning.flower.rehearsal.watch import Watch
from peer.learning.flower.running import app_errors


def rehearse(
    server: ServerApp,
    context: Context,
    clients: Clients,
    setting: Setting,
    on_round: Callable[[Transcript], None],
) -> Transcript:
    """Return what a ServerApp does, and tell `on_round` of each round that begins.

    Raises UserError if it fails before its first round, or does what peers cannot do without it.
    """
    grid: NotingGrid = NotingGrid(setting, clients, lambda: on_round(grid.transcript))
    transcript = grid.transcript
    with ExitStack() as stack:
        watch = Watch(setting, grid, stack)
        watch.begin()
        try:
            with app_errors("the app's ServerApp has failed"), suppress(EnoughSeen):
                server(grid, context)
            if grid.refusal is not None:
                raise grid.refusal
        except UserError as error:
            has_begun = bool(transcript.rounds and transcript.rounds[0].instructions[TRAIN])
            if isinstance(error, NeedsServerError) or not has_begun:
                raise
            transcript.failure = transcript.failure or error.message
        else:
            transcript.has_ended = not grid.is_closed
    if watch.refusal is not None:  # the app has caught it
        raise watch.refusal
    if not transcript.rounds:
        raise UserError("the app's ServerApp asks nobody to train", "let it run at least one round")
    grid.close()
    return transcript
