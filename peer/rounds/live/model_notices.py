"""Tells the log and status that a device's step fails, it has kept its model, or missed rounds.

A verdict has the first two warnings too, but only at a renewal, and not every device has one.
"""

from __future__ import annotations

import logging

from peer.base.condition import Cause, Condition
from peer.learning.learner import Learner, kept_from, step_failure

log = logging.getLogger(__name__)


def note_step(condition: Condition, learner: Learner, t: int) -> None:
    """Note how the user's step has done in round t. The log gets only the first of its failures in
    a row, since an error's text may differ in each."""
    has_failed_before = Cause.STEP_FAILS in condition.notices
    if failure := step_failure(learner):
        text = f"nothing is trained here, since {failure}; each round tries it again"
        condition.note(Cause.STEP_FAILS, text)
        if not has_failed_before:
            log.warning("round %d: %s", t, text)
    elif has_failed_before:
        condition.clear(Cause.STEP_FAILS)
        log.info("round %d: the training step works again", t)


def note_renewal(condition: Condition, learner: Learner) -> None:
    """Note whether the model in use has stayed at the last renewal."""
    if (t := kept_from(learner)) is None:
        condition.clear(Cause.KEPT_MODEL)
        return
    text = f"the model of round {t} stays in use, since its renewal was clearly worse"
    if condition.note(Cause.KEPT_MODEL, text):
        log.warning("%s", text)


def note_missed(condition: Condition, missed: int, rounds: int) -> None:
    """Note whether a device has `missed` much of the last so many `rounds`. [choice] That is over a
    third of them."""
    if 3 * missed <= rounds:
        condition.clear(Cause.MISSED_ROUNDS)
        return
    is_news = Cause.MISSED_ROUNDS not in condition.notices
    text = f"{missed} of the last {rounds} rounds went on without this device"
    condition.note(Cause.MISSED_ROUNDS, text)
    if is_news:
        log.info("%s", text)
