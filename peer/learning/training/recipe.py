"""The recipe by which a site trains, and the validation error by which recipes are compared."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, get_args

import numpy as np
import numpy.typing as npt

from peer.base.recipe import Chosen, Optimiser, Recipe
from peer.learning.learner import STEP, LocalState
from peer.plan import Plan
from peer.plan.recipes import leaves_rate_open, with_recipe, without_evidence

RECIPE: Final = f"{STEP}recipe"
"""In a local state: the optimiser's place in `Optimiser`, the rate, and the sites that chose."""
_SHARPNESS: Final = np.array([0.25, 0.35, 0.5, 0.7, 1.0, 1.4, 2.0])
"""[choice] The factors of the logits among which a classifier is calibrated."""


@dataclass
class SiteRecipe:
    """What a site has `chosen`, if anything. All of its learners share one. `matrices` names
    the tensors that Muon trains, once that was needed."""

    chosen: Chosen | None = None
    matrices: list[str] | None = None

    def applied_to(self, plan: Plan) -> Plan:
        """Return a plan with this recipe, if it leaves the rate open."""
        if not leaves_rate_open(plan):
            return plan
        return with_recipe(plan, self.chosen.recipe if self.chosen else without_evidence(plan))

    def tensors(self) -> LocalState:
        """Return its part of a learner's local state."""
        if self.chosen is None:
            return {}
        (optimiser, lr), sites = self.chosen
        return {RECIPE: np.array([get_args(Optimiser).index(optimiser), lr, sites], np.float64)}

    def restore(self, state: LocalState) -> None:
        """Take over `tensors`, if a state has them. Raises ValueError for impossible ones."""
        if RECIPE not in state:
            return
        place, lr, sites = state[RECIPE].tolist()
        if place not in range(len(get_args(Optimiser))) or not (lr > 0 and sites >= 0):
            raise ValueError("an impossible recipe")
        self.chosen = Chosen(Recipe(get_args(Optimiser)[int(place)], lr), int(sites))


def calibrated_brier(
    logits: npt.NDArray[np.float32],
    labels: npt.NDArray[np.int64],
    weights: npt.NDArray[np.float32] | None,
) -> float:
    """Return the mean Brier score of logits [m, classes] at their best temperature, with the
    `weights` [classes] of the labels [m].

    A site alone soon gets too sure of its few samples, which a federation does not. Without the
    temperature, the slowest recipe would win for that reason only.
    """
    scores = []
    for factor in _SHARPNESS:
        shares = np.exp(factor * (logits - logits.max(axis=1, keepdims=True)))
        shares /= shares.sum(axis=1, keepdims=True)
        shares[np.arange(len(labels)), labels] -= 1
        errors = np.square(shares).sum(axis=1)
        scores.append(np.mean(errors if weights is None else errors * weights[labels]))
    return float(np.min(scores))
