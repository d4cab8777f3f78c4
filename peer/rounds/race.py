"""How the sites choose their recipe before round 1, written once and without I/O.

Some sites train w_0 alone by several recipes, and their validation errors are summed. A first heat
of one round finds each optimiser's range of rates. In the final, that rate and the next lower one
train for some rounds. No model travels, so the choice suits every method and sites that conflict.
A plan that names the winner gives the same run, since the rounds begin with w_0 either way.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

from peer.base.recipe import Chosen, Recipe
from peer.base.rng import Purpose, generator
from peer.learning.race import WORST, unbounded
from peer.plan import Plan
from peer.plan.recipes import ladders, rounds_of_comparison, without_evidence
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.addends import Mean, Of, Part

JURORS: Final = 12
"""[choice] So many sites race at most. Time and traffic thus do not grow with the fleet."""
_TIE: Final = 0.006
"""[choice] Errors that differ by this share are a tie. The higher rate then wins, or chance would
choose one that never learns, and AdamW wins, since Muon takes longer."""
_TIE_OF_REGRESSION: Final = 0.03
"""[choice] The same in the final of a regression, where the lower rate wins. Its loss never
flattens, so the outer momentum of the rounds turns a rate that just suits into a harmful one."""


class Heat(NamedTuple):
    """Train w_0 by each of the `recipes` until the last of the `rounds`, and score it after each of
    them. Answer: the summed `Errors`; None if nobody has any."""

    of: Of
    recipes: tuple[Recipe, ...]
    rounds: range


class Errors(NamedTuple):
    """The mean error of each recipe of a heat, from 0 to 1, on the validation `samples` of so many
    `sites`."""

    values: tuple[float, ...]
    samples: int
    sites: int = 1


def race(plan: Plan) -> Generator[Heat, Errors | None, Chosen]:
    """Yield the heats of a plan that leaves the rate open, and return what they have chosen."""
    of_optimisers, rounds = ladders(plan), rounds_of_comparison(plan)
    has_final = len(rounds) > 1
    # The lowest rate of a ladder meets its neighbour in the final.
    entries = [(ladder[:-1] or ladder) if has_final else ladder for ladder in of_optimisers]
    heat = Heat(Of.FIRST_HEAT, tuple(recipe for entry in entries for recipe in entry), range(1, 2))
    if (errors := (yield heat)) is None:
        return Chosen(without_evidence(plan), 0)
    error_of = dict(zip(heat.recipes, errors.values, strict=True))
    pairs = []
    for ladder, entry in zip(of_optimisers, entries, strict=True):
        place = ladder.index(_leader(entry, error_of, _TIE))
        pairs.append(ladder[place : place + 1 + has_final])
    is_regression = plan.task.kind == "regression"
    order = -1 if is_regression else 1
    finalists = tuple(recipe for pair in pairs for recipe in pair[::order])
    if has_final and (of_final := (yield Heat(Of.FINAL_HEAT, finalists, rounds))):
        errors, error_of = of_final, dict(zip(finalists, of_final.values, strict=True))
    winner = _leader(finalists, error_of, _TIE_OF_REGRESSION if is_regression else _TIE)
    return Chosen(winner, errors.sites)


def _leader(recipes: Sequence[Recipe], error_of: Mapping[Recipe, float], tie: float) -> Recipe:
    """Return the first of some recipes that ties with the best; the lowest rate if all diverged."""
    errors = {one: unbounded(error_of[one]) for one in recipes if error_of.get(one, WORST) < WORST}
    if not errors:
        return min(recipes, key=lambda recipe: recipe.lr)
    least = min(errors.values())
    return next(recipe for recipe, error in errors.items() if error <= least + tie * abs(least))


def chooses_alone(plan: Plan) -> bool:
    """Tell whether each site goes by its own errors: where it sends nothing, or nothing without
    noise. Under `epsilon` its network stays at home, so that choice costs no privacy."""
    return plan.traits.is_alone or plan.has_noise


def jury(plan: Plan, present: Iterable[int]) -> list[int]:
    """Return the sorted indices of those among the `present` peers that race. A peer's lot comes
    from the seed and its index alone, so peers that know the same others name the same jury."""

    def lot(index: int) -> float:
        return generator(plan.seed, Purpose.JURY, index=index).random()

    return sorted(sorted(present, key=lot)[:JURORS])


def summed(given: Sequence[Errors]) -> Errors | None:
    """Return the mean of some sites' errors, weighted by their samples; None without any.

    A quarter of the sites cannot move it far. None counts for more samples than the upper quartile
    has, and each recipe's most extreme leads and lags are cut back to those of the others.
    """
    if not given:
        return None
    values = np.array([errors.values for errors in given])
    samples = np.array([errors.samples for errors in given])
    usual = values.min(axis=1, keepdims=True)
    lags = np.sort(values - usual, axis=0)
    cut = len(given) // 4
    kept = (values - usual).clip(lags[cut], lags[-1 - cut])
    weights = samples.clip(max=np.sort(samples)[-1 - cut])
    means = np.average(kept + usual, axis=0, weights=weights)
    means[np.sort(values, axis=0)[cut] >= WORST] = WORST
    return Errors(tuple(means.tolist()), int(samples.sum()), len(given))


def part_of(heat: Heat, errors: Errors | None) -> Part:
    """Return what a site gives to the masked mean of a heat."""
    sizes = (len(heat.recipes),)
    return Part(sizes) if errors is None else Part(sizes, np.array(errors.values), errors.samples)


def errors_in(mean: Mean | None) -> Errors | None:
    """Return the errors in a masked mean of `part_of`."""
    return None if mean is None else Errors(tuple(mean.values.tolist()), mean.weight, mean.givers)


def may_tell(plan: Plan, chosen: Chosen) -> bool:
    """Tell whether a choice may leave its site. Where a plan hides scores, only that of a masked
    sum may."""
    return not plan.has_noise and (chosen.sites >= LEAST_MEMBERS or not plan.hides_scores)
