"""Train the networks of many sites side by side, in plain PyTorch."""

import copy
from collections.abc import Sequence

import torch
from device_sites import Samples
from torch import nn
from torch.func import functional_call, stack_module_state, vmap
from torch.nn.utils.rnn import pad_sequence

Network = nn.Sequential


def loss_of(outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
    if y.is_floating_point():
        return nn.functional.mse_loss(outputs.flatten(), y)
    return nn.functional.cross_entropy(outputs, y)


class LinearWithPrior(nn.Linear):
    """A last layer that adds the logarithms of a site's class shares to its logits."""

    prior: torch.Tensor

    def __init__(self, layer: nn.Linear, y: torch.Tensor) -> None:
        super().__init__(layer.in_features, layer.out_features)
        self.load_state_dict(layer.state_dict())
        counts = torch.bincount(y, minlength=layer.out_features) + 1.0
        self.register_buffer("prior", (counts / counts.mean()).log())

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        return super().forward(features) + self.prior


def with_prior(network: Network, y: torch.Tensor) -> Network:
    """Return a copy of a network for a site with the labels y [m]. A regression has no prior."""
    network = copy.deepcopy(network)
    if not y.is_floating_point():
        network[-1] = LinearWithPrior(network[-1], y)
    return network


class Learners:
    """A copy of each site's network, with the site's samples and an AdamW of its own.

    The first axis of every tensor is the site, so that one call of `vmap` serves all sites.
    """

    def __init__(self, starts: Sequence[Network], samples: Sequence[Samples], decay: float) -> None:
        self._template = copy.deepcopy(starts[0]).train()
        self.weights, self._buffers = stack_module_state([start.train() for start in starts])
        self._optimiser = torch.optim.AdamW(self.weights.values(), weight_decay=decay, fused=True)
        self._x = pad_sequence([own.x for own in samples], batch_first=True)
        self._y = pad_sequence([own.y for own in samples], batch_first=True)
        self._sizes = torch.tensor([len(own.y) for own in samples])
        self._is_sample = (torch.arange(self._y.shape[1]) < self._sizes[:, None]).float()

    def step(self, rate: float, batch: int, *, keeps_statistics: bool = False) -> None:
        """Take one step at every site. No batch is larger than the smallest site."""
        for layer in self._template:
            if isinstance(layer, nn.BatchNorm1d | nn.BatchNorm2d):
                layer.train(not keeps_statistics)
        rows = torch.multinomial(self._is_sample, min(batch, int(self._sizes.min())))
        sites = torch.arange(len(rows))[:, None]
        forward = vmap(self._forward, randomness="different")
        outputs = forward(self.weights | self._buffers, self._x[sites, rows])
        mean_loss = loss_of(outputs.flatten(0, 1), self._y[sites, rows].flatten())
        self._optimiser.zero_grad()
        (mean_loss * len(sites)).backward()  # the sum, of which each site gets its own gradient
        self._optimiser.param_groups[0]["lr"] = rate
        self._optimiser.step()

    def mean(self, stacked: torch.Tensor) -> torch.Tensor:
        """Return the mean of a tensor over the sites, each of which counts by its samples."""
        return torch.tensordot(self._sizes / self._sizes.sum(), stacked.detach(), dims=1)

    def networks(self, *, shares_statistics: bool = False) -> list[Network]:
        """Return each site's network, with its own statistics of BatchNorm or with their mean."""
        state = self.weights | self._buffers
        if shares_statistics:
            for name, stacked in self._buffers.items():
                if "running" in name:
                    state[name] = self.mean(stacked).expand_as(stacked)
        networks = [copy.deepcopy(self._template) for _ in self._sizes]
        for site, network in enumerate(networks):
            network.load_state_dict({name: stacked[site] for name, stacked in state.items()})
        return networks

    def _forward(self, state: dict[str, torch.Tensor], x: torch.Tensor) -> torch.Tensor:
        outputs: torch.Tensor = functional_call(self._template, state, x)
        return outputs
