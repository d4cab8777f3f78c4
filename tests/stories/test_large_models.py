"""Devices with a model just large enough for the shelf: slow links that are cut, and kills.

-s shows what they write and send.
"""

import asyncio
import json
import random
import shutil
from collections import Counter

import numpy as np
import pytest

from peer.base.condition import Condition
from peer.base.files import shelf
from peer.errors import StateError
from peer.learning.blend.access import final_stage_in
from peer.learning.ending.training import OWN
from peer.rounds.live.transfers import Transfers
from peer.storage.checkpoint import CHECKPOINTS, newest_checkpoint, read_checkpoint
from peer.storage.runs.rows import read_metrics, read_topology
from tests.support.simulator.loop import PROCESS
from tests.support.simulator.seams import simulate, simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci

WIDTH = 520
SIZE = 4 * WIDTH**2
"""Nearly all bytes of its weights."""
UPLINK = 250_000
"""Bytes a second: 2 Mbit/s."""
ROUNDS = 4
METHODS = {
    "auto": {},
    "fedavg": {"method": "fedavg"},
    "rounded fedavg": {"method": "fedavg", "central": {"quantisation": 2.0}},
    "rounded cfl": {"method": "cfl", "central": {"quantisation": 2.0}},
}
MODULES = {"fedavg": "module", "auto": "wide_module", "rounded cfl": "widest_module"}


def module(shape, classes, width=WIDTH):
    from torch import nn

    layers = [nn.Linear(shape[0], width), nn.Tanh(), nn.Linear(width, width), nn.Tanh()]
    return nn.Sequential(*layers, nn.Linear(width, classes))


def wide_module(shape, classes):
    """Return one whose changes take many pieces."""
    return module(shape, classes, 2 * WIDTH)


def widest_module(shape, classes):
    """Return one whose single change at a coordinator does."""
    return module(shape, classes, 3 * WIDTH)


def large_world(folder, method="auto", **keys):
    keys = {"rounds": 30, "min_peers": 3, "training": {"lr": 1e-3}} | METHODS[method] | keys
    return World(folder, model="custom", keys=keys)


def join(world, factory="module", names="abc", **link):
    sites = [world.invite(name, 40, **link) for name in names]
    for site in sites:
        site.settings["model"] = f"{__name__}:{factory}"
        site.start()
    return sites


def rows_of(site):
    rows = map(json.loads, (site.state / "metrics.jsonl").read_text().splitlines())
    return [row for row in rows if row["t"] <= ROUNDS]


def cut_each_transfer(world, seed):
    """Break all connections of a host at a drawn place of the model that it sends in each round.
    Return the set that collects these hosts and rounds."""
    cuts = set()

    def rule(host, header):
        if (piece := header.get("piece")) is None or (host, header["round"]) in cuts:
            return
        share = random.Random(f"{seed} {host.name} {header['round']}").uniform(0.1, 0.7)
        if piece["offset"] > share * header.get("model_bytes", header.get("size")):
            cuts.add((host, header["round"]))
            world.loop.call_later(0.05, world.network.reset, host, context=world.network.kernel)

    world.network.rules.append(rule)
    return cuts


async def first_rounds(folder, method, *, is_cut):
    """Return the bytes that have travelled in the first rounds, and the devices' losses in them."""
    folder.mkdir()
    async with large_world(folder, method) as world:
        cuts = cut_each_transfer(world, 0) if is_cut else None
        sites = join(world, MODULES[method], bandwidth=UPLINK)
        await world.until(lambda: all(site.round >= ROUNDS for site in sites), 1500)
        moved = sum(site.host.moved for site in sites)
        for site in sites:
            assert [row["t"] for row in rows_of(site)] == [*range(1, ROUNDS + 1)]
            assert not any(row["missing"] for row in rows_of(site))
            assert not site.logged("alone")
        assert cuts is None or len(cuts) >= 3 * ROUNDS
        return moved, [[row["loss"] for row in rows_of(site)] for site in sites]


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "fedavg", "rounded cfl"])
def test_a_cut_in_each_transfer_of_a_slow_link_costs_a_tenth_at_most(tmp_path, method):
    calm, losses = simulate(lambda: first_rounds(tmp_path / "calm", method, is_cut=False))
    cut, losses_with_cuts = simulate(lambda: first_rounds(tmp_path / "cut", method, is_cut=True))
    print(f"{method}: {cut / calm:.3f} times the {calm} bytes")
    assert losses_with_cuts == losses
    assert cut <= 1.1 * calm


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "fedavg"])
@simulated
async def test_a_transfer_that_moves_outlasts_the_time_out_of_its_round(tmp_path, method):
    async with large_world(tmp_path, method, network={"round_timeout": 15.0}) as world:
        sites = join(world)
        await world.sent(sites[0], lambda header: header["kind"] in ("pull", "report"))
        sites[0].host.bandwidth = 4000 if method == "auto" else 25_000
        await world.until(lambda: all(site.round >= ROUNDS for site in sites), 1000)
        assert world.now > 20 * ROUNDS
        for site in sites:
            assert [len(row.neighbours) for row in read_topology(site.state)[:ROUNDS]] == [
                2
            ] * ROUNDS
            assert not site.logged("WARNING training")
        assert not sites[0].logged("alone")


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "rounded cfl"])
@simulated
async def test_a_round_takes_what_its_bytes_need_and_none_is_much_heavier(tmp_path, method):
    """The rate falls to 0 in the last rounds."""
    keys = {"rounds": 10, "until": None, "pace": 0, "final": {"sums": False}}
    async with large_world(tmp_path, method, min_peers=4, **keys) as world:
        sites = join(world, "wide_module", "abcd", bandwidth=UPLINK, latency=0.025)
        await world.until(lambda: all(site.round >= 10 for site in sites))
    rows = read_metrics(sites[0].state)[:10]
    received, sent, seconds = (
        np.diff([getattr(row, key) for row in rows])
        for key in ("wire_received", "wire_sent", "time")
    )
    # A coordinator sends only after it has received.
    needed = (np.maximum(received, sent) if method == "auto" else received + sent) / UPLINK
    print(f"{method}: {(seconds / needed).round(2)} times the need of {received} bytes")
    assert np.median(seconds / needed) <= 1.3
    assert max(rows[0].wire_received, *received) <= 2 * np.median(received)


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "rounded cfl"])
def test_training_alone_while_models_travel_changes_no_result(tmp_path, method):
    async def ending(folder, **link):
        folder.mkdir()
        async with large_world(folder, method, rounds=6, until=None, pace=0) as world:
            sites = join(world, "wide_module", **link)
            await world.until(lambda: sites[0].round >= 3)
            stage = final_stage_in(sites[0].rounds.learner)
            trained_alone = stage.alone.model.rounds_of(OWN)
            await world.until(lambda: all(site.round >= 6 for site in sites))
            return trained_alone, [(site.row.loss, site.verdict) for site in sites]

    waited, calm = simulate(lambda: ending(tmp_path / "fast"))
    overlapped, slow = simulate(lambda: ending(tmp_path / "slow", bandwidth=UPLINK))
    assert waited == 0 < overlapped
    assert slow == calm


@simulated
async def test_the_transfers_of_others_get_as_long_again_as_ones_own_took():
    transfers = Transfers(condition := Condition())
    transfers.note("small", 1, 1)
    assert not condition.others_may_move
    for piece in range(1, 6):
        await asyncio.sleep(10)
        transfers.note("large", piece, 5)
    await asyncio.sleep(39)
    assert (condition.is_moving, condition.others_may_move) == (False, True)
    await asyncio.sleep(2)
    assert not condition.others_may_move


@pytest.mark.ci("auto", "rounded cfl")
@pytest.mark.parametrize("method", ["auto", "rounded fedavg", "rounded cfl"])
@simulated
async def test_steady_partners_get_changes_of_under_three_bits_a_weight(tmp_path, method):
    async with large_world(tmp_path, method) as world:
        sizes = []

        def watch(_, header):
            if "piece" in header and 3 <= header["round"] <= ROUNDS:
                assert header["piece"]["base"]
                sizes.append(header.get("model_bytes", header.get("size")))

        world.network.rules.append(watch)
        sites = join(world)
        await world.until(lambda: all(site.round >= ROUNDS for site in sites))
    assert 0 < np.mean(sizes) < SIZE * 3 / 32


@pytest.mark.release
@simulated
async def test_a_round_writes_two_sizes_at_most(tmp_path, monkeypatch):
    written = Counter()
    write = shelf.write_atomically

    def counted(path, parts, **options):
        write(path, parts, **options)
        written[PROCESS.get().host.name] += path.stat().st_size

    monkeypatch.setattr(shelf, "write_atomically", counted)
    async with large_world(tmp_path, rounds=16) as world:
        sites = join(world)
        await world.until(lambda: all(site.round >= 18 for site in sites), 3000)
        for site in sites:
            checkpoints = [*site.state.glob(CHECKPOINTS)]
            beside = max(file.stat().st_size for file in checkpoints)
            print(f"{site} writes {(written[site.name] / 18 + beside) / SIZE:.2f} sizes a round")
            assert SIZE < written[site.name] / 18 + beside <= 2 * SIZE
            on_shelf = sum(file.stat().st_size for file in (site.state / shelf.SHELF).iterdir())
            assert on_shelf < 12 * SIZE


@pytest.mark.release
@pytest.mark.parametrize("seed", range(12))
@simulated
async def test_kills_and_lost_or_late_answers_leave_whole_states(tmp_path, seed):
    rng = random.Random(seed)
    async with large_world(tmp_path, ["auto", "rounded cfl"][seed % 2], rounds=5) as world:

        def is_late(_, header):  # after the time-out, so that it is asked for and sent again
            return 12 * ("piece" in header and rng.random() < 0.03)

        world.network.rules.append(is_late)
        sites = join(world)
        for _ in range(3):
            site = rng.choice(sites)
            await world.sent(site, lambda header: "piece" in header)
            await asyncio.sleep(rng.expovariate(20))
            finished = site.round
            await site.kill()
            stored = [read_checkpoint(file) for file in site.state.glob(CHECKPOINTS)]
            assert None not in stored
            assert max((own.t for own in stored), default=0) >= finished - 1
            del stored
            site.start()
        await world.until(lambda: all(site.has_model for site in sites), 3000)
        x = sites[0].samples.x
        for site in sites:
            assert len(site.load_model().predict(x)) == len(x)
            assert not site.logged("digest")
            assert not site.logged("another base")
            assert not site.logged("damaged")
        copy = shutil.copytree(site.state, tmp_path / "copy", ignore=lambda *_: [shelf.SHELF])
        with pytest.raises(StateError, match="lacks its folder shelf"):
            newest_checkpoint(copy)
