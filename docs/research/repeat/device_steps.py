"""An ordinary training step of a user's, and a plain FedAvg of any step."""

import copy
from collections.abc import Callable, Iterable, Sequence

import torch
from device_baselines import BATCH
from device_networks import Network, loss_of
from device_sites import Samples
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

Step = Callable[[nn.Module, Iterable[Sequence[torch.Tensor]], int], None]
"""Trains a module on a site's batches in round t."""


def adam_step(module: nn.Module, batches: Iterable[Sequence[torch.Tensor]], _t: int) -> None:
    """Train for one epoch at a constant rate, which nothing was tuned for."""
    optimiser = torch.optim.Adam(module.parameters(), lr=0.003)
    for x, y in batches:
        optimiser.zero_grad()
        loss_of(module(x), y).backward()
        optimiser.step()


def shuffled(samples: Samples) -> DataLoader:
    return DataLoader(TensorDataset(*samples), batch_size=BATCH, shuffle=True)


def plain_fedavg(start: Network, samples: Sequence[Samples], step: Step, rounds: int) -> Network:
    """Return the mean, by their samples, of the sites' networks after the last round."""
    common = copy.deepcopy(start).train()
    shares = torch.tensor([len(own.y) for own in samples]) / sum(len(own.y) for own in samples)
    for t in range(1, rounds + 1):
        networks = [copy.deepcopy(common) for _ in samples]
        for network, own in zip(networks, samples, strict=True):
            step(network, shuffled(own), t)
        states = [network.state_dict() for network in networks]
        for name, tensor in common.state_dict().items():
            stacked = torch.stack([state[name].float() for state in states])
            tensor.copy_(torch.tensordot(shares, stacked, dims=1))
    return common
