"""Runs an app's ServerApp against made-up replies, and notes what it does.

Its own code and Flower's run as they are, with three exceptions: its central evaluation is only
noted, since no device has those data; it waits for nothing; and what it saves is thrown away.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from flwr.app import Context, RecordDict
from flwr.serverapp import ServerApp

from peer.errors import UserError
from peer.learning.flower.instructions import TRAIN
from peer.learning.flower.rehearsal.grid import EnoughSeen
from peer.learning.flower.rehearsal.setting import NeedsServerError, Setting
from peer.learning.flower.rehearsal.transcript import Transcript
from peer.learning.flower.rehearsal.watch import Watch
from peer.learning.flower.running import app_errors
from peer.learning.flower.shelter import sheltered


def rehearse(server: ServerApp, setting: Setting) -> Transcript:
    """Return what a ServerApp does. Raises UserError if it fails before its first round, or does
    what peers cannot do without it."""
    with sheltered(is_preparing=setting.is_first) as shelter, _quiet(), ExitStack() as stack:
        watch = Watch(setting, shelter, stack)
        transcript, grid = watch.transcript, watch.grid
        watch.begin()
        try:
            with app_errors("the app's ServerApp has failed"), suppress(EnoughSeen):
                server(grid, Context(1, 1, {}, RecordDict(), dict(setting.run_config)))
            if grid.refusal is not None:
                raise grid.refusal
        except UserError as error:
            has_begun = bool(transcript.rounds and transcript.rounds[0].instructions[TRAIN])
            if isinstance(error, NeedsServerError) or not has_begun:
                raise
            transcript.failure = transcript.failure or error.message
        else:
            transcript.has_ended = not grid.is_closed
        grid.close()
        if transcript.rounds and watch.refusal is None:
            shelter.keep_preparation()
    if watch.refusal is not None:  # the app has caught it
        raise watch.refusal
    if not transcript.rounds:
        raise UserError("the app's ServerApp asks nobody to train", "let it run at least one round")
    return transcript


@contextmanager
def _quiet() -> Iterator[None]:
    """Keep Flower from logging of rounds and samples that do not take place."""
    logger = logging.getLogger("flwr")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)
