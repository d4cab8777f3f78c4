"""The recipes among which the sites choose, where a plan leaves the learning rate to them.

A *recipe* is an optimiser with its rate. `peer.rounds.race` has the rules of the choice.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from peer.base.recipe import Optimiser, Recipe
from peer.plan.fitted_keys import FITTED, HIGHEST_OF_MUON

if TYPE_CHECKING:
    from peer.plan.plan import Plan

_OF_ADAMW: Final = (0.02, 0.005, 0.001, 0.0002, 0.00005)
_RATES: Final[dict[Optimiser, tuple[float, ...]]] = {
    "adamw": _OF_ADAMW,
    "damped-adamw": _OF_ADAMW,
    "muon": (HIGHEST_OF_MUON, 0.01, 0.003, 0.001),
    "sgd": (0.03, 0.01, 0.003, 0.001, 0.0003),
}
"""[choice] They reach from the rates of a small new network to those of a large pretrained one."""
_TORCH_RATE: Final = 0.001
_MOST_ROUNDS: Final = 4
_ROUNDS_FOR_ONE: Final = 8


def leaves_rate_open(plan: Plan) -> bool:
    """Tell whether a plan lets the sites choose the recipe."""
    return "lr" in plan.training.tailor


def ladders(plan: Plan) -> list[list[Recipe]]:
    """Return the recipes of each optimiser that a plan allows, from the highest rate to the lowest.
    The plan's own optimiser begins with the plan's rate."""
    own, first = _optimiser_of(plan), plan.training.lr
    rates = {own: [first, *(lr for lr in _RATES[own] if lr < first)]}
    if plan.training.optimiser == FITTED:
        rates["muon"] = [*_RATES["muon"]]
    return [[Recipe(optimiser, lr) for lr in rates[optimiser]] for optimiser in rates]


def rounds_of_comparison(plan: Plan) -> range:
    """Return the rounds by whose errors rates are compared: one for every eight of the plan's, and
    four at most.

    [choice] A classifier soon learns a site's few samples by heart, which says nothing of the
    federation, so its first rounds count. A regression suffers from a high rate only once its quick
    gains are made, so as many rounds after those count.
    """
    count = min(math.ceil(plan.rounds / _ROUNDS_FOR_ONE), _MOST_ROUNDS)
    before = count if plan.task.kind == "regression" else 0
    return range(before + 1, before + count + 1)


def without_evidence(plan: Plan) -> Recipe:
    """Return the recipe that trains until one is chosen, and where nothing can choose. It has the
    default rate of torch's optimisers."""
    return Recipe(_optimiser_of(plan), min(plan.training.lr, _TORCH_RATE))


def with_recipe(plan: Plan, recipe: Recipe) -> Plan:
    """Return a plan that trains by a recipe, and so leaves the rate open no longer."""
    others = tuple(key for key in plan.training.tailor if key != "lr")
    training = plan.training.model_copy(update={**recipe._asdict(), "tailor": others})
    return plan.model_copy(update={"training": training})


def _optimiser_of(plan: Plan) -> Optimiser:
    optimiser = plan.training.optimiser
    return "damped-adamw" if optimiser == "auto" else optimiser
