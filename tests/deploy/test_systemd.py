"""The units of deploy/systemd are valid, and their commands run as the guide sets them up."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from peer.cli.process import USER_ERROR
from simulations.running.launcher import free_port
from tests.support.invited import Terminal, table_plan, write_site

ROOT = Path(__file__).parents[2]
UNITS = sorted((ROOT / "deploy" / "systemd").glob("*.service"))


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="there is no systemd-analyze")
def test_systemd_finds_no_fault_in_the_units():
    done = subprocess.run(
        ["systemd-analyze", "verify", *UNITS], capture_output=True, text=True, check=False
    )
    assert (len(UNITS), done.returncode) == (2, 0)
    assert "panmesh" not in done.stdout + done.stderr  # it only warns of an unknown key
    for unit in UNITS:
        assert f"\nRestartPreventExitStatus={USER_ERROR}\n" in unit.read_text()


@pytest.mark.system
def test_the_commands_of_the_units_join_by_the_settings_of_the_guide(tmp_path):
    def here(text):
        return re.sub("/(var/lib|etc|srv)/panmesh", str(tmp_path), text)

    guide = (ROOT / "docs/guides/service.md").read_text()
    (tmp_path / "peer.toml").write_text(here(re.search(r"```toml\n(.*?)```", guide, re.S)[1]))
    (tmp_path / "plan.toml").write_text(table_plan().to_toml())
    write_site(tmp_path / "mine.csv", 0)
    with Terminal(tmp_path) as terminal:
        listen = f"127.0.0.1:{free_port()}"
        terminal.run("bootstrap", "init", "federation", "--plan", "plan.toml", "--listen", listen)
        terminal.run("bootstrap", "invite", "north", "--out", "north.ticket")
        for unit in UNITS:
            command = re.search("^ExecStart=/usr/bin/env (.*)", unit.read_text(), re.M)[1]
            terminal.start(unit.stem, *shlex.split(here(command)))
        terminal.wait(lambda: "waiting for the start" in terminal.log("panmesh-peer"))
        assert [terminal.stop(unit.stem) for unit in UNITS] == [0, 0]
