"""Lets the peers of a simulation choose their recipe, as `peer.rounds.live.race` does."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

from peer.base.recipe import TRAINING, Chosen
from peer.learning.learner import Learner
from peer.learning.race import Entrant, choose, entrant_of, error_of
from peer.plan import Plan
from peer.plan.recipes import leaves_rate_open
from peer.rounds import race
from peer.rounds.program import resume
from peer.rounds.race import Errors, Heat
from simulations.populations.sums import AtLearner

RunHeat = Callable[[Heat, Sequence[int]], Mapping[int, Errors | None]]
"""Returns the `own_errors` of some peers, by index."""


def own_errors(learner: Learner, heat: Heat) -> Errors | None:
    """Return a site's errors in a heat; None if it has no validation samples, or does not race."""
    if (entrant := entrant_of(learner)) is None or not entrant.samples:
        return None
    values = tuple(error_of(learner, recipe, heat.rounds) for recipe in heat.recipes)
    return Errors(values, entrant.samples)


def hold_race(plan: Plan, at_learner: AtLearner, present: Collection[int] | None = None) -> None:
    """Give all peers of a population their recipe, unless they have one. Only those race that are
    `present`, by default all."""
    first = at_learner(0, entrant_of) if leaves_rate_open(plan) else None
    if first is None or first.chosen is not None:
        return

    def run_heat(heat: Heat, peers: Sequence[int]) -> dict[int, Errors | None]:
        return {index: at_learner(index, own_errors, heat) for index in peers}

    common = chosen_together(plan, range(plan.n) if present is None else present, run_heat)
    for index in range(plan.n):
        if common is None:
            at_learner(index, choose_alone)
        else:
            at_learner(index, choose, common)


def choose_alone(learner: Learner) -> None:
    """Give a learner the recipe that its own validation samples choose, if it needs one."""
    if (entrant := entrant_of(learner)) is not None:
        choose(learner, _chosen_by(entrant.plan, partial(own_errors, learner)))


def notes_of_recipe(plan: Plan, t: int, at_learner: AtLearner, index: int) -> dict[str, Any]:
    """Return the notes by which a peer's row of round t names its recipe, as a device's does."""
    is_due = leaves_rate_open(plan) and plan.periods.ends(t)
    entrant: Entrant | None = at_learner(index, entrant_of) if is_due else None
    return {TRAINING: entrant.chosen.to_json()} if entrant and entrant.chosen else {}


def chosen_together(plan: Plan, present: Collection[int], run_heat: RunHeat) -> Chosen | None:
    """Return what the jury of the `present` peers chooses; None if each goes by its own errors."""
    if race.chooses_alone(plan):
        return None
    chosen = _chosen_by(plan, partial(_errors_of_jury, plan, race.jury(plan, present), run_heat))
    return chosen if chosen.sites else None


def _chosen_by(plan: Plan, errors_in: Callable[[Heat], Errors | None]) -> Chosen:
    steps = race.race(plan)
    step = resume(steps)
    while isinstance(step, Heat):
        step = resume(steps, errors_in(step))
    chosen: Chosen = step
    return chosen


def _errors_of_jury(
    plan: Plan, jury: Sequence[int], run_heat: RunHeat, heat: Heat
) -> Errors | None:
    by_juror = run_heat(heat, jury)
    given = {i: errors for i in jury if (errors := by_juror[i]) is not None}
    if not plan.by_sums:
        return race.summed([*given.values()])
    from peer.masking.means import mean_of
    from peer.masking.requests import in_one_place

    parts = {index: race.part_of(heat, given.get(index)) for index in jury}
    return race.errors_in(in_one_place(mean_of(parts, tuple(jury))))
