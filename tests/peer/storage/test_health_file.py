"""A health file is rare at rest, and still tells a living process from a stuck or ended one."""

import json
import time

import pytest

from peer.base.files.atomic import hold_directory
from peer.cli.commands.checks import _health
from peer.storage.health_file import HealthSchedule, is_overdue


def test_an_hour_of_rest_takes_sixty_files_and_none_is_overdue():
    schedule = HealthSchedule()
    reports = []
    for now in range(0, 7200, 2):
        if schedule.take_turn("the same", now):
            reports.append({"time": now, "pause": schedule.pause})
        assert not is_overdue(reports[-1], now + 2)
    assert sum(report["time"] >= 3600 for report in reports) == 60
    assert schedule.take_turn("news", 7199)


@pytest.mark.parametrize(
    ("age", "runs", "is_alive"), [(40, True, True), (40, False, False), (76, True, False)]
)
def test_a_probe_knows_rest_from_death(tmp_path, age, runs, is_alive):
    report = {"time": time.time() - age, "pause": 60, "ready": True, "status": {"finished": 7}}
    (tmp_path / "health.json").write_text(json.dumps(report))
    with hold_directory(tmp_path) as lock:
        if not runs:
            lock.close()
        assert _health(tmp_path, ready=False, finished=False)[0] is is_alive
