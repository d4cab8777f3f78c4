"""What a device will need for a large model: one timed round, and what follows from it.

The [choice]s are those that `simulate bench --devices` measures.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar, cast

from peer.base.files.shelf import LARGE
from peer.learning.blend.access import final_stage_in
from peer.learning.learner import STEP, Learner, Vector, innermost, local_state, tensors_of
from peer.network.wire.changes import Packed
from peer.network.wire.vectors import WIDTH
from peer.plan import Plan
from peer.rounds import rules
from peer.rounds.feedback import ErrorFeedback
from peer.runtime.health.allocator import reuse_memory
from peer.runtime.owner.daily_bytes import DAY
from peer.storage.kept_models import MOST_KEPT
from peer.system.memory import peak_memory

BESIDE_TRAINING: Final = 4.5
"""[choice] The vectors that a device holds beyond what a first training has held."""
EARLY_CHANGE: Final = 1.15
LATER_CHANGE: Final = 0.7
PACKED: Final = 3
"""[choice] The bytes of a change until the first model and after it, and those of a later rounded
model, as multiples of those of the model of round 1."""
EVALUATIONS: Final = 4
"""[choice] Those of an average round: its scores, and the tests of its partners."""
ROUNDINGS: Final = 16
"""[choice] All other arithmetic of a round takes as long as so many roundings of the model."""
TUNING_ROUNDS: Final = 20
CANDIDATES: Final = 4
"""[choice] The rounds in which a renewal tunes, and the networks that it writes."""

Item = TypeVar("Item")


class Timed(NamedTuple):
    """What one round of a learner has taken.

    Attributes:
        size, optimiser: the bytes of its vector, and of what the user's step keeps.
        whole: those of the file with all its tensors, if the plan writes one.
        sent: the bytes that a partner gets of its model.
        peak: the most memory that this process has had.
        training, evaluation, rounding: the CPU seconds of these parts of a round.
        chooses: whether its final model is chosen among tuned networks and one alone.
        trains_alone: whether it trains a network alone beside the first rounds.
    """

    size: int
    optimiser: int
    whole: int
    sent: int
    peak: int
    training: float
    evaluation: float
    rounding: float
    chooses: bool
    trains_alone: bool


class Needs(NamedTuple):
    """Estimates for a device, in bytes. It needs so many CPU `seconds`, and sends `first_sent`,
    until its first model. The figures of a day are None unless paced rounds follow it."""

    memory: float
    disk: float
    seconds: float
    first_sent: float
    daily_sent: float | None
    daily_written: float | None


def _with_seconds(work: Callable[[], Item]) -> tuple[Item, float]:
    began = time.thread_time()
    return work(), time.thread_time() - began


def timed(learner: Learner, plan: Plan, *, has_trained: bool) -> Timed | None:
    """Run a round with a learner; None for a small model, whose needs are those of any device.

    Unless it `has_trained` already, a first round comes before. Raises UserError.
    """
    manifest = learner.manifest
    if manifest.whole_bytes < LARGE:
        return None
    trainer = cast(Learner, innermost(learner))  # the others would train further networks
    initial = trainer.initial()
    reuse_memory(initial.nbytes)
    if not has_trained:
        trainer.fit(initial, 1)
    model, training = _with_seconds(lambda: trainer.fit(initial, min(2, plan.rounds)))
    whole = 0
    if not (plan.pace and plan.tailors_blend):  # see `Recorder.write_model`
        whole = sum(own.nbytes for own in tensors_of(trainer, model).values())
    peak = peak_memory()
    sent, rounding = _with_seconds(lambda: _bytes_sent(plan, trainer, model))
    _, evaluation = _with_seconds(lambda: learner.evaluate(learner.initial()))
    kept = sum(own.nbytes for name, own in local_state(trainer).items() if name.startswith(STEP))
    concluding = final_stage_in(learner)
    chooses = plan.blends and concluding is not None and concluding.validates
    has_verdict = concluding is not None and plan.has_verdict
    return Timed(
        4 * manifest.size, kept, whole, sent, peak, training, evaluation, rounding,
        chooses, chooses or has_verdict,
    )  # fmt: skip


def _bytes_sent(plan: Plan, learner: Learner, model: Vector) -> int:
    initial = learner.initial()
    weights = initial[: learner.manifest.trainable]
    whole = model.size * WIDTH[plan.network.precision]
    if plan.traits.is_central:  # as in a steady round
        return ErrorFeedback(plan, weights.size).sent(2, model, initial).bytes_for(whole)
    made = None
    if plan.quantisation:
        made = rules.rounded_for(plan, 0, 1, before=initial, model=model, initial=weights)
    if made is None:
        return whole
    return len(Packed.of(made).content) if plan.sends_changes else len(made.encoded())


def needs_of(timed: Timed, plan: Plan, devices: int) -> Needs:
    """Return what a device needs among so many `devices`, this one included."""
    state = timed.size + timed.optimiser
    partners = 1 if plan.traits.is_central else min(plan.matching.k, devices - 1)
    sent = 0 if plan.traits.is_alone else partners * timed.sent
    early, later = (EARLY_CHANGE, LATER_CHANGE) if plan.sends_changes else (1.0, 1.0)
    sends_whole_once = (
        plan.traits.is_central and not plan.traits.sends_updates and sent < timed.size
    )

    trainings = plan.rounds * (1 + timed.trains_alone) + TUNING_ROUNDS * timed.chooses
    beside = EVALUATIONS * timed.evaluation + ROUNDINGS * timed.rounding
    networks = CANDIDATES if timed.chooses else 1
    # Two checkpoints with the model before, w_0, the networks alone, and the kept models.
    on_disk = 2 * state + 2 * timed.size + 3 * state * timed.trains_alone
    on_disk += networks * timed.size * (1 if plan.until is None else MOST_KEPT)

    later_rounds = plan.last - plan.rounds
    rounds_a_day = min(DAY / plan.pace, later_rounds) if plan.pace and later_rounds else None
    own = PACKED * timed.sent if plan.sends_changes else timed.size
    written = state + own + ((networks - 1) * timed.size + timed.whole) / plan.periods.every
    return Needs(
        memory=timed.peak + BESIDE_TRAINING * timed.size,
        disk=on_disk + timed.whole,
        seconds=trainings * timed.training + plan.rounds * beside,
        first_sent=plan.rounds * early * sent + sends_whole_once * timed.size,
        daily_sent=rounds_a_day and rounds_a_day * later * sent,
        daily_written=rounds_a_day and rounds_a_day * written,
    )
