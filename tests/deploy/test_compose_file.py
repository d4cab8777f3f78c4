"""What docker-compose.yml asks of a builder; tests/docker runs the file."""

from pathlib import Path

import yaml

FILE = Path(__file__).parents[2] / "docker-compose.yml"
SERVICES = yaml.safe_load(FILE.read_text(encoding="utf-8"))["services"]


def test_one_service_builds_the_image_and_the_others_wait_for_it() -> None:
    assert [name for name, service in SERVICES.items() if "build" in service] == ["setup"]
    for name in ("bootstrap", "peer", "page"):
        assert SERVICES[name]["image"] == SERVICES["setup"]["image"]
        assert SERVICES[name]["pull_policy"] == "never"
        assert "setup" in SERVICES[name]["depends_on"]


def test_the_build_asks_for_the_network_of_the_host_only_if_told() -> None:
    assert SERVICES["setup"]["build"]["network"] == "${BUILD_NETWORK:-default}"
