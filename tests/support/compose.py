"""The repository's compose file, by whichever compose command this machine has."""

from __future__ import annotations

import json
import os
import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
BUILD_SECONDS = 900
RUN_SECONDS = 300


def compose_command() -> list[str]:
    """Return the compose command of this machine: $COMPOSE_CMD, version 2's, or version 1's."""
    if "COMPOSE_CMD" in os.environ:
        return os.environ["COMPOSE_CMD"].split()
    probe = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False)
    return ["docker", "compose"] if probe.returncode == 0 else ["docker-compose"]


def documented(page: str, part: str) -> str:
    """Return the one command of a page that contains `part`, for this machine's compose."""
    lines = (ROOT / page).read_text(encoding="utf-8").splitlines()
    (line,) = [line for line in lines if line.startswith("$ ") and part in line]
    return line.removeprefix("$ ").replace("docker compose", " ".join(compose_command()))


def said_by(service: str, output: str) -> list[str]:
    """Return the lines of a service in what `up` prints, without compose's colours and prefix."""
    lines = re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", output).splitlines()
    prefix = re.compile(rf"{service}[-_]\d+ +\| ?")
    return [prefix.sub("", line) for line in lines if prefix.match(line)]


def table(output: str) -> list[list[str]]:
    """Return the rows of the results that the bootstrap node has printed, headings included."""
    row = re.compile(r" *(peer  round|\d+ |mean |worst )")
    results = output.partition("Verdict of the federation")[0]  # which has tables of its own
    lines = [line for line in said_by("bootstrap", results) if row.match(line)]
    return [line.replace(" %", "").split() for line in lines]


def warnings_at_start(output):
    """Return the warnings of the containers, until the first peer has joined."""
    start = output.partition("Attaching to")[2].partition(" joined in round ")[0]
    assert start
    return [line for line in start.splitlines() if "warning" in line.lower()]


class Project:
    """One compose project under a name of its own."""

    def __init__(self, name: str) -> None:
        self.environment = {**os.environ, "COMPOSE_PROJECT_NAME": name}

    def shell(
        self, command: str, *, folder: Path = ROOT, timeout: float = 120, expected: int = 0
    ) -> str:
        """Run a command line as a person would, who sees what is printed; return that.

        Fails the test when it ends with anything but `expected`.
        """
        done = subprocess.run(
            command,
            shell=True,
            cwd=folder,
            env=self.environment | {"COMPOSE_FILE": self.file},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=timeout,
            check=False,
        )
        assert done.returncode == expected, f"{command}: {done.stdout[-5000:]}"
        return done.stdout

    @property
    def file(self) -> str:
        """What compose reads, wherever it is run."""
        return self.environment.get("COMPOSE_FILE", str(ROOT / "docker-compose.yml"))

    def run(self, *arguments: str, timeout: float = 120) -> str:
        """Run a compose command; return what it prints."""
        return self.shell(" ".join([*compose_command(), *arguments]), timeout=timeout)

    def containers(self, service: str) -> list[str]:
        """Return the ids of a service's containers, ended ones included."""
        return self.run("ps", "--all", "--quiet", service, "2>/dev/null").split()

    def states(self, service: str) -> list[dict[str, object]]:
        """Return what the engine knows of the state of a service's containers."""
        found = [inspect(container)["State"] for container in self.containers(service)]
        return [state for state in found if isinstance(state, dict)]


def inspect(container: str) -> dict[str, object]:
    """Return what the engine knows of a container."""
    report = subprocess.check_output(["docker", "inspect", container], text=True)
    found: dict[str, object] = json.loads(report)[0]
    return found
