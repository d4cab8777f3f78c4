"""How a resting device spares its disk: a checkpoint leaves out what another file has already.

That is the model of the round before, and the common models of the usable checkpoint. Its own
model is always in it. On any device, the usable checkpoint is the only copy of the model in use.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np

from peer.base.files.shelf import is_set_aside
from peer.learning.ending.renewals import IN_USE, MODEL, STANDING, Standing, stored_model
from peer.learning.learner import MAKING, LocalState, Vector
from peer.metrics.verdict import Verdict
from peer.plan import Plan
from peer.storage.checkpoint import (
    USABLE,
    Checkpoint,
    FromRoundBefore,
    checksum,
    file_name_of,
    read_checkpoint,
)

_VERDICT = f"{MAKING}verdict"


class Sparing:
    """Decides what is written of each checkpoint of one start. It must be shown all of them."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._saved_digests: dict[int, str] = {}  # of the last saved model, by its round
        self._usable_common = ""  # the digest of the common models in the usable checkpoint

    def shorten(self, checkpoint: Checkpoint, *, has_diverged: bool) -> Checkpoint:
        """Return what is written of a checkpoint: all of it, unless the device rests after it."""
        plan = self._plan
        checkpoint = _without_model_in_use(checkpoint, is_usable=plan.periods.ends(checkpoint.t))
        is_hurried = plan.rolls and checkpoint.t < plan.rounds
        if not plan.pace or is_hurried or checkpoint.t >= plan.last:
            return checkpoint

        common = _common_models(checkpoint)
        if plan.periods.ends(checkpoint.t):
            self._usable_common = checksum("", common)
        elif common and checksum("", common) == self._usable_common:
            rest = {name: value for name, value in checkpoint.local.items() if name not in common}
            checkpoint = replace(checkpoint, local=rest, lacks_common=True)

        if is_set_aside(checkpoint.model):  # the shelf has each vector once as it is
            return checkpoint
        before = self._saved_digests.get(checkpoint.t - 1)
        self._saved_digests = {checkpoint.t: vector_digest(checkpoint.model)}
        if before is None or has_diverged:
            return checkpoint
        # See `peer.rounds.rules.against_drift`.
        needs_own = plan.tailors_rounds and checkpoint.t < plan.rounds
        return referring_back(checkpoint, before, needs_own=needs_own)


def _without_model_in_use(checkpoint: Checkpoint, *, is_usable: bool) -> Checkpoint:
    """A usable checkpoint is that model. Any other keeps only its standing, as a sign of it."""
    dropped = MODEL if is_usable else IN_USE
    local = checkpoint.local
    kept = {n: own for n, own in local.items() if n == STANDING or not n.startswith(dropped)}
    return checkpoint if len(kept) == len(local) else replace(checkpoint, local=kept)


def with_model_in_use(checkpoint: Checkpoint, plan: Plan, path: Path) -> Checkpoint:
    """Return a checkpoint of a state directory with the model in use, for its next renewal.

    If the usable checkpoint is damaged, that renewal is taken as it is.
    """
    if checkpoint.t >= plan.last:
        return checkpoint
    usable: Checkpoint | None = checkpoint
    known = LocalState()
    if STANDING in checkpoint.local:
        # One that has a verdict in any other round had finished, and its rounds were raised since.
        if not (plan.periods.ends(checkpoint.t) or _VERDICT in checkpoint.local):
            usable = read_checkpoint(path / USABLE) if (path / USABLE).exists() else None
    elif checkpoint.t == plan.rounds and (text := checkpoint.local.get(_VERDICT)) is not None:
        # Its plan had no renewals at first.
        parts = Verdict.model_validate_json(text.tobytes()).parts
        known = Standing(t=checkpoint.t, parts=parts).tensors()
    else:
        return checkpoint
    if usable is None:
        return checkpoint
    known |= {name: own for name, own in usable.local.items() if name.startswith(IN_USE)}
    of_model = {name: own for name, own in usable.local.items() if not name.startswith(MAKING)}
    model = stored_model(usable.exported, of_model)
    return replace(checkpoint, local=checkpoint.local | known | model)


def _common_models(checkpoint: Checkpoint) -> LocalState:
    prefix = f"{MAKING}common/"
    return {name: value for name, value in checkpoint.local.items() if name.startswith(prefix)}


def with_common_models(checkpoint: Checkpoint, path: Path) -> Checkpoint:
    """Return a checkpoint of a state directory with the common models that it has left out.

    If the usable checkpoint is damaged, the peer still has them in `peer.storage.sums.HELD`.
    """
    if not checkpoint.lacks_common:
        return checkpoint
    usable = read_checkpoint(path / USABLE)
    common = {} if usable is None else _common_models(usable)
    return replace(checkpoint, local=checkpoint.local | common, lacks_common=False)


def vector_digest(vector: Vector) -> str:
    """Return what a checkpoint knows the model [e] of the round before by."""
    return checksum("", {"model": vector})


def referring_back(checkpoint: Checkpoint, before: str, *, needs_own: bool) -> Checkpoint:
    """Return a checkpoint without the vectors for which the model of the round before can serve.

    That model has the digest `before`, and its training has not diverged. It usually is `previous`,
    bit for bit. It also stands in for `own`, which was trained from it, unless the next round
    `needs_own`: that vector is then read only if the first training after a restart diverges.
    """
    previous = checkpoint.previous
    from_before = FromRoundBefore(
        digest=before,
        own=not (needs_own or np.array_equal(checkpoint.own, checkpoint.model)),
        previous=previous is not None and vector_digest(previous) == before,
    )
    if not (from_before.own or from_before.previous):
        return checkpoint
    if from_before.previous:
        previous = None
    own = checkpoint.model if from_before.own else checkpoint.own
    return replace(checkpoint, own=own, previous=previous, from_before=from_before)


def with_all_vectors(checkpoint: Checkpoint, path: Path) -> Checkpoint:
    """Return a checkpoint of a state directory with the vectors that it refers to.

    If the other file is damaged, the peer goes on without them, as after it has adopted a model.
    """
    if (wanted := checkpoint.from_before) is None:
        return checkpoint
    checkpoint = replace(checkpoint, from_before=None)
    before = read_checkpoint(path / file_name_of(checkpoint.t - 1))
    if before is not None and vector_digest(before.model) == wanted.digest:
        if wanted.own:
            checkpoint.own = before.model
        if wanted.previous:
            checkpoint.previous = before.model
    return checkpoint
