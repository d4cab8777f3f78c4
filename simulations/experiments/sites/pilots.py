"""Lets the validation samples of all sites lower the rate of a trial, as for a pretrained network.

A *pilot* is a short federated run with one rate. It is noisy, so the plan's own rate stays unless
a lower one is clearly better. No test sample has a part in this.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import cycle, islice
from typing import Final

import numpy as np

from peer.aggregation.mean import average
from peer.base.contrast import Contrast
from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array
from peer.learning.blend.access import blend_stage_in
from peer.learning.blend.alone.overfitting import softened
from peer.learning.blend.blend import Blend
from peer.learning.blend.candidates import FEDERATED
from peer.learning.blend.progress import TRIAL, plan_of_track
from peer.learning.blend.stage import BlendStage
from peer.learning.ending.network import Network
from peer.plan import FinalPlan, Plan
from peer.plan.catalog import HEAD
from peer.plan.fitted_keys import STEPS, fitted_from
from peer.plan.methods import AUTO
from simulations.experiments.sites.jobs import Trial
from simulations.running.run import changed
from simulations.running.workers import Workers, with_notes

RATE: Final = "training.lr"
ROUNDS: Final = 10
SITES_IN_A_ROUND: Final = 10
MOMENTUM: Final = 0.5
"""[choice] A pilot has up to so many rounds, in which the sites take turns, and this outer
momentum. The mean of fewer sites would lean to their classes, which favours a low rate."""
MOST_MOVES: Final = 3
"""[choice] So many times may the rate be divided by three."""
LEVEL: Final = 0.002
LEAST_GAIN: Final = 0.05
"""[choice] A rate must save this share of the error, at this level of a paired test."""
GAIN_OF_PRETRAINING: Final = 0.25
SITES_OF_PRETRAINING: Final = 3
"""[choice] The share of a constant's error that pretrained weights save, at so many sites. Random
ones save less."""
_UNTRAINED: Final = 0.0
"""The rate that stands for the initial weights."""


def chosen_settings(trial: Trial, workers: Workers) -> dict[str, float]:
    """Return the dotted key of the rate if the pilots have lowered it. Raises UserError.

    No higher rate is tried: it wins a short pilot just by being faster.
    """
    # The choice serves all lines, so neither the methods nor their endings may change it.
    plan = trial.plan_of(AUTO).model_copy(update={"final": FinalPlan(verdict=False)})
    if RATE in trial.lines.changes or not (plan.tailors_blend and _can_choose(trial, plan)):
        return {}
    first = best = plan.training.lr
    # They are rounded for a plan's file.
    gentler = [float(f"{first / 3**move:.2g}") for move in range(1, MOST_MOVES + 1)]
    errors = _piloted(trial, plan, [first, gentler[0], _UNTRAINED], workers)
    if _mean(errors[_UNTRAINED]) < _mean(errors[first]):
        # The plan's rate does harm, as to a pretrained network, so it gets no benefit of doubt.
        errors |= _piloted(trial, plan, gentler[1:], workers)
        best = min([first, *gentler], key=lambda rate: _mean(errors[rate]))
    else:
        for rate in gentler:
            if rate not in errors:
                errors |= _piloted(trial, plan, [rate], workers)
            if not _is_clearly_better(errors[rate], errors[best]):
                break
            best = rate
    return {} if best == first else {RATE: best}


def with_settings(plan: Plan, settings: Mapping[str, float]) -> Plan:
    """Return a plan with the `chosen_settings`. A key that the sites fit then starts from them."""
    fitted = {f"training.{name}" for name in plan.training.tailor}
    values = {key: fitted_from(own) if key in fitted else own for key, own in settings.items()}
    return changed(plan, values)


def _can_choose(trial: Trial, plan: Plan) -> bool:
    """Tell whether panmesh's own AdamW trains, and pilots are worth their time.

    They are in a long trial. A short one has them only for a network that knows the task already,
    because the usual rate can make it forget.
    """
    calling = trial.dataset.calling
    has_step = trial.compute.sources.texts.step is not None or (
        calling is not None and calling.has_step
    )
    is_ours = plan.training.optimiser == "adamw" and trial.has_measure and not has_step
    return is_ours and (plan.rounds >= 2 * ROUNDS or _is_pretrained(trial, plan))


def _is_pretrained(trial: Trial, plan: Plan) -> bool:
    """Tell whether the initial weights clearly beat a constant answer at some sites."""
    initial, constant = [], []
    for site in islice(_sites(trial, plan), SITES_OF_PRETRAINING):
        network = site.alone.networks(None).initial()
        without_head = softened(network, site.manifest, site.groups().get(HEAD, ()), factor=0)
        initial.append(_errors(site, network))
        constant.append(_errors(site, without_head))
    return _is_clearly_better(
        np.concatenate(initial), np.concatenate(constant), GAIN_OF_PRETRAINING
    )


def _sites(trial: Trial, plan: Plan) -> Iterator[BlendStage]:
    """Yield an unused learner of each site."""
    for index in range(plan.n):
        site = blend_stage_in(trial.prepare(plan, index)[0])
        assert site is not None
        yield site


def _mean(errors: Array) -> float:
    """Return the mean of errors [m]; infinity if there are none, or if some are not finite."""
    return float(errors.mean()) if len(errors) and np.isfinite(errors).all() else math.inf


def _is_clearly_better(errors: Array, of_best: Array, gain: float = LEAST_GAIN) -> bool:
    if not len(errors):
        return False
    found = Contrast.of_losses(np.array([of_best, errors, of_best]))
    if math.isinf(found.excess):
        return True
    is_sure = found.chance is not None and found.chance < LEVEL
    return is_sure and bool(found.excess > gain * of_best.mean())


def _piloted(
    trial: Trial, plan: Plan, rates: Sequence[float], workers: Workers
) -> dict[float, Array]:
    """Return the errors [m] that each rate has on the validation samples of all sites."""
    if not trial.suits_workers:
        workers = Workers((), in_process=True)
    count = 1 if workers.in_process else min(2, len(rates))  # each job builds all learners
    jobs = {
        f"pilots {part}": partial(with_notes, partial(_pilots, trial, plan, rates[part::count]))
        for part in range(count)
    }
    return {own: errors for _, (found, _) in workers.run(jobs) for own, errors in found.items()}


def _pilots(trial: Trial, plan: Plan, rates: Sequence[float]) -> dict[float, Array]:
    # The rounds of a rolling plan never train on the validation samples.
    matching = plan.matching.model_copy(update={"t1": None})  # it may be more than these rounds
    rounds = min(ROUNDS, math.ceil(plan.rounds / 2))
    update = {"rounds": rounds, "until": None, "rolling": True, "matching": matching}
    short = plan.model_copy(update=update)
    sites = [*_sites(trial, short)]
    turns = generator(plan.seed, Purpose.PARTICIPANTS).permutation(len(sites))
    in_turn = [sites[index] for index in turns]
    found = {}
    for rate in rates:
        network = sites[0].alone.networks(None).initial()
        if rate != _UNTRAINED:
            network = _trained(in_turn, with_settings(short, {RATE: rate}), plan)
        found[rate] = np.concatenate([_errors(site, network) for site in sites])
    return found


def _trained(sites: Sequence[BlendStage], short: Plan, whole: Plan) -> Network:
    """Return the network of a pilot, which FedAvg with momentum trains by the `short` plan."""
    network = sites[0].alone.networks(None).initial()
    trainable = sites[0].manifest.trainable
    before = network.vector
    optimisers = [network.local] * min(SITES_IN_A_ROUND, len(sites))
    turns = cycle(sites)
    for t in range(1, short.rounds + 1):
        trained = []
        for site, local in zip(islice(turns, len(optimisers)), optimisers, strict=True):
            networks = site.alone.networks(None)
            plan = _compressed(networks.plan_in_use(plan_of_track(short, TRIAL)), whole.rounds)
            trained.append(networks.trained(Network(network.vector, local), plan, range(t, t + 1)))
        optimisers = [own.local for own in trained]
        mean = average(trained[0].vector, [own.vector for own in trained[1:]])
        if t < short.rounds:
            mean[:trainable] += np.float32(MOMENTUM) * (network.vector - before)[:trainable]
        before, network = network.vector, Network(mean, trained[0].finished().local)
    return network


def _compressed(plan: Plan, rounds: int) -> Plan:
    """Return a site's plan with short rounds, which decay as much as so many whole ones."""
    training = plan.training
    steps = training.steps and min(training.steps, STEPS[0])
    shortened = rounds / plan.rounds * (training.steps / steps if training.steps and steps else 1)
    update = {"steps": steps, "weight_decay": shortened * training.weight_decay}
    return plan.model_copy(update={"training": training.model_copy(update=update)})


def _errors(site: BlendStage, network: Network) -> Array:
    """Return the squared errors [m] of a site's validation samples, as its blend counts them."""
    rows = site.alone.validation
    if not len(rows):
        return np.empty(0)
    candidate = Blend({FEDERATED: 1.0}, {FEDERATED: site.candidates.with_own_statistics(network)})
    return np.asarray(np.square(site.alone.errors(candidate, rows)).sum(axis=1), np.float64)
