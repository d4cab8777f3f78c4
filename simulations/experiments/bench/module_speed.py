"""`simulate_sites` with an own module, beside the plain loop of FedAvg that a user would write.

Both train a 1-D CNN on made-up signals of eight sites, with the same rounds, steps and batch size.
The loop has one thread. `auto` has all cores, and also trains each site's model alone.
"""

from __future__ import annotations

import copy
import itertools
import math
import time
from functools import partial

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

from peer.plan import Plan
from peer.system.limits import cores
from simulations.experiments.bench.harness import Row, announce, timed
from simulations.experiments.sites.python.call import simulate_sites

SITES = 8
ROUNDS = 30
STEPS = 20
BATCH = 32
_CHANNELS = 9
_LENGTH = 128
_CLASSES = 6

_Loader = DataLoader[tuple[Tensor, ...]]


def run_module(*, repeats: int) -> Row:
    """Return the sizes n, rounds, steps and batch, the cores, and the best seconds of `repeats`
    turns: auto_s and loop_s."""
    torch.set_num_threads(1)
    generator = torch.Generator().manual_seed(0)
    samples = STEPS * BATCH
    sites = {
        f"site-{index}": (
            DataLoader(_signals(samples, generator), BATCH, shuffle=True),
            DataLoader(_signals(samples // 4, generator), BATCH),
        )
        for index in range(SITES)
    }
    keys = {"training.steps": STEPS, "training.batch": BATCH}
    auto = loop = math.inf
    for turn in range(repeats):
        announce(f"simulate_sites and the loop: turn {turn + 1} of {repeats}")
        start = time.perf_counter()
        result = simulate_sites(sites, model=network, methods="auto", rounds=ROUNDS, plan=keys)
        auto = min(auto, time.perf_counter() - start)
        loop = min(loop, timed(partial(_loop, [train for train, _ in sites.values()], result.plan)))
    sizes = {"n": SITES, "rounds": ROUNDS, "steps": STEPS, "batch": BATCH}
    return {**sizes, "cores": cores(), "auto_s": auto, "loop_s": loop}


def network() -> nn.Module:
    """Return a network of the size that recognises activities from a phone's sensors."""
    return nn.Sequential(
        nn.Conv1d(_CHANNELS, 32, 7),
        nn.BatchNorm1d(32),
        nn.ReLU(),
        nn.Conv1d(32, 64, 5, stride=2),
        nn.BatchNorm1d(64),
        nn.ReLU(),
        nn.AdaptiveAvgPool1d(1),
        nn.Flatten(),
        nn.Linear(64, _CLASSES),
    )


def _signals(count: int, generator: torch.Generator) -> TensorDataset:
    """Return noisy waves whose frequency tells their class."""
    labels = torch.arange(count) % _CLASSES
    frequencies = 0.2 + 0.1 * labels.view(-1, 1, 1)
    phases = math.tau * torch.rand(count, _CHANNELS, 1, generator=generator)
    waves = torch.sin(frequencies * torch.arange(_LENGTH) + phases)
    return TensorDataset(waves + 2 * torch.randn(waves.shape, generator=generator), labels)


def _loop(loaders: list[_Loader], plan: Plan) -> None:
    training = plan.training
    module = network()
    common = copy.deepcopy(module.state_dict())
    for _ in range(plan.rounds):
        states = []
        for loader in loaders:
            module.load_state_dict(common)
            optimiser = torch.optim.AdamW(
                module.parameters(), training.lr, weight_decay=training.weight_decay
            )
            for x, y in itertools.islice(loader, training.steps):
                optimiser.zero_grad()
                torch.autograd.backward(nn.functional.cross_entropy(module(x), y))
                optimiser.step()
            states.append(copy.deepcopy(module.state_dict()))
        common = {name: sum(state[name] for state in states) / len(states) for name in common}


def module_line(row: Row) -> str:
    """Return the result as sentences."""
    return (
        f"{row['n']} sites train a 1-D CNN for {row['rounds']} rounds of {row['steps']} steps. "
        f"A plain loop of FedAvg on one core takes {row['loop_s']:.1f} s.\n"
        f"simulate_sites with auto on {row['cores']} cores takes {row['auto_s']:.1f} s: "
        f"{row['auto_s'] / row['loop_s']:.2f} times as long."
    )
