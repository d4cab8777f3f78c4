"""A relayed member on a link of 128 kbit/s lives for as long as its bytes arrive."""

import asyncio

import pytest

from peer.errors import UnreachableError
from peer.network.wire.coding import shared
from peer.network.wire.fields import State
from peer.network.wire.messages import FetchStart
from tests.stories.test_rest import all_count, resting
from tests.support.simulator.seams import simulated

RATE = 16_000
SIZE = 600_000


def fetch(asker, asked):
    """Return the task of one site's request for a large message of another, as in a round."""
    server = asked.rounds.swarm.transport
    client = asker.rounds.swarm.transport
    server.router.add(FetchStart, lambda _: shared(bytes(SIZE)))

    async def ask():
        with client.activity.working(), server.activity.working():
            request = FetchStart(offset=0)
            _, chunks = await client.request(server.data, request, timeout=10, max_payload=SIZE)
        return sum(map(len, chunks))

    return asker.run(ask(), asker.process)


@pytest.mark.ci("both")
@pytest.mark.parametrize("direction", ["down", "up", "both"])
@simulated
async def test_large_messages_arrive_and_nobody_is_dead(tmp_path, direction):
    hasty = {"probe_timeout": 0.5, "suspicion": 4.0}  # as in a plan that names neither
    async with resting(tmp_path, network=hasty) as (world, sites):
        slow, *others = sites
        slow.host.bandwidth = RATE
        slow.host.latency = 0.05
        transfers = [fetch(slow, other) for other in others if direction != "up"]
        transfers += [fetch(other, slow) for other in others if direction != "down"]
        assert set(await asyncio.gather(*transfers)) == {SIZE}
        await world.wait(60)
        assert not [line for _, line in world.log if " dead" in line or " lost " in line]
        assert all(site.rounds.swarm.transport.activity.is_resting for site in sites)


@pytest.mark.parametrize(("is_silent", "seconds"), [(False, 16), (True, 25)])
@simulated
async def test_a_slow_member_that_dies_in_a_transfer_is_noticed(tmp_path, is_silent, seconds):
    async with resting(tmp_path) as (world, sites):
        slow, *others = sites
        slow.host.bandwidth = RATE
        transfer = fetch(others[0], slow)
        await world.wait(20)
        if is_silent:
            world.cut(slow)
        else:
            world.network.reset(slow.host)
            await slow.kill()
        others[0].rounds.swarm.doubt(0)
        await world.until(lambda: all_count(others, 2) and transfer.done(), seconds)
        assert isinstance(transfer.exception(), UnreachableError)


@simulated
async def test_a_slow_member_hides_no_death_of_another(tmp_path):
    async with resting(tmp_path) as (world, (slow, asker, bystander, victim)):
        slow.host.bandwidth = RATE
        transfer = fetch(asker, slow)
        await world.wait(10)
        world.cut(victim)
        await world.until(lambda: all_count([asker, bystander], 2), 16)
        assert await transfer == SIZE


@simulated
async def test_one_stalled_connection_to_a_slow_member_loses_nobody(tmp_path, monkeypatch):
    """On a full link, TCP can starve one connection, and no new one gets through its handshake."""
    async with resting(tmp_path) as (world, (slow, starved, *helpers)):
        slow.host.bandwidth = RATE
        transfers = [fetch(other, slow) for other in (starved, *helpers)]
        await world.wait(20)
        transfers.pop(0).cancel()
        transport = starved.rounds.swarm.transport
        record = slow.rounds.swarm.own.record
        request = transport.request

        async def stalled(address, message, **options):
            if address not in (record.control, record.data):
                return await request(address, message, **options)
            await asyncio.sleep(options["timeout"])
            raise UnreachableError("no answer")

        with monkeypatch.context() as patch, transport.activity.working():
            patch.setattr(transport, "request", stalled)
            patch.setattr(transport, "what_answers", lambda _, seconds: asyncio.sleep(seconds))
            patch.setattr(transport.arrivals, "note_slow", lambda *_: None)
            for _ in range(45):
                await world.wait(1)
                assert starved.rounds.swarm.member(record.index).state is State.ALIVE
                assert not starved.rounds.swarm.is_unreachable(record.index)
        assert set(await asyncio.gather(*transfers)) == {SIZE}
