"""A device keeps out the peer that it has left, also while its only partner is away."""

import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

from tests.support.simulator import own_steps
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

KEYS = {"rounds": 6, "pace": 10, "renew": 3, "matching": {"tau": 2}, "final": {"sums": False}}


def pair_of_loaders(name):
    """Return loaders without one for validation. The site `odd` numbers its classes otherwise."""
    loaders = own_steps.loader(name, 96, 48), own_steps.loader(name, 60, 60)
    shift = int(name == "odd")
    samples = (loader.dataset.tensors for loader in loaders)
    return tuple(DataLoader(TensorDataset(x, (y + shift) % 3), 48) for x, y in samples)


def step(module, batches, _t):
    optimiser = torch.optim.SGD(module.parameters(), 0.5)
    for x, y in batches:
        optimiser.zero_grad()
        torch.nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


@pytest.mark.ci
@pytest.mark.parametrize("code", [{}, {"evaluate": own_steps.evaluate}], ids=["step", "evaluate"])
@simulated
async def test_a_peer_stays_out_when_the_partner_is_late_or_away_and_after_a_restart(
    tmp_path, code
):
    async with World(tmp_path, model="custom", keys=KEYS, min_peers=3) as world:
        device, odd, partner = map(world.invite, ["device", "odd", "partner"])
        for site in (device, odd, partner):
            site.settings |= {"model": own_steps.network, "train": step, **code}
            site.settings["data"] = pair_of_loaders(site.name)
            site.start()

        def has_left_the_odd_one():
            matcher = device.rounds and device.rounds._matcher
            return matcher is not None and matcher.apart == {odd.row.index}

        async def stays_out_for_a_search():
            last = max(device.round, odd.round) + KEYS["matching"]["tau"]
            while device.round < last:
                before = device.round
                await world.until(lambda: device.round > before)  # noqa: B023 - awaited at once
                assert has_left_the_odd_one()

        await world.until(lambda: device.has_model and odd.has_model)
        assert has_left_the_odd_one()

        partner.hang()
        await stays_out_for_a_search()
        await partner.kill()
        await stays_out_for_a_search()

        await device.stop()
        await world.wait(60)
        device.start()
        await stays_out_for_a_search()

        partner.recover()
        partner.start()
        await world.until(lambda: partner.has_learned_since_start)
        await stays_out_for_a_search()
        assert device.verdict.federated > 0.8
