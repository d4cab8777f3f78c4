"""What a peer makes of the keys that are "auto", by its own loader and samples.

The rate is not among them. The sites choose that together, in `peer.rounds.race`.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.data.dataset.dataset import Array
from peer.learning.learner import Learner, has_own_step
from peer.learning.training.schedule import samples_per_round
from peer.plan import Plan
from peer.plan.adjustment import OF_OPTIMISER, with_values
from peer.plan.catalog import FLOWER
from peer.plan.fitted_keys import STEPS

_CHANCE: Final = 0.01
"""[choice] The level of the test of whether a peer's classes are spread evenly."""


class Sizes(NamedTuple):
    """A peer's training `samples`, its loader's `batch`, and whether it `has_step` of the
    user's."""

    samples: int
    batch: int
    has_step: bool


def tailored(plan: Plan, sizes: Sizes) -> Plan:
    """Return the plan by which a peer trains. Only its rate may be left open."""
    if sizes.has_step:
        plan = for_own_step(plan)
    if not plan.training.tailor:
        return plan
    plan = _with_steps(with_loaders_batch(plan, sizes.batch), sizes)
    left_open = tuple(key for key in plan.training.tailor if key == "lr")
    training = plan.training.model_copy(update={"tailor": left_open})
    return plan.model_copy(update={"training": training})


def _with_steps(plan: Plan, sizes: Sizes) -> Plan:
    """Return the plan with the steps of a peer's epoch, if it asks for that."""
    training = plan.training
    if "steps" not in training.tailor or training.steps is None:
        return plan
    epoch = round(sizes.samples / training.batch)
    update: dict[str, Any] = {"steps": max(training.steps, min(epoch, STEPS[-1]))}
    if sizes.has_step:  # it gets what its loader would give it
        update = {"steps": None, "epochs": 1}
    return plan.model_copy(update={"training": training.model_copy(update=update)})


def for_own_step(plan: Plan) -> Plan:
    """Return the plan by which a user's step trains: one pass a round, unless it says otherwise."""
    if plan.training.gives_epochs or plan.training.steps is not None:
        return plan
    return with_values(plan, {"training.epochs": 1})


def samples_of_round(plan: Plan, learner: Learner) -> int:
    """Return the samples that a learner processes in a round, by which simulations count time."""
    if has_own_step(learner) and plan.model != FLOWER:  # nobody knows the passes of an app
        plan = for_own_step(plan)
    return samples_per_round(plan, learner.samples)


def warn_of_idle_adjustments(plan: Plan, sizes: Sizes) -> None:
    """Warn of each adjusted key whose value does not decide this peer's training."""
    wanted = plan.training
    in_use = tailored(plan, sizes).training
    remedy = 'each device fits it; write a number, and have no "{}" in training.tailor'
    idle = {}
    if in_use.steps != wanted.steps:
        idle["training.steps"] = remedy.format("steps")
    if in_use.batch != wanted.batch:
        idle["training.batch"] = remedy.format("batch")
    if wanted.steps is not None:
        idle["training.epochs"] = "the plan has training.steps; leave that key out"
    if sizes.has_step:
        idle |= dict.fromkeys(OF_OPTIMISER, "the module's own step has its own optimiser")
        if sizes.batch not in (1, wanted.batch):
            idle["training.batch"] = "the module's own step gets the batches of its DataLoader"
    for key in plan.adjusted_keys:
        if key in idle:
            warn_once(f"the edit of {key} does not apply on this device, because {idle[key]}")


def with_loaders_batch(plan: Plan, batch: int) -> Plan:
    """Return the plan with the `batch` size of the user's DataLoader, if it asks for that."""
    # 1 is DataLoader's default, which says nothing of what its user wants.
    if "batch" not in plan.training.tailor or batch == 1:
        return plan
    return plan.model_copy(update={"training": plan.training.model_copy(update={"batch": batch})})


def needs_prior(plan: Plan, labels: Array, classes: int) -> bool:
    """Tell whether a peer with these training labels [m] has the plan's prior."""
    if not plan.prior or "prior" not in plan.training.tailor:
        return plan.prior
    from scipy.special import chdtrc

    counts = np.bincount(labels, minlength=classes)
    return bool(chdtrc(classes - 1, classes * counts.var() / counts.mean()) < _CHANCE)


def without_choices(plan: Plan) -> Plan:
    """Return a plan that holds out no samples, for a site that could judge nothing on them."""
    final = plan.final.model_copy(update={"blend": False})
    defence = plan.defence.model_copy(update={"gate": False})
    return plan.model_copy(update={"final": final, "defence": defence})
