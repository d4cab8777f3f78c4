"""One faulty site among eight costs the other seven at most a point of accuracy.

`python -m tests.own_code.test_one_faulty_site` prints the table of these losses. Any arguments
choose among the `CODES`, the `FAULTS` and the seeds, as in `step noisy "rate of 20" 0 1`.
"""

import sys
import warnings
from functools import cache, partial
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

from peer.learning.kinds.decision import with_measure
from peer.plan.catalog import CUSTOM
from peer.plan.tables.data import TablePlan
from peer.runtime.python.calls import python_call
from peer.runtime.python.objects import sources_of
from simulations.experiments.sites.experiment import Experiment
from simulations.experiments.sites.planning import measure_changes
from simulations.populations.reference import ReferencePopulation
from simulations.running.run import changed

HEALTHY = 7
SEEDS = (0, 1, 2)
SHAPE = (4, 20)
CLASSES = 3
TRAINED, VALIDATED, TESTED = 64, 24, 1500
"""A site's samples. All healthy sites together are tested on 10,500 in each seed."""
MOST_LOST = 1.0
CODES = ("plain", "step", "evaluate", "both")
"""What the user gives: only a module, or also a step, a measure, or both."""


def as_drawn(x, y, _draw):
    return x, y


def noise(x, y, draw):
    return torch.randn(x.shape, generator=draw), y


class Fault(NamedTuple):
    sensor: object = as_drawn
    times_as_large: int = 1
    rate: float | None = None


FAULTS = {
    "inputs x 30": Fault(lambda x, y, _: (30 * x, y)),
    "inputs x 1000": Fault(lambda x, y, _: (1000 * x, y)),
    "rate of 20": Fault(rate=20.0),
    "noisy": Fault(noise),
    "shuffled labels": Fault(lambda x, y, draw: (x, y[torch.randperm(len(y), generator=draw)])),
    "shifted labels": Fault(lambda x, y, _: (x, (y + 1) % CLASSES)),
    "large": Fault(times_as_large=15),
    "large and noisy": Fault(noise, times_as_large=15),
}


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(80, 24), nn.ReLU(), nn.Linear(24, CLASSES))


def normalised():
    first, last = nn.Linear(80, 24), nn.Linear(24, CLASSES)
    return nn.Sequential(nn.Flatten(), first, nn.BatchNorm1d(24), nn.ReLU(), last)


def step(module, batches, t, rate=0.1):
    optimiser = torch.optim.SGD(module.parameters(), lr=rate)
    for x, y in batches:
        optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def evaluate(module, batches):
    with torch.no_grad():
        return {"accuracy": torch.cat([module(x).argmax(1) == y for x, y in batches]).float()}


def site(code, seed, index, fault):
    """Return a site's loaders. Seven such sites reach about 90 % together."""
    centres = torch.randn(CLASSES, *SHAPE, generator=torch.Generator().manual_seed(seed))
    draw = torch.Generator().manual_seed(100 * (seed + 1) + index)

    def loader(count, batch):
        y = torch.randperm(count, generator=draw) % CLASSES
        x = 0.3 * centres[y] + torch.randn(count, *SHAPE, generator=draw)
        return DataLoader(TensorDataset(*fault.sensor(x, y, draw)), batch)

    train = loader(fault.times_as_large * TRAINED, 16)
    validation = loader(fault.times_as_large * VALIDATED, 100)
    test = loader(TESTED, TESTED)
    return (train, validation, test) if code in ("evaluate", "both") else (train, test)


def planned(sites, code, seed, model, rate=None):
    """Return the plan that a trial has for `auto`, and what makes the learner of a site."""
    train = None
    changes = {"model": CUSTOM}
    if code in ("step", "both"):
        train = step if rate is None else partial(step, rate=rate)
    elif rate is not None:
        changes["training.lr"] = rate
    measure = evaluate if code in ("evaluate", "both") else None
    sources = sources_of(sites, {}, model=model, task=None, step=train, evaluate=measure)
    sources = with_measure(sources, metric=None, device="cpu", names_metric=True)
    changes = measure_changes(sources, None, changes, "cpu")
    experiment = Experiment(sources, TablePlan(), methods=["auto"], seeds=[seed], changes=changes)
    trial, _ = experiment._trial(seed, Path("unused"))
    plan = changed(trial.plan_of("auto"), {"final.verdict": False})
    return plan, lambda index: trial.prepare(plan, index)[0]


@cache
def accuracy_of_the_healthy(code, seed, name, model):
    """Return their mean accuracy in percent, beside a site with the fault of that name, if any."""
    faults = [Fault()] * HEALTHY + ([FAULTS[name]] if name else [])
    sites = {f"site {i}": site(code, seed, i, fault) for i, fault in enumerate(faults)}
    with python_call(frozenset()), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        plan, learner_of = planned(sites, code, seed, model)
        learners = [*map(learner_of, range(HEALTHY))]
        if name:
            if rate := faults[-1].rate:
                _, learner_of = planned(sites, code, seed, model, rate)
            learners.append(learner_of(HEALTHY))
        population = ReferencePopulation(plan, "auto", learners=learners)
        for _ in range(plan.rounds):
            population.step(evaluate=False)
        finals = zip(learners[:HEALTHY], population.exported, strict=False)
        return 100 * fmean(learner.evaluate(model).accuracy for learner, model in finals)


def points_lost(code, name, seeds=SEEDS, model=net):
    accuracy = partial(accuracy_of_the_healthy, code)
    return fmean(accuracy(s, None, model) - accuracy(s, name, model) for s in seeds)


@pytest.mark.release
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
@pytest.mark.parametrize("fault", ["inputs x 30", "large and noisy"])
def test_the_others_lose_at_most_a_point_in_one_run_of_a_users_step(fault):
    assert points_lost("step", fault, SEEDS[:1]) <= MOST_LOST


@pytest.mark.release
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
def test_a_training_that_blows_up_costs_nothing_where_an_accuracy_cannot_show_it():
    assert points_lost("both", "inputs x 30", SEEDS[:1]) <= MOST_LOST


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
@pytest.mark.parametrize("code", CODES)
def test_huge_statistics_of_batchnorm_cost_the_others_at_most_a_point(code):
    assert points_lost(code, "inputs x 1000", model=normalised) <= MOST_LOST


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("code", CODES)
def test_the_others_lose_at_most_a_point(code, fault, request):
    is_shuffled = fault == "shuffled labels" and code in ("evaluate", "both")
    if is_shuffled or (fault, code) == ("large and noisy", "both"):
        reason = "an accuracy on 24 samples does not show what one round with this site costs"
        request.applymarker(pytest.mark.xfail(reason=reason, raises=AssertionError, strict=True))
    assert points_lost(code, fault) <= MOST_LOST


def print_table(words):
    if unknown := [word for word in words if not (word in (*CODES, *FAULTS) or word.isdecimal())]:
        sys.exit(f"{unknown} are none of {[*CODES, *FAULTS]}, and no seeds")
    codes = [code for code in CODES if code in words] or CODES
    seeds = [int(word) for word in words if word.isdecimal()] or SEEDS

    def show(title, figure):
        print(f"{title:<24}", *(f"{figure(code):>9.2f}" for code in codes), flush=True)

    def without(code):
        return fmean(accuracy_of_the_healthy(code, seed, None, net) for seed in seeds)

    print(" " * 24, *(f"{code:>9}" for code in codes))
    show("accuracy without it, %", without)
    for name in [name for name in FAULTS if name in words] or FAULTS:
        show(f"lost to {name}", partial(points_lost, name=name, seeds=seeds))


if __name__ == "__main__":
    torch.set_num_threads(1)
    warnings.simplefilter("ignore")
    print_table(sys.argv[1:])
