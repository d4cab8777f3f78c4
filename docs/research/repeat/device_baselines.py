"""The baselines of the real devices, in plain PyTorch. None of their settings was searched."""

import copy
import math
from collections.abc import Callable, Collection
from statistics import median

import torch
from device_data import Samples, Sites
from torch import nn

ROUNDS = 30
RATE = 0.01
BATCH = 32
POOLED_BATCH = 128
VALIDATES_FROM = 200  # samples; a smaller site trains on all of them, and to the end


def loss_of(outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
    if y.is_floating_point():
        return nn.functional.mse_loss(outputs.flatten(), y)
    return nn.functional.cross_entropy(outputs, y)


class Learner:
    """A copy of a network, with its optimiser, its samples and its best weights so far."""

    def __init__(self, start: nn.Module, train: Samples, validation: Samples) -> None:
        self.network = copy.deepcopy(start)
        self.optimiser = torch.optim.AdamW(self.network.parameters(), weight_decay=0.01, fused=True)
        self.train = train
        self.validation = validation
        self.best = copy.deepcopy(start)
        self.best_loss = math.inf

    def step(self, rate: float, batch: int) -> None:
        rows = torch.randperm(len(self.train.y))[:batch]
        self.optimiser.param_groups[0]["lr"] = rate
        self.optimiser.zero_grad()
        loss_of(self.network(self.train.x[rows]), self.train.y[rows]).backward()
        self.optimiser.step()

    @torch.no_grad()
    def validation_loss(self) -> float:
        if len(self.validation.y) == 0:
            return 0.0
        self.network.eval()
        loss = loss_of(self.network(self.validation.x), self.validation.y)
        self.network.train()
        return float(loss)

    def keep_unless_worse(self, loss: float) -> None:
        if loss <= self.best_loss:
            self.best_loss = loss
            self.best.load_state_dict(self.network.state_dict())


def train_round(learners: list[Learner], steps: int, rate: float, batch: int = BATCH) -> None:
    for _ in range(steps):
        for learner in learners:
            learner.step(rate, batch)


def falling_rates(first: float, rounds: int) -> list[float]:
    """Return the rate of each round, along a cosine."""
    return [first * (1 + math.cos(math.pi * t / rounds)) / 2 for t in range(rounds)]


def train_apart(
    learners: list[Learner], steps: int, rates: list[float], batch: int = BATCH
) -> list[nn.Module]:
    """Return each learner's best network, which may be the one that it started with."""
    for learner in learners:
        learner.keep_unless_worse(learner.validation_loss())
    for rate in rates:
        train_round(learners, steps, rate, batch)
        for learner in learners:
            learner.keep_unless_worse(learner.validation_loss())
    return [learner.best for learner in learners]


def average(learners: list[Learner], private: Collection[str]) -> None:
    """Give all learners the mean of their tensors, weighed by samples, but for the private ones."""
    sizes = torch.tensor([len(learner.train.y) for learner in learners])
    states = [learner.network.state_dict() for learner in learners]
    for name, tensor in states[0].items():
        if name in private or not tensor.is_floating_point():
            continue
        tensors = torch.stack([state[name] for state in states])
        mean = torch.tensordot(sizes / sizes.sum(), tensors, dims=1)
        for state in states:
            state[name].copy_(mean)


def train_together(
    learners: list[Learner], steps: int, rates: list[float], private: Collection[str] = ()
) -> list[nn.Module]:
    """Run FedAvg, and return the networks of the round with the least sum of validation losses."""
    for rate in rates:
        train_round(learners, steps, rate)
        average(learners, private)
        total = sum(learner.validation_loss() for learner in learners)
        for learner in learners:
            learner.keep_unless_worse(total)
    return [learner.best for learner in learners]


def batch_norm_tensors(network: nn.Module) -> set[str]:
    return {
        f"{name}.{tensor}"
        for name, layer in network.named_modules()
        if isinstance(layer, nn.BatchNorm1d)
        for tensor in layer.state_dict()
    }


def hold_out(samples: Samples) -> tuple[Samples, Samples]:
    """Return the samples to train on, and the last 15 % or none to validate on."""
    count = len(samples.y)
    held = count * 15 // 100 if count >= VALIDATES_FROM else 0
    cut = count - held
    return Samples(samples.x[:cut], samples.y[:cut]), Samples(samples.x[cut:], samples.y[cut:])


def joined(parts: Collection[Samples]) -> Samples:
    return Samples(torch.cat([part.x for part in parts]), torch.cat([part.y for part in parts]))


def baselines(
    sites: Sites, module: Callable[[], nn.Module], seed: int
) -> dict[str, list[nn.Module]]:
    """Return, by baseline, a trained network for each site."""
    torch.manual_seed(seed)
    start = module()
    starts = [start] * len(sites)
    trains, validations = zip(*(hold_out(site.train) for site in sites.values()), strict=True)
    rates = falling_rates(RATE, ROUNDS)
    # A round has an epoch of the median site, and at least 12 steps, much as in panmesh.
    steps = max(12, round(median(len(site.train.y) for site in sites.values()) / BATCH))

    def at_sites(networks: list[nn.Module]) -> list[Learner]:
        return [Learner(*parts) for parts in zip(networks, trains, validations, strict=True)]

    def tuned(networks: list[nn.Module]) -> list[nn.Module]:
        return train_apart(at_sites(networks), 6, falling_rates(RATE / 3, 10))

    found = {"alone": train_apart(at_sites(starts), steps, rates)}

    # The pool sees as many samples in a round as all sites together.
    pool = Learner(start, joined(trains), joined(validations))
    pooled_steps = steps * len(sites) * BATCH // POOLED_BATCH
    found["pooled"] = train_apart([pool], pooled_steps, rates, POOLED_BATCH) * len(sites)
    found["pooled, then tuned"] = tuned(found["pooled"])

    found["FedAvg"] = train_together(at_sites(starts), steps, rates)
    found["FedAvg, then tuned"] = tuned(found["FedAvg"])
    if private := batch_norm_tensors(start):
        found["FedBN"] = train_together(at_sites(starts), steps, rates, private)
    else:
        found["FedBN"] = found["FedAvg"]
    return found
