"""A small program with its own step and measure, and sites for it."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

from peer.base.sources import Sources
from peer.plan import Plan
from peer.plan.module_settings import module_training
from simulations.populations.reference import ReferencePopulation, make_learners


def network():
    return nn.Sequential(nn.Linear(8, 16), nn.ReLU(), nn.Linear(16, 3))


def loader(count, seed, *, shift=0, size=8, signal=2.0, **options):
    """Return points of three classes, whose labels are moved on by `shift`."""
    y = torch.arange(count) % 3
    noise = torch.randn(count, 8, generator=torch.Generator().manual_seed(seed))
    x = noise + signal * functional.one_hot(y, 8)
    return DataLoader(TensorDataset(x, (y + shift) % 3), size, **options)


def site(seed, *, validates=False, train=48, **options):
    counts = (train, 96, 160) if validates else (train, 160)
    return tuple(loader(count, 1000 * seed + count, **options) for count in counts)


def step(module, batches, t):
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), 0.02)
    for x, y in batches:
        module.optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        module.optimiser.step()


@torch.no_grad()
def hits(module, batches):
    return torch.cat([module(x).argmax(1) == y for x, y in batches]).float().mean()


def plan_for(n, method="auto", direction="max", **keys):
    task = {"metric": "hits", "direction": direction}
    keys = {"rounds": 6, "tailored": True, "training": module_training({}), "task": task, **keys}
    return Plan.model_validate({"n": n, "method": method, "model": "custom", "data": "own", **keys})


def federation(sites, *, model=network, train=step, evaluate=hits, **keys):
    """Return the population of some sites before its first round."""
    plan = plan_for(len(sites), **keys)
    sources = Sources(dict(enumerate(sites)), model, step=train, evaluate=evaluate)
    return ReferencePopulation(plan, plan.method, learners=make_learners(plan, sources=sources))


def last_scores(population, rounds=None):
    """Run the rounds, and return each peer's scores after the last."""
    for _ in range(rounds or population.plan.rounds):
        for peer in population.peers:
            peer.reopen()
        population.step(evaluate=False)
    return [peer.learner.evaluate(peer.state.exported) for peer in population.peers]
