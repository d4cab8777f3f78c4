"""What tests in containers need: an engine, and the image of this tree."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.compose import BUILD_SECONDS, Project


@pytest.fixture(scope="session")
def engine() -> None:
    """Skip where there is no Docker engine."""
    if shutil.which("docker") is None:
        pytest.skip("no docker command")
    if subprocess.run(["docker", "info"], capture_output=True, check=False).returncode:
        pytest.skip("no Docker engine answers")


@pytest.fixture(scope="session")
def image(engine: None) -> None:
    """Build the image of the tree as it is."""
    Project("panmesh-test").run("build", "setup", timeout=BUILD_SECONDS)


@pytest.fixture
def project(engine: None) -> Iterator[Project]:
    """A project of which nothing is left afterwards."""
    project = Project(f"panmesh-test-{os.getpid()}")
    try:
        yield project
    finally:
        project.run("--profile", "web", "down", "--volumes", "--timeout", "5")
