"""The seam at which a period of rounds ends with a usable model.

The papers' round needs nothing here: its model is usable as it is. `peer.rounds.blending` has the
finisher that makes a blend and a verdict, so the round itself knows neither.

[choice] The final steps belong to the period's last round (`peer.plan.periods`), whose row and
checkpoint have their result. Nothing of it is sent.
"""

# ruff: noqa: ARG002 - this form does nothing with its arguments

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any, TypeAlias

from peer.base.logs import warn_once
from peer.base.profile import Profile
from peer.learning.learner import Learner, Vector, after_mean, innermost, step_failure
from peer.metrics.difference import Overall
from peer.network.wire.messages import Assignment, Summary
from peer.network.wire.vectors import is_sound
from peer.plan import Plan
from peer.rounds.addends import Mean, Of, Part

CONSULTED = 32
"""[choice] Peers whose summaries one asks for at most."""

Step = Callable[[Learner, Vector], Vector]
"""Takes the model [e] that a peer would export, and returns the one that it exports instead. It
is a function of a module: an engine sends it to its workers by name."""
Experience: TypeAlias = Any
"""What peers tell each other before they finish, or None. Rounds pass it on and never read it."""


def fine_tuned(plan: Plan, learner: Learner, model: Vector) -> Vector:
    """Return `model` [e] after training.fine_tune more rounds of local training, alone.

    [choice] They count on from T: the learning rate decays further, and under privacy they spend
    epsilon as any round does.
    """
    rounds = range(plan.last + 1, plan.last + 1 + plan.training.fine_tune)
    return trained_locally(plan, learner, model, rounds, "training.fine_tune")


def trained_locally(
    plan: Plan, learner: Learner, model: Vector, rounds: range, purpose: str
) -> Vector:
    """Return `model` [e] after the trainings of these `rounds`, without any averaging. If one fails
    or diverges, the model before it stays, and a warning of a failure names the `purpose`."""
    for t in rounds:
        trained = learner.fit(model, t)
        if failure := step_failure(innermost(learner)):
            warn_once(f"{purpose} ends early, since {failure}")
            break
        if not is_sound(trained, plan.network.norm_limit, learner.manifest.trainable):
            break
        model = trained
    return model


def pools(plan: Plan, t: int) -> bool:
    """Tell whether peers pool their summaries in round t."""
    return plan.periods.ends(t) and plan.blends and not (plan.traits.is_alone or plan.has_noise)


class Finisher:
    """Ends a period with the plan's fine-tuning, and adds nothing to that.

    A finisher has no state, so one serves all peers of a process.
    """

    def plan_of(self, learner: Learner, plan: Plan) -> Plan:
        """Return the plan as a live peer's learner finishes it. Its digest stays."""
        return plan

    def steps(
        self, plan: Plan, t: int, pooled: Experience = None, *, own_only: bool = False
    ) -> list[Step]:
        """Return the steps that end round t. With `own_only`, the others have not helped."""
        if not (plan.periods.ends(t) and plan.training.fine_tune):
            return []
        ending = plan if t == plan.last else plan.model_copy(update={"until": t})
        return [partial(fine_tuned, ending)]

    def final_model(
        self, plan: Plan, t: int, learner: Learner, model: Vector, pooled: Experience = None
    ) -> Vector:
        """Return what those steps make of a coordinator's `model` [e] of round t."""
        model = after_mean(learner, model, t)
        for step in self.steps(plan, t, pooled):
            model = step(learner, model)
        return model

    def train_alone(self, learner: Learner, t: int) -> None:
        """Do now what those steps would have to make up for the rounds until t."""

    def reopen(self, learner: Learner) -> None:
        """Let a learner evaluate the federated model again, after those steps."""

    def validates(self, learner: Learner) -> bool:
        """Tell whether a learner holds out the validation samples that the plan asks for."""
        return False

    def head(self, learner: Learner) -> list[slice]:
        """Return where a learner's vector has its last layer; all of it, if that is not known."""
        return [slice(None)]

    def classes(self, learner: Learner) -> int:
        """See `peer.matching.abilities.Descriptions`."""
        return 0

    def profile(self, learner: Learner) -> Profile | None:
        """Return the profile of a learner's site, if it gives one."""
        return None

    def adopted(self, learner: Learner, model: Vector) -> Vector:
        """Return another peer's `model` [e] as a learner goes on from it."""
        return model

    def experience(self, learner: Learner) -> Experience:
        """Return what a learner's peer tells the others."""
        return None

    def pool(self, told: Iterable[Experience], /) -> Experience:
        """Return the common experience of several peers."""
        return None

    # Where only masked sums leave a peer.

    def part(self, learner: Learner, bag: Collection[int], of: Of) -> Part:
        """Return what a peer gives to a mean that is not of the networks."""
        return Part((), None)

    def borrowed(self, learner: Learner, errors: Mean | None, folds: Mean | None) -> Experience:
        """Return the common experience in these means."""
        return None

    def overall(self, learner: Learner, bag: Collection[int], mean: Mean | None) -> Overall | None:
        """Return the verdict over all sites, from the mean of theirs."""
        return None

    # On the wire.

    def to_wire(self, experience: Experience, /) -> dict[str, Any]:
        """Return the fields of a message that carry an experience."""
        return {}

    def from_wire(self, message: Summary | Assignment) -> Experience:
        """Return the experience in a message. Raises ProtocolError."""
        return None


PLAIN = Finisher()
