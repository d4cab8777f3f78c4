"""A device with a cap on its bytes a day leaves at that cap, and comes back by itself."""

import asyncio
import socket
import time

import pytest

from panmesh import PeerSettings
from peer.base import traffic
from peer.errors import UserError
from peer.network.reach.splice import Splice
from peer.observing import findings
from peer.runtime.owner import daily_bytes
from peer.runtime.owner.daily_bytes import DAY, Day
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import peer_status
from tests.support.simulator.world import World

CAP = 500_000
QUICK = {"method": "panm-loss", "pace": 20, "final": {"verdict": False, "sums": False}}
NOW = 1.9e9


@pytest.mark.ci("False-panm-loss", "True-fedavg")
@pytest.mark.parametrize(
    ("tickets", "method"), [(True, "panm-loss"), (False, "panm-loss"), (True, "fedavg")]
)
@simulated
async def test_nobody_waits_for_a_device_at_its_cap(tmp_path, monkeypatch, tickets, method):
    monkeypatch.setattr(daily_bytes, "DAY", 350)
    async with World(tmp_path, tickets=tickets, keys=QUICK | {"method": method}) as world:
        a, _, c = world.join("a", "b", "c")
        c.settings["daily_bytes"] = "500kB"
        await world.until(lambda: c.logged("are used"), 200)
        moved = c.host.moved
        assert CAP <= Day(c.state, CAP).meter.used < CAP + 50_000
        assert moved == pytest.approx(CAP, rel=0.05)
        before = a.round
        await world.wait(100)
        assert a.round >= before + 4
        await c.kill()
        c.start()
        await world.wait(20)
        assert c.host.moved < moved + 5000
        assert c.load_model()
        for said, words in (
            (await world.status(), "has used its bytes for the day"),
            (peer_status(c.state), "this device is offline until"),
        ):
            assert words in said.text
            assert said.code == 0
        with monkeypatch.context() as later:
            later.setattr(findings, "_BACK_WITHIN", 60)
            overdue = await world.status()
        assert "has not come back" in overdue.text
        assert overdue.code == 1
        await world.until(lambda: c.round >= a.round, 420 - world.now)
        assert world.now > 350
        await world.wait(10)
        assert "bytes" not in (await world.status()).text


@pytest.mark.ci
@simulated
async def test_a_restart_keeps_the_cap_until_it_is_lifted(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        *_, c = world.join(*"abc")
        c.settings["daily_bytes"] = "200kB"
        await world.until(lambda: c.logged("are used"), 200)
        await c.kill()
        await world.wait(1)  # the killed process's connections are still closing
        moved = c.host.moved
        del c.settings["daily_bytes"]
        c.start()
        await world.wait(30)
        assert c.host.moved == moved
        assert c.logged("of an earlier start: --daily-bytes 200000")
        await c.stop()
        c.settings["daily_bytes"] = "none"
        c.start()
        await world.until(lambda: c.has_learned_since_start, 100)


@simulated
async def test_a_device_at_its_cap_predicts_with_new_code(tmp_path):
    async with World(tmp_path, model="custom", keys=QUICK) as world:
        *_, c = world.join(*"abc", form="npz")
        c.settings["daily_bytes"] = "500kB"
        await world.until(lambda: c.has_model and c.logged("are used"), 300)
        await c.kill()
        await world.wait(60)
        moved = c.host.moved
        c.install(width=9)
        c.start()
        await world.wait(20)
        assert c.load_model().is_made_alone
        assert c.host.moved == moved


@pytest.mark.parametrize(("cap", "rounds"), [("100kB", range(1)), ("200kB", range(1, 40))])
@simulated
async def test_a_device_at_its_cap_before_its_first_model_makes_one_alone(tmp_path, cap, rounds):
    async with World(tmp_path, keys=QUICK | {"rounds": 40}, min_peers=3) as world:
        *_, c = world.join(*"abc")
        c.settings["daily_bytes"] = cap
        await world.until(lambda: c.logged("are used"))
        assert c.round in rounds
        await world.wait(10)
        assert c.load_model().is_made_alone


@simulated
async def test_status_remembers_a_cap_through_a_change(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        a, _, c = world.join(*"abc")
        c.settings["daily_bytes"] = "500kB"
        await world.until(lambda: c.logged("are used"), 200)
        world.change()
        await world.wait(60)
        assert a.rounds.plan.generation == 2
        assert "c: has used its bytes for the day" in (await world.status()).text


class Clocks:
    def __init__(self, patch):
        self.wall = NOW
        self.monotonic = 0.0
        patch.setattr(time, "time", lambda: self.wall)
        patch.setattr(time, "monotonic", lambda: self.monotonic)

    def run(self, day, seconds):
        self.wall += seconds
        self.monotonic += seconds
        day.update()
        return day.meter.used


@pytest.fixture
def clocks(monkeypatch):
    return Clocks(monkeypatch)


def spent_day(folder):
    day = Day(folder, CAP)
    day.meter.used = CAP
    day.update()
    return day


@pytest.mark.parametrize(("before", "after"), [(0, NOW), (NOW, 0), (NOW, 2e9), (NOW, 1.8e9)])
def test_a_jump_of_the_clock_leaves_the_day_as_long(tmp_path, clocks, before, after):
    clocks.wall = before
    day = spent_day(tmp_path)
    clocks.wall = after
    assert clocks.run(day, 60) == CAP
    day = Day(tmp_path, CAP)
    assert clocks.run(day, DAY - 120) == CAP
    assert clocks.run(day, 120) == 0


@pytest.mark.parametrize(("off", "used"), [(3600, CAP), (DAY, 0)])
def test_the_time_off_counts_once_the_clock_is_set(tmp_path, clocks, off, used):
    spent_day(tmp_path)
    clocks.wall = 0
    day = Day(tmp_path, CAP)
    assert clocks.run(day, 60) == CAP
    clocks.wall = NOW + off
    assert clocks.run(day, 60) == used


def test_few_writes_let_a_crash_forget_no_byte(tmp_path, clocks):
    day = Day(tmp_path, CAP)
    files = set()
    with day.meter:
        for _ in range(1439):
            traffic.count(240)
            used = clocks.run(day, 60)
            files.add((tmp_path / daily_bytes.FILE).read_text())
            assert used <= Day(tmp_path, CAP).meter.used <= used + CAP // 32
    assert len(files) <= 33


def test_the_cap_takes_units(monkeypatch):
    monkeypatch.setenv("PANMESH_DAILY_BYTES", "1.5 GB")
    assert PeerSettings().daily_bytes == 1_500_000_000


@pytest.mark.parametrize("given", ["50", "much", "-5MB", "50MB or so"])
def test_a_cap_that_is_no_size_or_too_small_is_refused(given):
    with pytest.raises(UserError, match="such as 50MB"):
        PeerSettings.gather(config=None, daily_bytes=given)


def test_a_relay_counts_both_legs_and_ends_within_one_read_of_the_cap():
    async def relayed():
        loop = asyncio.get_running_loop()
        (sender, one), (other, receiver) = socket.socketpair(), socket.socketpair()
        for end in (sender, one, other, receiver):
            end.setblocking(False)
        size = 0
        with sender, receiver, traffic.Meter(10 * CAP) as meter:
            Splice(one, other, lambda _: None, is_relayed=True)
            sending = asyncio.create_task(loop.sock_sendall(sender, bytes(20 * CAP)))
            while part := await loop.sock_recv(receiver, CAP):
                size += len(part)
            await asyncio.gather(sending, return_exceptions=True)
        return size, meter.used

    size, used = asyncio.run(relayed())
    assert 10 * CAP <= used < 10 * CAP + 1_200_000
    assert used == pytest.approx(2 * 1.072 * size, rel=0.01)
