"""The trial: one training step that finds errors before anything is written or sent.

A learner is tried on one batch, and is afterwards as it was.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol, runtime_checkable

from peer.errors import UserError
from peer.learning.learner import Learner, LocalState, Vector
from peer.plan import Plan
from peer.plan.meaning import LEAST_GATED
from peer.wording import flag, option

SCALE_HINT = (
    "inputs far from unit scale should be standardised: add "
    + option("standardise", True)
    + " to the data; a smaller training.lr helps as well"
)
"""What to do where a loss or a model is not finite, at the start or when training diverges."""

APP_HINT = (
    "lower the app's learning rate, perhaps by " + flag("run_config") + ", or scale its inputs"
)
"""The same for a Flower app."""

MADE_ANEW = (
    "a factory must make the same model every time: let it draw from torch's generator, which is "
    "seeded"
)
"""What to do about a factory that does not."""

_UNIT = 10.0
"""Inputs whose size is at most this are not what makes a loss infinite."""


@runtime_checkable
class Tried(Protocol):
    """A learner that can be tried before it is used."""

    def try_step(self, others: Iterable[int] = ()) -> None:
        """Train on one batch, then restore everything. `others`: numbers of training samples of the
        peers that this learner stands for. Raises UserError when it fails."""
        ...


def try_learner(learner: Learner, plan: Plan) -> None:
    """Raise UserError when a peer's learner cannot be trained by the plan."""
    check_samples(plan, learner.samples)
    if isinstance(learner, Tried):
        learner.try_step()


def check_samples(plan: Plan, samples: int) -> None:
    """Raise UserError when a peer's training samples are too few for the gate that the plan asks
    for. Where it is the method's own, such a peer goes without one."""
    if plan.defence.gate and plan.gated and not plan.held_out(samples):
        raise UserError(
            f"defence.gate holds out some of a peer's training samples, and {samples} are too few "
            "for that",
            f"give every peer at least {LEAST_GATED} training samples, or set defence.gate = false",
        )


def check_same_model(index: int, own: str, wanted: str) -> None:
    """Raise UserError when the digest of peer `index`'s model is not the `wanted` one of all."""
    if own != wanted:
        raise UserError(
            f"peer {index}'s model has the digest {own}, the others' {wanted}", MADE_ANEW
        )


def initial_vector(learner: Learner, start: LocalState) -> Vector:
    """Return w_0 [e] of the tensors that a federation starts from. Raises UserError unless they fit
    the learner's model."""
    try:
        return learner.manifest.flatten(start)
    except ValueError as error:
        raise UserError(
            f"the model that the federation starts from does not fit this one: {error}",
            "give the " + flag("model") + " that it was trained with",
        ) from None


def other_model(own: str, planned: str | None) -> UserError:
    """Return what to raise when the digest of a peer's model is not the plan's."""
    return UserError(
        f"this peer's model has the digest {own}, the plan says {planned}",
        "model, input shape and number of classes must be the same at every peer",
    )


def not_finite(what: str, x: Any) -> UserError:
    """Return what to raise when `what` is not finite for inputs `x` (a tensor or an array)."""
    low, high = float(x.min()), float(x.max())
    return UserError(
        f"{what} is not finite: its inputs range from {low:g} to {high:g}",
        SCALE_HINT
        if max(-low, high) > _UNIT
        else "look for a logarithm or a root of 0, or a division by it, in the model's forward",
    )
