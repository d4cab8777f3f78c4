"""Arriving bytes put a time limit off, but only within bounds."""

import asyncio

import pytest

from peer.network.transport.arrivals import LEAST_RATE, STALL, Arrivals, Inflow
from peer.network.transport.link import Link, Pending
from peer.network.transport.strain import time_limit
from peer.network.wire.messages import Shared
from tests.support.simulator.seams import simulated


@pytest.mark.parametrize(
    ("rate", "sends_for", "ends_after"),
    [(0, 0, 10), (1, 1000, 11), (1000, 20, 20 + STALL), (1000, 1000, 10 + 50_000 / LEAST_RATE)],
    ids=["silent", "a byte a second", "stalls", "more than was asked for"],
)
@simulated
async def test_no_sender_can_drag_a_request_out(rate, sends_for, ends_after):
    now = asyncio.get_running_loop().time
    began = now()
    link = Link("somewhere", None, began)
    pending = Pending(Shared, 50_000, None, None)

    async def receive():
        for _ in range(sends_for):
            await asyncio.sleep(1)
            link.inflow.add(rate, now())
        await asyncio.Future()

    with pytest.raises(TimeoutError):
        async with time_limit(10, lambda overdue: link.is_delivering(pending, overdue, now())):
            await receive()
    assert now() - began == pytest.approx(ends_after, abs=1.1)


@pytest.mark.parametrize(("rate", "is_slow"), [(16_000, True), (10_000_000, False)])
def test_a_large_message_on_a_fast_link_does_not_trickle(rate, is_slow):
    inflow = Inflow()
    assert [inflow.add(rate, second) for second in range(3)] == [False, is_slow, is_slow]


def test_slowness_excuses_neither_a_long_silence_nor_a_broken_way():
    arrivals = Arrivals()
    arrivals.note_slow("silent", 0)
    arrivals.note_trickle("broken", 0)
    arrivals.forget("broken")
    assert arrivals.slow(STALL - 1) == ["silent"]
    assert arrivals.slow(STALL) == []


@simulated
async def test_a_process_that_wakes_gets_a_moment_to_read_its_answer():
    loop = asyncio.get_running_loop()
    async with time_limit(10, lambda _: False):
        loop.now += 60
        answer = await asyncio.sleep(0.1, "answer")
    assert answer == "answer"
