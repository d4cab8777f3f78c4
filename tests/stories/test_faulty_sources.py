"""A device that adopts a model is not harmed by a faulty device, and does no harm itself."""

import math
from typing import NamedTuple

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from peer.rounds.local_work import LocalWork
from tests.support.simulator import own_steps
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

ROUNDS = 6
UNSEEN = own_steps.loader("unseen", 600, 600)
MEASURES = {
    "guess": None,
    "evaluate": own_steps.evaluate,
    "all equal": lambda _module, _loader: {"accuracy": 0.5},
    "no number": lambda _module, _loader: {"accuracy": math.nan},
}
SENSORS = {
    "sound": lambda x, y: (x, y),
    "noisy": lambda x, y: (3 * torch.randn_like(x), y),
    "mislabelled": lambda x, y: (x, (y + 1) % 3),
    "not finite": lambda x, y: (x * math.inf, y),
}


def network():
    layers = nn.Linear(6, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3)
    return nn.Sequential(nn.Flatten(), *layers)


def step_with(faults):
    """Return a step that has the last of these faults. A story may add one later."""

    def step(module, batches, t):
        fault = faults[-1]
        optimiser = torch.optim.SGD(module.parameters(), 0.3)
        for batch in batches:
            x, y = SENSORS.get(fault, SENSORS["sound"])(*batch)
            optimiser.zero_grad()
            functional.cross_entropy(module(x), y).backward()
            optimiser.step()
        with torch.no_grad():
            if fault == "diverged":
                for weights in module.parameters():
                    weights.normal_(std=20)
            elif fault == "statistics":
                module[2].running_mean.fill_(1e3)

    return step


class Adoption(NamedTuple):
    source: int
    is_initial: bool
    accuracy: float


def fleet(folder, **keys):
    return World(folder, model="custom", keys={"rounds": ROUNDS, "pace": 100, **keys})


def start(world, name, measure="guess", fault="sound"):
    device = world.invite(name)
    device.faults = [fault]
    train, validation, test = own_steps.loaders(name)
    evaluate = MEASURES[measure]
    device.settings |= {"model": network, "train": step_with(device.faults), "evaluate": evaluate}
    device.settings["data"] = (train, validation, test) if evaluate else (train, test)
    device.start()
    return device


def accuracy_of(work, model):
    module = network().eval()
    tensors = work.learner.manifest.unflatten(np.array(model))
    module.load_state_dict({name: torch.tensor(own) for name, own in tensors.items()}, strict=False)
    return float(own_steps.hits(module, UNSEEN).mean())


def adoptions_in(world):
    """Return a list that gets each adoption from now on."""
    found, adopt = [], LocalWork.adopt

    def watched(work, request):
        source = adopt(work, request)
        is_initial = source == work.index and not work.state.t
        found.append(Adoption(source, is_initial, accuracy_of(work, work.state.model)))
        return source

    world.patch.setattr(LocalWork, "adopt", watched)
    return found


async def go_on(world, devices, rounds):
    t = max(device.round for device in devices) + rounds
    await world.until(lambda: all(device.round >= t for device in devices), 3000)


async def founders(world, names, measure="guess"):
    """Return devices that have learned together. The first of them has the lowest index."""
    devices = []
    for name in names:
        devices.append(start(world, name, measure))
        await world.wait(1)
    await go_on(world, devices, ROUNDS)
    return devices


async def first_adoption(world, begin):
    """Return the device that `begin` starts, and what it adopts."""
    adoptions = adoptions_in(world)
    device = begin()
    await world.until(lambda: adoptions, 90)
    return device, adoptions[0]


@pytest.mark.release
@pytest.mark.parametrize("measure", MEASURES)
@pytest.mark.parametrize("fault", ["diverged", "noisy", "mislabelled"])
@simulated
async def test_a_newcomer_passes_over_a_faulty_device(tmp_path, fault, measure):
    async with fleet(tmp_path, min_peers=3) as world:
        faulty, *sound = await founders(world, "fab", measure)
        faulty.faults.append(fault)
        await go_on(world, [faulty, *sound], 1)
        _, adopted = await first_adoption(world, lambda: start(world, "late", measure))
        assert adopted.source in [device.rounds.index for device in sound]
        assert adopted.accuracy > 0.85


@pytest.mark.ci("statistics")
@pytest.mark.parametrize("fault", ["sound", "statistics", "diverged"])
@simulated
async def test_the_only_model_is_adopted_as_far_as_it_is_sound(tmp_path, fault):
    async with fleet(tmp_path) as world:
        faulty, gone = await founders(world, "fa")
        faulty.faults.append(fault)
        await go_on(world, [faulty, gone], 1)
        await gone.stop()
        _, adopted = await first_adoption(world, lambda: start(world, "late"))
        assert adopted.is_initial == (fault == "diverged")
        assert adopted.is_initial or adopted.accuracy > 0.85


@pytest.mark.release
@simulated
async def test_a_device_returns_to_a_bag_whose_only_member_has_gone_wrong(tmp_path):
    async with fleet(tmp_path) as world:
        faulty, away = start(world, "f"), start(world, "away")
        await go_on(world, [faulty, away], ROUNDS)
        await away.stop()
        sound = [start(world, name) for name in "bc"]
        await go_on(world, [faulty, *sound], 4)
        faulty.faults.append("diverged")
        await go_on(world, [faulty, *sound], 1)
        _, adopted = await first_adoption(world, away.start)
        assert adopted.source in [device.rounds.index for device in sound]
        assert adopted.accuracy > 0.85


@pytest.mark.release
@simulated
async def test_a_newcomer_that_cannot_train_sends_no_untrained_model(tmp_path):
    async with fleet(tmp_path, min_peers=3) as world:
        sound = await founders(world, "abc")
        await go_on(world, sound, 1)
        late, _ = await first_adoption(world, lambda: start(world, "late", fault="not finite"))
        await go_on(world, [late, *sound], 2)
        assert late.row.diverged
        for work in (device.rounds._work for device in (late, *sound)):
            assert accuracy_of(work, work.state.own) > 0.85
