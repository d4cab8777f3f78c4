"""The rule by which a device keeps the model in use, if a renewal is clearly worse.

`peer.learning.blend.in_use` measures both models by their errors, and
`peer.learning.selection.in_use` by the user's own score.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np
from pydantic import BaseModel

from peer.base.files.shelf import set_aside
from peer.learning.learner import MAKING, Learner, LocalState, Manifest, Vector, has_own_step
from peer.metrics.verdict import KEPT_MODEL, STEP_FAILS
from peer.plan import Plan

IN_USE: Final = f"{MAKING}in-use/"
"""Prefix of all that a learner's state has of the model in use."""
STANDING: Final = f"{IN_USE}standing"
MODEL: Final = f"{IN_USE}model/"
"""Prefix of that model's tensors beside its vector. No file has them twice: see
`peer.storage.sparing`."""
VECTOR: Final = f"{MODEL}.vector"

UNITS_OF_LEARNING: Final = 3.0
"""[choice] All that a model has learned is at most so many units of loss."""
LEAST_SETBACK: Final = 0.05
SETBACK_WITHOUT_INTERVAL: Final = 0.15
"""[choice] In units of loss. A renewal must be at least so much worse, even if that is sure."""
LONGEST_STAY: Final = 4
"""[choice] Times T rounds. Rolling rounds need as long to forget the rows that a site deletes."""


class Standing(BaseModel):
    """What is known of the model in use.

    Attributes:
        t: the round that has made it.
        is_kept: whether it has stayed at the last renewal.
        parts: the weights of its candidates, as a verdict has them.
        behind: how much worse it is than the best one before it. Renewals that are each a little
            worse must not add up.
        margin: how much of that may be chance.
        rows: the number of training rows that it was made of, where that matters.
        checksum: that of those rows, and of the common models.
    """

    t: int
    is_kept: bool = False
    parts: dict[str, float] = {}
    behind: float = 0.0
    margin: float = 0.0
    rows: int = 0
    checksum: int | None = None

    @property
    def kept_from(self) -> int | None:
        """Its round, if it `is_kept`."""
        return self.t if self.is_kept else None

    def kept(self) -> Standing:
        """Return the standing after a renewal that was not taken."""
        return self.model_copy(update={"is_kept": True})

    def may_stay(self, plan: Plan, learner: Learner, t: int) -> bool:
        """Tell whether the model may be kept in round t at all.

        Epsilon does not cover a choice by a site's samples. And where the rounds forget, no model
        must hold the deleted rows of another site for good.
        """
        forgets = plan.rolls and not has_own_step(learner)
        is_overdue = forgets and t > self.t + LONGEST_STAY * plan.rounds
        return t > self.t and not (plan.has_noise or is_overdue)

    def followed_by(
        self, new: Standing, setback: float, unit: float, chance: Callable[[], float | None]
    ) -> Standing | None:
        """Return the standing of a `new` model whose loss is higher by `setback`; None if it is
        clearly worse. `chance` returns half the width of that figure's 95 % interval, if known."""
        behind = max(0.0, self.behind + setback)
        margin = self.margin if behind else 0.0
        if setback > 0 and behind > LEAST_SETBACK * unit:
            found = chance()
            margin = max(margin, SETBACK_WITHOUT_INTERVAL * unit if found is None else found)
            if behind > margin:
                return None
        return new.model_copy(update={"behind": behind, "margin": margin})

    def tensors(self) -> LocalState:
        """Return it as a part of a learner's state."""
        return {STANDING: np.frombuffer(self.model_dump_json().encode(), np.uint8)}


def standing_in(state: LocalState) -> Standing | None:
    """Return the standing in a learner's state, if that has the model too. Raises ValueError."""
    if STANDING not in state or VECTOR not in state:
        return None
    return Standing.model_validate_json(state[STANDING].tobytes())


def stored_model(vector: Vector, local: LocalState) -> LocalState:
    """Return a model in use as a part of a state: of its `vector` [e] and its further tensors."""
    return {MODEL + name: tensor for name, tensor in local.items()} | {VECTOR: vector}


def model_in(state: LocalState, manifest: Manifest) -> tuple[Vector, LocalState]:
    """Return what `stored_model` was given. A checkpoint has personal tensors beside its vector,
    and they are put back. Raises ValueError for the tensors of another model."""
    local = {n.removeprefix(MODEL): own for n, own in state.items() if n.startswith(MODEL)}
    shared = Manifest(tuple(entry for entry in manifest.entries if entry.name not in local))
    return set_aside(manifest.flatten(shared.unflatten(state[VECTOR]) | local)), local


def renewal_warnings(kept_from: int | None, step_failure: str) -> dict[str, str]:
    """Return the warnings of a verdict, by kind. `kept_from` is the round of a model that is kept.

    A verdict leaves the device, so it lacks the text of the step's error.
    """
    found = {}
    if kept_from is not None:
        found[KEPT_MODEL] = f"is still that of round {kept_from}, as its renewal was clearly worse"
    if step_failure:
        found[STEP_FAILS] = "is not trained at present, as the step fails or its schedule has ended"
    return found
