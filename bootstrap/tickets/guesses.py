"""The devices' guesses of the task, and the node's decision, which goes into the plan's file."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path

import tomlkit

from bootstrap.tickets.changed_plan import edited
from peer.base.files.atomic import write_atomically
from peer.base.files.user_files import text_of
from peer.base.quorum import Quorum
from peer.errors import UserError
from peer.joining.agreement.protocol import SETTLE
from peer.joining.agreement.requests import PRESENT_FOR
from peer.joining.task_guess import awaits_task, decided_task
from peer.network.wire.messages import Done, Guess
from peer.plan import Plan

log = logging.getLogger(__name__)


class Guesses:
    """Collects the guesses for the served `plan`, which is that of the `file`."""

    def __init__(self, plan: Plan, file: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._plan, self._file, self._clock = plan, file, clock
        self._heard: dict[str, tuple[Guess, float]] = {}
        self._last_arrival, self._is_decided = clock(), not awaits_task(plan)

    def take(self, guess: Guess) -> Done:
        """Answer a `Guess`, and decide once the quorum is present and no further device comes."""
        if self._is_decided or guess.plan != self._plan.digest:
            return Done()
        now = self._clock()
        self._heard = {peer: own for peer, own in self._heard.items() if now < own[1] + PRESENT_FOR}
        if guess.sender not in self._heard:
            self._last_arrival = now
        self._heard[guess.sender] = guess, now
        quorum = Quorum(self._plan.quorum, patience=SETTLE)
        if quorum.is_met(len(self._heard), now - self._last_arrival):
            self._is_decided = True
            kind = decided_task([own for own, _ in self._heard.values()])
            log.info("the labels of %d devices suggest the task %s", len(self._heard), kind)
            try:
                self._write(kind)
            except (OSError, UserError) as error:
                log.error('%s; replace infer = true in the plan by kind = "%s"', error, kind)
        return Done()

    def _write(self, kind: str) -> None:
        """Put the task into the file as the operator has it now, with its comments."""
        text = text_of(self._file, "the plan")
        if Plan.from_toml(text).digest != self._plan.digest:
            raise UserError(f"{self._file} is not the plan that is served")
        decided = tomlkit.item(kind).comment("as the labels of the first devices suggest")
        write_atomically(self._file, edited(text, {"task.infer": None, "task.kind": decided}))
