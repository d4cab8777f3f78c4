"""Time-outs follow the lag of a process and the late answers that it gets, within bounds."""

import asyncio

import pytest

from peer.errors import UnreachableError
from peer.network.transport.link import GRACE_LASTS, LONGEST_GRACE, Grace
from peer.network.transport.strain import LONGEST, SAMPLES, TURNS, Strain
from peer.network.transport.transport import Transport
from peer.network.wire.messages import Ping, Pong
from tests.support.simulator.seams import simulated


def strain_after(delays):
    strain, now = Strain(), 0.0
    for delay in delays:
        strain.note(now + 1, now + 1 + delay)
        now += 1 + delay
    return strain


@pytest.mark.parametrize(
    ("delays", "slowdown"),
    [([0.04] * 9, 1), ([0, 600, 0], 1), ([0.5, 0, 0.5], 10), ([2, 2] + [0] * SAMPLES, 1)],
    ids=["punctual", "one suspension", "starved", "recovered"],
)
def test_only_repeated_delays_slow_a_process_down(delays, slowdown):
    assert strain_after(delays).slowdown == pytest.approx(slowdown)


def test_a_suspension_counts_once_however_many_timers_it_delays():
    strain = Strain()
    for due in range(5):
        strain.note(due, 600)
    assert strain.allowance == 0


def test_no_lag_and_no_late_answer_makes_a_wait_endless():
    assert strain_after([1e6] * 9).allowance <= TURNS * LONGEST
    grace = Grace()
    grace.note(0, 1e6)
    assert (grace.at(1e6), grace.at(1e6 + GRACE_LASTS)) == (LONGEST_GRACE, 0)


@simulated
async def test_a_late_answer_earns_the_next_one_more_time():
    async def slowly(_):
        await asyncio.sleep(2)
        return Pong(updates=())

    async with Transport(handler=slowly) as slow, Transport() as asking:
        with pytest.raises(UnreachableError):
            await asking.request(slow.control, Ping(updates=()), timeout=0.5)
        await asyncio.sleep(2)
        for _ in range(3):
            pong, _ = await asking.request(slow.control, Ping(updates=()), timeout=0.5)
            assert isinstance(pong, Pong)
