"""Holds the race of recipes once for all lines and seeds of a setting, a job on each core."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from peer.base.recipe import Chosen
from peer.plan import Plan
from peer.plan.methods import AUTO
from peer.plan.recipes import leaves_rate_open
from peer.rounds.race import Errors, Heat, chooses_alone, jury
from simulations.experiments.sites.expected_work import rounds_of_race
from simulations.experiments.sites.forecast import Forecast, Job
from simulations.experiments.sites.trials import BaseTrial, WorkersFor
from simulations.populations.race import chosen_together, own_errors
from simulations.running.workers import MOST_WORKERS, Workers, with_notes


def has_race(trial: BaseTrial) -> bool:
    """Tell whether the sites choose the recipe of a trial's common plan together."""
    plan = trial.plan_of(AUTO)
    return leaves_rate_open(plan) and trial.is_trained_by_panmesh and not chooses_alone(plan)


def work_of_race(trial: BaseTrial) -> float:
    """Return the samples that all jurors train on."""
    plan = trial.plan_of(AUTO)
    jurors = jury(plan, range(plan.n))
    return rounds_of_race(plan) * sum(trial.site_work[site].of_round(plan) for site in jurors)


def chosen_by_sites(trial: BaseTrial, workers_for: WorkersFor, forecast: Forecast) -> Chosen | None:
    """Return the recipe that devices with the data of a trial that `has_race` would choose; None
    if they would each choose alone. Raises UserError."""
    plan = trial.plan_of(AUTO)
    workers = workers_for(trial) if trial.suits_workers else Workers((), in_process=True)
    forecast.workers = workers.count
    return chosen_together(plan, range(plan.n), partial(_run_heat, trial, plan, workers, forecast))


def _run_heat(  # noqa: PLR0917 - a partial has the first four
    trial: BaseTrial,
    plan: Plan,
    workers: Workers,
    forecast: Forecast,
    heat: Heat,
    jurors: Sequence[int],
) -> dict[int, Errors | None]:
    count = 1 if workers.in_process else min(MOST_WORKERS, len(jurors))
    rounds, of_round = len(heat.recipes) * heat.rounds[-1], trial.samples_of_rounds(plan)
    jobs = {}
    for part in range(count):
        sites = jurors[part::count]
        run = partial(with_notes, partial(_errors, trial, plan, heat, sites))
        jobs[f"race {part}"] = Job(run, dict.fromkeys(sites, rounds), of_round)
    errors: dict[int, Errors | None] = {}
    for name, (of_sites, _) in workers.run(forecast.watched(jobs)):
        forecast.end(name)
        errors |= of_sites
    return errors


def _errors(
    trial: BaseTrial, plan: Plan, heat: Heat, sites: Sequence[int]
) -> dict[int, Errors | None]:
    return {site: own_errors(trial.prepare(plan, site)[0], heat) for site in sites}
