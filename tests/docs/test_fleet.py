"""fleet.md does what it says: its commands are run in order, on loopback."""

import json
import re
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from peer.storage.checkpoint import usable_checkpoint
from peer.storage.generations import directory_in_use
from peer.storage.kept_models import kept_models
from simulations.running.launcher import free_port
from tests.examples.running import copy_examples
from tests.support.shell import Shell

GUIDES = Path(__file__).parents[2] / "docs/guides"
PAGE = (GUIDES / "fleet.md").read_text(encoding="utf-8").partition("\n## systemd\n")[0]
"""The later sections need root, or a proxy."""


def commands_to_ask(state):
    """Return the commands with which troubleshooting.md begins, for a device's state."""
    page = (GUIDES / "troubleshooting.md").read_text(encoding="utf-8")
    beginning = page.partition("\n## ")[0].replace("DIR", state)
    return re.findall(r"^\$ (.*)", beginning, flags=re.M)


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_the_guide_takes_a_fleet_from_its_first_device_to_a_rollback(tmp_path):
    copy_examples(tmp_path)
    port = free_port()
    page = PAGE.replace(":7700", f":{free_port()}").replace(":7701", f":{port}")
    lines = re.findall(r"^\$ (.*)", page, flags=re.M)
    north = tmp_path / "north"

    def go_on_to(words, number=""):
        """Run the next commands, up to one with these words, and return what that prints."""
        line = said = ""
        while words not in line:
            line = lines.pop(0).replace("NUMBER", number)
            if line.endswith("# keeps running"):
                name = "serve" if "serve" in line else re.findall(r"--state (\w+)", line)[0]
                shell.start(name, line)
            else:
                said = shell.run(line)
        return said

    def served_classes():
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/")
            return len(json.load(connection.getresponse())["classes"])

    with Shell(tmp_path) as shell:
        go_on_to("--name south")
        shell.wait_for("north", "verdict of north")
        assert "48" in go_on_to("bootstrap status")
        for command in commands_to_ask("north"):
            assert "north" in shell.run(command)
        go_on_to("peer serve")
        shell.wait_for("serve", str(port))
        assert served_classes() == 9

        go_on_to("--classes 10")
        shell.until(lambda: "would bring it in" in shell.run("bootstrap status"))
        go_on_to("bootstrap change")
        shell.wait_for("north", "keeping 2 of 4 tensors.*verdict of north")
        assert served_classes() == 10

        go_on_to("plan.toml")
        shell.wait_for("north", "weight_decay.*resuming after round")

        go_on_to("peer --state north")
        shell.wait_for("north", "waits for the same module")
        shell.until(lambda: "--module-of" in shell.run("bootstrap status", codes=(0, 1)))
        assert "south" in go_on_to("--module-of")
        shell.wait_for("south", "waits for the same module")
        go_on_to("peer --state south")
        shell.wait_for("north", "keeping 1 of 4 tensors.*verdict of north")

        go_on_to("peer rollback")
        of_old_code = kept_models(north)[0].name
        assert "cannot be loaded" in shell.run(f"peer rollback {of_old_code} --state north")
        pinned = kept_models(north)[-1]
        go_on_to("peer rollback", pinned.name)
        shell.until(lambda: usable_checkpoint(north).t > usable_checkpoint(pinned).t)
        assert "pinned" in go_on_to("peer predict")
        assert directory_in_use(north) == pinned
        go_on_to("--lift")
        assert directory_in_use(north) == north
    assert not lines
    assert len((tmp_path / "predictions.csv").read_text().splitlines()) == 225
