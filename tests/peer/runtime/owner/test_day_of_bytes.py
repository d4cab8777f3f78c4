"""The days of a cap on bytes, on boards whose clocks boot with a wrong time, and jump.

Two things hold. No day comes early: the days that have begun fit into the time that the device has
run, plus the time by which its clock has gone beyond all that it showed before. And no day comes
late: once the clock is set after a start, a day that began 24 hours ago is over.
"""

import random
import time
from pathlib import Path

import pytest

from peer.runtime.owner.daily_bytes import DAY, LOOK, Day

CAP = 200_000
NOW = 1.9e9
HOUR = 3600
IMAGE_BUILT = 1.8e9


class Board:
    """A device that uses its bytes at once. `days` has the true time at which each day began."""

    def __init__(self, state, patch):
        self.state = state
        self.true_time = NOW
        self.clock = NOW
        self.uptime = 0.0
        self.days = []
        patch.setattr(time, "time", lambda: self.clock)
        patch.setattr(time, "monotonic", lambda: self.uptime)
        patch.setattr("os.fsync", lambda _: None)
        self.day = Day(state, CAP)
        self.run(0)

    def run(self, seconds):
        self.true_time += seconds
        self.clock += seconds
        self.uptime += seconds
        self.day.update()
        if not self.day.meter.is_spent:
            self.days.append(self.true_time)
            self.day.meter.used = CAP
            self.day.update()

    def set_clock(self, clock):
        self.clock = clock
        self.run(1)

    def boot(self, *, off=0, clock=None, is_clean=True):
        """Start again after `off` seconds; by default, with the clock of the shutdown."""
        if is_clean:
            self.day.save()
        self.true_time += off
        self.clock = self.clock if clock is None else clock
        self.uptime = 0.0
        self.day = Day(self.state, CAP)
        self.run(0)


@pytest.fixture
def board(tmp_path, monkeypatch):
    return Board(tmp_path, monkeypatch)


@pytest.mark.parametrize("clock", [0, IMAGE_BUILT, NOW - HOUR, NOW, NOW + 600])
@pytest.mark.parametrize("restarts", [0, 2])
@pytest.mark.parametrize(("off", "days"), [(HOUR, 1), (3 * DAY, 2)])
def test_a_board_without_a_battery_gets_its_day(board, clock, restarts, off, days):
    board.boot(off=off, clock=clock)
    for _ in range(restarts):
        board.run(300)
        board.boot()
    board.run(300)
    assert len(board.days) == 1
    board.set_clock(board.true_time)
    assert len(board.days) == days


def test_only_the_first_jump_ahead_is_time_off(board):
    board.boot(off=HOUR)
    board.set_clock(board.true_time)
    board.set_clock(board.clock + 3 * DAY)
    board.boot()
    assert len(board.days) == 1


def test_time_off_before_a_day_does_not_end_it(board):
    board.boot(off=3 * DAY)
    board.run(DAY)
    board.set_clock(board.true_time)
    assert len(board.days) == 2


def test_time_off_counts_again_a_day_after_a_clock_was_years_ahead(board):
    board.set_clock(NOW + 1000 * DAY)
    board.set_clock(board.true_time)
    for _ in range(2):
        board.run(DAY / 2)
        board.boot()
    before = len(board.days)
    board.boot(off=3 * DAY)
    board.set_clock(board.true_time)
    assert len(board.days) == before + 1


@pytest.mark.parametrize("seed", range(12))
def test_days_come_neither_early_nor_late_however_a_board_boots(board, seed):
    rng = random.Random(seed)
    for _ in range(15):
        for _ in range(rng.randint(1, 3)):  # only the last of these starts gets the time
            off = rng.choice([5, 600, 7 * HOUR, 20 * HOUR, 3 * DAY])
            clocks = [0, IMAGE_BUILT, board.clock - HOUR, board.clock, board.true_time + off]
            board.boot(off=off, clock=rng.choice(clocks), is_clean=rng.random() < 0.5)
            board.run(rng.choice([5, 600]))
        board.set_clock(board.true_time)
        assert board.true_time - board.days[-1] < DAY + LOOK
        assert (len(board.days) - 1) * DAY <= board.true_time - NOW
        for _ in range(rng.randrange(4)):
            board.run(rng.uniform(0, 8 * HOUR))


@pytest.mark.parametrize("seed", range(12))
def test_jumps_back_and_forth_count_no_hour_twice(board, seed):
    rng = random.Random(seed)
    greatest_lead = 0
    for _ in range(100):
        lead = rng.choice([-NOW, -400 * DAY, -2 * DAY, 0, 13 * HOUR, 2 * DAY])
        greatest_lead = max(greatest_lead, lead)
        if rng.random() < 0.5:
            board.boot(clock=board.true_time + lead, is_clean=rng.random() < 0.5)
        else:
            board.set_clock(board.true_time + lead)
        board.run(rng.uniform(0, HOUR))
        assert (len(board.days) - 1) * DAY <= board.true_time - NOW + greatest_lead


@pytest.mark.parametrize("unit", ["panmesh-peer.service", "panmesh-bootstrap.service"])
def test_a_service_starts_after_the_clock_is_set(unit):
    lines = (Path(__file__).parents[4] / "deploy/systemd" / unit).read_text().splitlines()
    (after,) = (line for line in lines if line.startswith("After="))
    assert "time-sync.target" in after.split()
