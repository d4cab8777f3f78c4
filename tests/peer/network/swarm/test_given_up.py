"""A ping that its sender cuts off, by closing its connections to a member, is not a silence."""

import asyncio
import time
from contextlib import asynccontextmanager

import pytest

from peer.errors import RefusedError, UnreachableError
from peer.network.swarm.detector import _Contact
from peer.network.transport.transport import Transport
from peer.network.wire.fields import State, Status
from peer.network.wire.messages import Leave, Ping, PingRequest, Pong
from tests.peer.network.swarm.test_swarm import eventually, node, peer_id

pytestmark = pytest.mark.simulated

DELAY = 0.2
"""Seconds after which the member answers a ping."""


@asynccontextmanager
async def watcher_and_slow_member():
    """Yield two peers that know each other in round 2, and that send only what a test asks for."""
    async with node(0) as watcher, node(1, peers=[watcher.transport.control]) as member:
        member.swarm.set_status(Status(published=2))
        await eventually(lambda: watcher.known() and watcher.swarm.member(1).status.published == 2)
        await watcher.stop()
        await member.stop()

        async def answer_late(_):
            await asyncio.sleep(DELAY)
            return Pong(updates=(member.swarm.own,))

        member.transport.router.add(Ping, answer_late)
        yield watcher, member


def ping(watcher, member):
    return watcher.swarm.ping(member.transport.control, (), 60, of=peer_id(1))


@asynccontextmanager
async def restart_on_its_way():
    """Yield the two peers while the answer that shows the member's restart is under way."""
    async with watcher_and_slow_member() as (watcher, member):
        member.swarm.set_status(Status())
        member.swarm.set_first_round(1)
        news = asyncio.create_task(ping(watcher, member))
        await asyncio.sleep(DELAY / 2)
        yield watcher, member
        await news


async def ask(watcher, request):
    """Send the watcher a request in the member's name."""
    async with Transport() as transport:
        transport.introduce(sender=peer_id(1), plan=watcher.transport.plan)
        reply, _ = await transport.request(watcher.transport.control, request, timeout=5)
        return reply


async def test_a_false_farewell_is_refused_while_a_restart_closes_the_connections():
    async with restart_on_its_way() as (watcher, member):
        farewell = member.swarm.own.model_copy(update={"state": State.LEFT})
        with pytest.raises(RefusedError, match="it has not left"):
            await ask(watcher, Leave(update=farewell))


async def test_a_helper_passes_on_the_answer_of_a_member_that_has_restarted():
    async with restart_on_its_way() as (watcher, member):
        pong = await ask(watcher, PingRequest(target=member.transport.control))
        assert pong.updates[0] == member.swarm.own


async def test_a_probe_of_a_member_that_has_restarted_is_answered():
    async with restart_on_its_way() as (watcher, member):
        assert await watcher.swarm._detector._contact(member.swarm.own.record) is _Contact.ANSWER


async def test_a_ping_ends_with_the_news_that_its_member_has_left():
    async with watcher_and_slow_member() as (watcher, member):
        member.swarm.membership.leave()
        news = asyncio.create_task(ping(watcher, member))
        await asyncio.sleep(DELAY / 2)
        with pytest.raises(UnreachableError, match="given up"):
            await ping(watcher, member)
        assert (await news).updates[0].state is State.LEFT


async def test_a_member_that_keeps_restarting_cannot_hold_a_ping_for_ever():
    async with watcher_and_slow_member() as (watcher, member):
        waiting = asyncio.create_task(ping(watcher, member))
        deadline = time.monotonic() + 5
        while not waiting.done():
            assert time.monotonic() < deadline
            await asyncio.sleep(DELAY / 2)
            watcher.transport.forget(member.transport.control)
        with pytest.raises(UnreachableError, match="given up"):
            await waiting
