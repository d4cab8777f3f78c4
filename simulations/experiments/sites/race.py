"""Holds the race of recipes once for all lines and seeds of a trial, a job on each core."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from peer.base.recipe import Chosen
from peer.plan import Plan
from peer.plan.methods import AUTO
from peer.plan.recipes import leaves_rate_open
from peer.rounds.race import Errors, Heat
from simulations.experiments.sites.trials import BaseTrial, WorkersFor
from simulations.populations.race import chosen_together, own_errors
from simulations.running.workers import MOST_WORKERS, Workers, with_notes


def chosen_by_sites(trial: BaseTrial, workers_for: WorkersFor) -> Chosen | None:
    """Return the recipe that devices with a trial's data would choose together; None if they have
    nothing to choose, or would each choose alone. Raises UserError."""
    plan = trial.plan_of(AUTO)
    if not (leaves_rate_open(plan) and trial.is_trained_by_panmesh):
        return None
    workers = workers_for(trial) if trial.suits_workers else Workers((), in_process=True)
    return chosen_together(plan, range(plan.n), partial(_run_heat, trial, plan, workers))


def _run_heat(
    trial: BaseTrial, plan: Plan, workers: Workers, heat: Heat, jury: Sequence[int]
) -> dict[int, Errors | None]:
    count = 1 if workers.in_process else min(MOST_WORKERS, len(jury))
    jobs = {
        f"race {part}": partial(with_notes, partial(_errors, trial, plan, heat, jury[part::count]))
        for part in range(count)
    }
    return {site: errors for _, (found, _) in workers.run(jobs) for site, errors in found.items()}


def _errors(
    trial: BaseTrial, plan: Plan, heat: Heat, sites: Sequence[int]
) -> dict[int, Errors | None]:
    return {site: own_errors(trial.prepare(plan, site)[0], heat) for site in sites}
