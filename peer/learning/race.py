"""A site's part in the race of recipes: it trains alone by each, and measures the result.

`peer.rounds.race` has the rules. The learner stays as it was, and holds one network at a time.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar, cast

from peer.base.recipe import Chosen, Recipe
from peer.learning.ending.alone import tuned
from peer.learning.ending.network import without_step
from peer.learning.learner import Learner, Proxy, innermost
from peer.learning.training.schedule import Indices, validation
from peer.plan import FinalPlan, Plan
from peer.plan.methods import ALONE
from peer.plan.recipes import with_recipe
from peer.plan.tables.common import LEAST_SHARED

if TYPE_CHECKING:
    from peer.learning.training.torch_learner import TorchLearner

Item = TypeVar("Item")

MOST_SAMPLES: Final = 200
"""[choice] The validation samples that a site scores at most."""
WORST: Final = 1.0
"""The error of a recipe that has diverged, or that does not suit the module."""


class Entrant(NamedTuple):
    """A site that has a recipe to choose: by which `plan`, on so many validation `samples`, and
    what it has `chosen` so far. Samples too few for their errors to leave the site count as 0."""

    plan: Plan
    samples: int
    chosen: Chosen | None


def entrant_of(learner: Learner) -> Entrant | None:
    """Return a learner's site as an entrant; None if its rate is given, or is not panmesh's."""
    return _at_trainer(learner, _entrant)


def choose(learner: Learner, chosen: Chosen) -> None:
    """Let all learners of an entrant's site train by a recipe from now on."""
    _at_trainer(learner, partial(_choose, chosen))


def error_of(learner: Learner, recipe: Recipe, rounds: range) -> float:
    """Return the error, from 0 to `WORST`, of an entrant that has validation samples, when it
    trains w_0 alone by a recipe. Raises UserError if the user's code fails.

    It is the mean of the errors after each of some `rounds`.
    """
    return cast("float", _at_trainer(learner, partial(_error, recipe, rounds)))


def _at_trainer(learner: Learner, function: Callable[[TorchLearner], Item]) -> Item | None:
    if isinstance(learner, Proxy):
        return learner.at_learner(_at_trainer, function)
    trainer = innermost(learner)
    # Only torch's learner has this, and a Flower app may have to do without torch.
    has_open_rate = getattr(trainer, "open_plan", None) is not None
    return function(cast("TorchLearner", trainer)) if has_open_rate else None


def _entrant(trainer: TorchLearner) -> Entrant:
    assert trainer.open_plan is not None
    samples = len(_validation(trainer))
    return Entrant(trainer.open_plan, samples * (samples >= LEAST_SHARED), trainer.recipe.chosen)


def _choose(chosen: Chosen, trainer: TorchLearner) -> None:
    trainer.recipe.chosen = chosen


def _trial_plan(trainer: TorchLearner) -> Plan:
    """Return the plan by which a site trains alone, without the samples that validate a blend."""
    assert trainer.open_plan is not None
    return trainer.open_plan.model_copy(update={"method": ALONE, "final": FinalPlan(blend=True)})


def _validation(trainer: TorchLearner) -> Indices:
    rows = validation(_trial_plan(trainer), trainer.index, trainer.samples, trainer.ties)
    return rows[-MOST_SAMPLES:]


def _error(recipe: Recipe, rounds: range, trainer: TorchLearner) -> float:
    if recipe.optimiser == "muon" and not _may_try_muon(trainer):
        return WORST
    plan, rows = with_recipe(_trial_plan(trainer), recipe), _validation(trainer)
    contender, before = trainer.following(plan), trainer.local_state()
    model, errors = trainer.initial(), []
    try:
        contender.restore(without_step(before))
        for t in range(1, rounds.stop):
            model = tuned(contender, model, [t], plan)
            if t in rounds:
                errors.append(contender.validation_error(model, rows))
    finally:
        trainer.restore(before)
    # A Brier score means the same at every site, but a loss has the scale of the site's labels.
    scale = 1.0 if trainer.classifies else abs(trainer.validation_error(trainer.initial(), rows))
    return _bounded(fmean(errors), scale)


def _may_try_muon(trainer: TorchLearner) -> bool:
    """Tell whether Muon is the user's own choice, or else cheap for the module."""
    return _trial_plan(trainer).training.optimiser == "muon" or trainer.suits_muon()


def _bounded(error: float, scale: float) -> float:
    """Return a number from 0 to `WORST` that rises with an error, which may be negative."""
    if not (math.isfinite(error) and math.isfinite(scale)):
        return WORST
    return WORST * (0.5 + math.atan2(error, scale) / math.pi)


def unbounded(value: float) -> float:
    """Return the error that a `value` of `error_of` stands for: a Brier score, or a loss as a share
    of that of w_0."""
    return math.tan((value / WORST - 0.5) * math.pi)
