"""The build, the variables and the health check of docker-compose.yml; tests/docker runs it."""

import os
import subprocess
import time
from itertools import product
from pathlib import Path

import pytest
import yaml

from bootstrap.containers.variables import REFUSED
from peer.base.files.environment import CACHE, DATASETS, SUPERVISED
from peer.cli.commands.checks import _health
from peer.settings.variables import settings_variables
from peer.storage.health_file import LATENESS, LONGEST_PAUSE
from peer.storage.run_directory import HEALTH, write_json

FILE = Path(__file__).parents[2] / "docker-compose.yml"
SERVICES = yaml.safe_load(FILE.read_text(encoding="utf-8"))["services"]


def test_one_service_builds_the_image_and_the_others_wait_for_it() -> None:
    assert [name for name, service in SERVICES.items() if "build" in service] == ["setup"]
    for name in ("bootstrap", "peer", "count", "page"):
        assert SERVICES[name]["image"] == SERVICES["setup"]["image"]
        assert SERVICES[name]["pull_policy"] == "never"
        assert "setup" in SERVICES[name]["depends_on"]


def test_the_build_has_the_defaults_of_the_dockerfile():
    dockerfile = FILE.with_name("Dockerfile").read_text(encoding="utf-8")
    for name, value in SERVICES["setup"]["build"]["args"].items():
        default = (value or "").partition("-")[2].removesuffix("}")
        assert f"ARG {name}={default}\n" in dockerfile


def test_the_build_asks_for_the_network_of_the_host_only_if_told() -> None:
    assert SERVICES["setup"]["build"]["network"] == "${BUILD_NETWORK:-default}"


@pytest.mark.parametrize("service", ["setup", "bootstrap", "peer", "count"])
def test_every_setting_is_passed_on(service):
    passed = {name for name in SERVICES[service]["environment"] if name.startswith("PANMESH_")}
    assert passed == {*settings_variables(), CACHE, DATASETS, SUPERVISED}
    assert REFUSED.keys() < passed


@pytest.mark.parametrize(("service", "prefix"), [("peer", ""), ("bootstrap", "BOOTSTRAP_")])
def test_a_setting_that_a_flag_overrules_is_refused(service, prefix):
    for flag in SERVICES[service]["command"]:
        name = flag.removeprefix("--").partition("=")[0].replace("-", "_").upper()
        assert f"PANMESH_{prefix}{name}" in REFUSED


def probe(state, *words):
    command = ["sh", FILE.parent / "deploy/image/probe.sh", *words]
    variables = os.environ | {"PANMESH_STATE": str(state)}
    return subprocess.run(command, env=variables, check=False).returncode == 0


@pytest.mark.parametrize("replica", [".", "replica-0"])
def test_the_probe_says_what_peer_health_does(tmp_path, replica):
    state = tmp_path / replica
    state.mkdir(exist_ok=True)
    assert not probe(tmp_path)
    for overdue, ready, done, stopped in product((-10, 1), *[(False, True)] * 3):
        written = time.time() - LONGEST_PAUSE - LATENESS - overdue
        report = {"time": written, "pause": LONGEST_PAUSE, "ready": ready, "stopped": stopped}
        report["status"] = {"finished": 1, "done": done}
        report["texts"] = {"of a user": '"done": true, "ready": true'}
        write_json(state / HEALTH, report)
        os.utime(state / HEALTH, (written, written))
        assert probe(tmp_path) == _health(state, ready=False, finished=True)[0]
        assert probe(tmp_path, "ready") == _health(state, ready=True, finished=True)[0]
