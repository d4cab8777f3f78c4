"""The baselines of the real devices, in plain PyTorch: alone, pooled and FedAvg.

They have the rounds, steps and batches of `auto`. This file trains them with given settings, and
device_search.py chooses these.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from statistics import median
from typing import NamedTuple

import torch
from device_networks import Learners, Network, with_prior
from device_sites import Samples, Site, joined
from torch import nn

BATCH = 32
POOLED_BATCH = 128
SERVER_MOMENTUM = 0.5
CALM_SHARE = 0.1  # the last rounds have no momentum, so that the model ends as a true mean
VOTERS = 5
VOTE_SHARPNESS = 4


class Training(NamedTuple):
    rounds: int
    rate: float
    decay: float
    batch: int = BATCH
    has_prior: bool = False  # only FedAvg reads it


class Tuning(NamedTuple):
    """How a site trains the common network further on its own samples."""

    steps: int
    rate: float
    keeps_statistics: bool = False


def rates_by_round(training: Training) -> Iterator[float]:
    for t in range(training.rounds):
        yield training.rate * (1 + math.cos(math.pi * t / training.rounds)) / 2


def steps_of_round(samples: Sequence[Samples]) -> int:
    """Return an epoch of the median site, within 12 and 100 steps, much as in panmesh."""
    return min(max(12, round(median(len(own.y) for own in samples) / BATCH)), 100)


def alone(start: Network, samples: Sequence[Samples], training: Training) -> Learners:
    learners = Learners([start] * len(samples), samples, training.decay)
    for rate in rates_by_round(training):
        for _ in range(steps_of_round(samples)):
            learners.step(rate, training.batch)
    return learners


def pooled(start: Network, samples: Sequence[Samples], training: Training) -> Learners:
    """Give every site one network, which has seen as many samples as all sites would together."""
    pool = Learners([start], [joined(samples)], training.decay)
    batch = min(training.batch, *(len(own.y) for own in samples))
    steps = math.ceil(steps_of_round(samples) * len(samples) * batch / POOLED_BATCH)
    for rate in rates_by_round(training):
        for _ in range(steps):
            pool.step(rate, POOLED_BATCH)
    return Learners(pool.networks() * len(samples), samples, training.decay)


def fedavg(start: Network, samples: Sequence[Samples], training: Training) -> Learners:
    """Run FedAvg with momentum at the server. A site keeps its optimiser and its statistics."""
    starts = [with_prior(start, own.y) if training.has_prior else start for own in samples]
    learners = Learners(starts, samples, training.decay)
    common = {name: weight.detach().clone() for name, weight in start.named_parameters()}
    movement = {name: torch.zeros_like(weight) for name, weight in common.items()}
    for t, rate in enumerate(rates_by_round(training), start=1):
        for _ in range(steps_of_round(samples)):
            learners.step(rate, training.batch)
        is_calm = training.rounds - t < CALM_SHARE * training.rounds
        momentum = 0.0 if is_calm else SERVER_MOMENTUM
        for name, stacked in learners.weights.items():
            movement[name] = learners.mean(stacked) - common[name] + momentum * movement[name]
            common[name] += movement[name]
            stacked.detach().copy_(common[name])
    return learners


Baseline = Callable[[Network, Sequence[Samples], Training], Learners]
BASELINES: dict[str, Baseline] = {"fedavg": fedavg, "alone": alone, "pooled": pooled}

Answers = list[torch.Tensor]
"""For each site's m test samples, the probabilities [m, classes] or the values [m, 1]."""


def tuned(
    networks: list[Network], sites: Sequence[Site], tuning: Tuning, decay: float
) -> list[Network]:
    """Return the networks after the tuning, whose rate falls to zero along a line."""
    learners = Learners(networks, [site.train for site in sites], decay)
    for left in range(tuning.steps, 0, -1):
        rate = tuning.rate * left / tuning.steps
        learners.step(rate, BATCH, keeps_statistics=tuning.keeps_statistics)
    return learners.networks()


@torch.no_grad()
def answers_of(networks: list[Network], sites: Sequence[Site]) -> Answers:
    answers = []
    for network, (_, test) in zip(networks, sites, strict=True):
        outputs = network.eval()(test.x)
        answers.append(outputs if test.y.is_floating_point() else outputs.softmax(dim=1))
    return answers


def as_answers(y: torch.Tensor, width: int) -> torch.Tensor:
    """Return the answers [m, width] that are exactly right for the labels [m]."""
    return y[:, None] if y.is_floating_point() else nn.functional.one_hot(y, width).float()


@torch.no_grad()
def votes_of(networks: list[Network], sites: Sequence[Site]) -> Answers:
    """Return the answers of each site's nearest training samples, by the last layer's inputs.

    This is kNN-Per (Marfoq and others, 2022). Distances count relative to the nearest one.
    """
    answers = []
    for network, (train, test) in zip(networks, sites, strict=True):
        features = network.eval()[:-1]
        squares = torch.cdist(features(test.x), features(train.x)) ** 2
        nearest, voters = squares.topk(min(VOTERS, len(train.y)), largest=False)
        relative = nearest / nearest[:, :1].clamp(min=1e-9)
        weights = torch.softmax(-VOTE_SHARPNESS * relative, dim=1)
        ballots = as_answers(train.y, network[-1].out_features)[voters]
        answers.append(torch.einsum("mv,mvc->mc", weights, ballots))
    return answers


def mixed(first: Answers, second: Answers, share: float) -> Answers:
    """Return the weighted mean of two answers, in which the second has the `share`."""
    return [torch.lerp(a, b, share) for a, b in zip(first, second, strict=True)]
