"""How soon the transport gives up, finds again and closes, in virtual time."""

import asyncio
import time

import pytest

from peer.errors import UnreachableError
from peer.network.wire.messages import Await
from tests.peer.network.transport.test_transport import PING, Held, eventually, opened, pair

pytestmark = pytest.mark.simulated

PLACE = "127.0.0.1:7800"
ADDRESS = f"tcp://{PLACE}"


async def held_request(client, server, held):
    """Return the task of a request that has arrived, and is not answered."""
    request = client.request(server.control, Await(round=1, wait=60), timeout=60)
    task = asyncio.create_task(request)
    await eventually(lambda: held.rounds == [1])
    return task


async def test_a_dead_address_is_unreachable_in_time():
    async with opened() as client:
        began = time.monotonic()
        with pytest.raises(UnreachableError):
            await client.request(ADDRESS, PING, timeout=0.3)
        assert time.monotonic() - began == pytest.approx(0.3, abs=0.01)


async def test_a_name_that_nobody_has_is_unreachable():
    async with opened() as client:
        with pytest.raises(UnreachableError):
            await client.request("tcp://no-such-host.invalid:1", PING, timeout=5)


@pytest.mark.parametrize("absence", [0.5, 20])
async def test_a_restart_on_the_same_port_is_found_at_once(absence):
    """ZeroMQ by itself dials ever more seldom during the absence."""
    async with opened() as client:
        async with opened(listen=PLACE):
            await client.request(ADDRESS, PING, timeout=5)
        with pytest.raises(UnreachableError):
            await client.request(ADDRESS, PING, timeout=absence)
        async with opened(listen=PLACE):
            began = time.monotonic()
            await client.request(ADDRESS, PING, timeout=5)
            assert time.monotonic() - began < 1


async def test_forgetting_an_address_ends_its_requests_at_once():
    async with pair(held := Held()) as (server, client):
        task = await held_request(client, server, held)
        client.forget(server.control)
        with pytest.raises(UnreachableError):
            await asyncio.wait_for(task, 0.1)


async def test_forgetting_an_address_ends_requests_on_a_retired_connection_at_once():
    held = Held()

    async def silent(request):
        await held(request)
        await held.released.wait()

    async with pair(silent) as (server, client):
        task = await held_request(client, server, held)
        with pytest.raises(UnreachableError, match="within"):
            await client.request(server.control, PING, timeout=0.2)
        client.forget(server.control)
        with pytest.raises(UnreachableError, match="given up"):
            await asyncio.wait_for(task, 0.1)


async def test_closing_waits_for_no_request():
    async with pair(held := Held()) as (server, client):
        task = await held_request(client, server, held)
        closing = time.monotonic()
    with pytest.raises(UnreachableError):
        await task
    assert time.monotonic() - closing < 0.1
