"""What docker-compose.yml asks of a builder, and its health check; tests/docker runs the file."""

import os
import subprocess
import time
from pathlib import Path

import pytest
import yaml

from peer.storage.health_file import LATENESS, LONGEST_PAUSE
from peer.storage.run_directory import HEALTH

FILE = Path(__file__).parents[2] / "docker-compose.yml"
SERVICES = yaml.safe_load(FILE.read_text(encoding="utf-8"))["services"]


def test_one_service_builds_the_image_and_the_others_wait_for_it() -> None:
    assert [name for name, service in SERVICES.items() if "build" in service] == ["setup"]
    for name in ("bootstrap", "peer", "count", "page"):
        assert SERVICES[name]["image"] == SERVICES["setup"]["image"]
        assert SERVICES[name]["pull_policy"] == "never"
        assert "setup" in SERVICES[name]["depends_on"]


def test_the_build_asks_for_the_network_of_the_host_only_if_told() -> None:
    assert SERVICES["setup"]["build"]["network"] == "${BUILD_NETWORK:-default}"


@pytest.mark.parametrize(("overdue", "code"), [(-10, 0), (1, 1), (None, 1)])
def test_the_health_check_has_the_limit_of_peer_health(
    tmp_path: Path, overdue: int | None, code: int
) -> None:
    if overdue is not None:
        written = time.time() - LONGEST_PAUSE - LATENESS - overdue
        (tmp_path / HEALTH).touch()
        os.utime(tmp_path / HEALTH, (written, written))
    _, script = SERVICES["peer"]["healthcheck"]["test"]
    script = script.replace("$$", "$").replace("/state", str(tmp_path))
    assert subprocess.run(["sh", "-c", script], check=False).returncode == code
