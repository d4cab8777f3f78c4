"""A device whose link is cut rests, catches up, and ends with a model as good as without the cut.

-s shows the accuracies.
"""

import random
from functools import partial

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from peer.base.condition import Cause
from peer.errors import AloneError
from peer.plan.quorum import TIME_OUTS_ALONE, longest_rest
from peer.storage.runs.rows import read_metrics, read_topology
from tests.support.simulator.seams import simulate, simulated
from tests.support.simulator.world import World

ROUNDS = 12
HOUR = 3600
INPUTS, CLASSES = 16, 4
METHODS = {
    "auto": {},
    "panm-grad": {"method": "panm-grad"},
    "cfl": {"method": "cfl"},
    "fedavg": {"method": "fedavg"},
    "sums": {"share": "sums"},
}


def network():
    return nn.Sequential(nn.Flatten(), nn.Linear(INPUTS, 16), nn.ReLU(), nn.Linear(16, CLASSES))


def samples(seed, count):
    """Return signals [count, 2, 8], of which one site's few do not show the classes well."""
    means = 0.6 * torch.randn(CLASSES, INPUTS, generator=torch.Generator().manual_seed(0))
    y = torch.arange(count) % CLASSES
    x = means[y] + torch.randn(count, INPUTS, generator=torch.Generator().manual_seed(seed))
    return x.reshape(count, 2, -1), y


def loaders(site):
    parts = samples(10 + site, 60), samples(20 + site, 40), samples(30 + site, 40)
    return tuple(DataLoader(TensorDataset(*part), 20) for part in parts)


def step(module, batches, _):
    optimiser = torch.optim.SGD(module.parameters(), 0.3)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def accuracy(site):
    x, y = samples(1, 4000)
    return 100 * (site.load_model().predict(x) == y.numpy()).mean()


def fleet(folder, method="auto", *, size=4, **keys):
    folder.mkdir(exist_ok=True)
    keys = {"rounds": ROUNDS, "until": None, "pace": 0} | keys
    return World(folder, model="custom", min_peers=size, keys=keys, **METHODS[method])


def join(world, size=4, *, seconds=1.0, **link):
    """Start sites of which each training takes so many `seconds`."""
    sites = [world.invite(name, latency=0.025, **link) for name in "abcdef"[:size]]
    for number, site in enumerate(sites):
        code = {"model": "network", "train": "step", "data": f"loaders({number})"}
        site.settings |= {key: f"{__name__}:{name}" for key, name in code.items()}
        site.host.training = seconds
        site.start()
    return sites


def rounds_alone(site):
    """Count the rounds without a partner, but not those in which it takes the others' model."""
    notes = {row.t: row.notes for row in read_metrics(site.state)}
    unpaired = [notes[row.t] for row in read_topology(site.state) if not row.neighbours]
    return sum(told.get("took_part", True) and "caught_up_with" not in told for told in unpaired)


def have_ended(sites):
    return not any(site.is_running for site in sites)


async def cut_off(world, site, seconds, *, missed=0, jump=0):
    """Cut a site's link, while its clock jumps. The others stand still once they are so many rounds
    ahead, since hours of their training would take minutes to simulate."""
    others = [other for other in world.sites.values() if other is not site]
    front, end = site.round + missed, world.now + seconds
    world.cut(site)
    await world.until(lambda: world.now >= end or (missed and others[0].round >= front), 2 * HOUR)
    site.set_clock(jump)
    for other in others * bool(missed):
        other.suspend()
    await world.wait(end - world.now)
    for other in others:
        other.resume()
    world.heal(site)


async def accuracy_of(folder, method, size, number, outage=None, *, is_hidden=False):
    """Return the accuracy of one of some sites, whose `outage` is a round, seconds after it, and
    the arguments of `cut_off`."""
    async with fleet(folder, method, size=size) as world:
        sites = join(world, size, is_hidden=is_hidden)
        if outage is not None:
            t, delay, how = outage
            await world.until(lambda: sites[number].round >= t)
            await world.wait(delay)
            await cut_off(world, sites[number], **how)
        await world.until(lambda: have_ended(sites))
        assert [own.round for own in sites] == [ROUNDS] * size
        assert max(map(rounds_alone, sites)) <= 1
        return accuracy(sites[number])


@pytest.mark.ci("2", "5", "24", "26")
@pytest.mark.parametrize("seed", range(60))
def test_a_device_that_is_back_in_time_loses_at_most_two_points(tmp_path, seed):
    rng = random.Random(seed)
    method = [*METHODS][seed % len(METHODS)]
    size = rng.choice([3 if method == "sums" else 2, 4, 4])
    t, delay = rng.randrange(1, ROUNDS), rng.random()
    outage = {
        "seconds": 5 * (HOUR / 5) ** rng.random(),
        "missed": rng.randint(1, ROUNDS - t) if size == 4 else 0,
        "jump": rng.choice([0, -86_400, 86_400]),
    }
    run = partial(accuracy_of, method=method, size=size, number=rng.randrange(size))
    calm = simulate(lambda: run(tmp_path / "calm"))
    is_hidden = rng.random() < 0.5
    cut = simulate(lambda: run(tmp_path / "cut", outage=(t, delay, outage), is_hidden=is_hidden))
    print(f"{method}, {size} sites, after round {t}, {outage}: {cut:.1f} for {calm:.1f} %")
    assert cut >= calm - 2


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "panm-grad"])
def test_two_devices_that_lose_each_other_learn_exactly_the_same(tmp_path, method):
    async def losses(folder, seconds):
        async with fleet(folder, method, size=2) as world:
            sites = join(world, 2)
            await world.until(lambda: sites[0].round >= 3)
            world.cut(sites[0])
            await world.wait(seconds)
            world.heal(sites[0])
            await world.until(lambda: have_ended(sites))
            return [[row.loss for row in read_metrics(site.state)] for site in sites]

    calm = simulate(lambda: losses(tmp_path / "calm", 0))
    assert simulate(lambda: losses(tmp_path / "cut", 120)) == calm


@simulated
async def test_those_that_have_finished_wait_for_a_silent_one_and_status_names_it(tmp_path):
    async with fleet(tmp_path, size=3) as world:
        *others, site = sites = join(world, 3)
        await world.until(lambda: site.round >= 2)
        world.cut(site)
        await world.until(lambda: all(own.round == ROUNDS for own in others))
        await world.wait(20)
        assert site.round <= 3
        world.heal(site)
        await world.until(lambda: have_ended(sites))
        assert len(read_topology(site.state)[-1].neighbours) == 2
        said = await world.status()
        assert said.peers_with(Cause.MISSED_ROUNDS) == {site.row.index}
        assert "c: over a third of the last rounds went on without it" in said.text
        assert not said.code


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", METHODS)
@simulated
async def test_a_device_whose_partners_never_return_ends_with_a_model_and_can_go_on(
    tmp_path, method
):
    size = 3 if method == "sums" else 2
    async with fleet(tmp_path, method, size=size, network={"round_timeout": 15.0}) as world:
        site, *others = sites = join(world, size)
        site.may_exit = True
        await world.until(lambda: site.round >= 7)
        for other in others:
            await other.kill()
        await world.wait(longest_rest(world.plan) - 10)
        assert site.is_running
        await world.until(lambda: not site.is_running, 120)
        assert isinstance(site.error, AloneError)
        assert site.round <= 8
        assert not site.load_model().is_made_alone
        assert accuracy(site) > 70
        said = (await world.status()).text
        assert "a: has ended without the others" in said
        assert "first usable models" not in said

        site.may_exit = False
        for own in sites:
            own.start()
        await world.until(lambda: have_ended(sites))
        assert [own.round for own in sites] == [ROUNDS] * size


@pytest.mark.ci("fedavg")
@pytest.mark.parametrize("method", ["auto", "fedavg"])
@simulated
async def test_a_device_that_is_left_early_trains_its_network_to_the_end(tmp_path, method):
    async with fleet(tmp_path, method, size=2, network={"round_timeout": 15.0}) as world:
        site, partner = join(world, 2)
        site.may_exit = True
        await world.until(lambda: site.round >= 1)
        await partner.kill()
        await world.until(lambda: not site.is_running, 2 * longest_rest(world.plan))
        assert site.round <= 2
        assert not site.load_model().is_made_alone
        assert accuracy(site) > 78  # the network of round 2 has under 70


@simulated
async def test_a_device_that_finds_the_others_finished_and_gone_ends_at_once(tmp_path):
    async with fleet(tmp_path, size=3) as world:
        *others, site = join(world, 3)
        site.may_exit = True
        await world.until(lambda: site.round >= 2)
        world.cut(site)
        await world.until(lambda: have_ended(others))
        world.heal(site)
        await world.until(lambda: not site.is_running, 120)
        assert "the others have finished without this device" in site.error.message
        assert accuracy(site) > 70


@pytest.mark.ci("cfl")
@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_a_device_runs_no_rounds_while_its_only_partner_hangs(tmp_path, method):
    async with fleet(tmp_path, method, size=2, network={"round_timeout": 15.0}) as world:
        site, partner = sites = join(world, 2)
        await world.until(lambda: site.round >= 2)
        partner.slow_down(90)
        await world.wait(80)
        assert site.round <= 3
        partner.recover()
        await world.until(lambda: have_ended(sites))
        assert rounds_alone(site) == 0


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_a_device_of_rounds_without_end_rests_for_any_time(tmp_path, method):
    keys = {"until": "open", "pace": 600, "network": {"round_timeout": 15.0}}
    async with fleet(tmp_path, method, size=2, **keys) as world:
        site, _ = sites = join(world, 2)
        await world.until(lambda: site.round >= 2)
        world.cut(site)
        await world.wait(15 * TIME_OUTS_ALONE + 30)
        assert all(own.round <= 3 and own.load_model().is_made_alone for own in sites)
        world.heal(site)
        await world.until(lambda: all(own.has_model for own in sites), 120)
