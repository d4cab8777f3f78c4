"""The units of deploy/systemd are valid, and their commands run as the manual sets them up."""

import errno
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from peer.cli.process import LEFT_ALONE, TRY_AGAIN, USER_ERROR, run_command
from peer.errors import StateError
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
    node, peer = (unit.read_text() for unit in UNITS)
    assert f"\nRestartPreventExitStatus={USER_ERROR}\n" in node
    assert f"\nRestartPreventExitStatus={USER_ERROR} {LEFT_ALONE}\n" in peer


def variables_of(unit):
    lines = re.findall("^Environment=(.*)", unit.read_text(), re.M)
    return dict(pair.split("=") for line in lines for pair in line.split())


@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.stem)
@pytest.mark.parametrize("is_wrapped", [False, True])
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EACCES])
def test_a_unit_is_restarted_after_a_full_disk(monkeypatch, capsys, unit, is_wrapped, number):
    def write():
        if is_wrapped:
            raise StateError(f"cannot write a file: {os.strerror(number)}")
        raise OSError(number, os.strerror(number), "a file")

    for name, value in variables_of(unit).items():
        monkeypatch.setenv(name, value)
    with pytest.raises(SystemExit) as ended:
        run_command(write)
    assert ended.value.code == (USER_ERROR if number == errno.EACCES else TRY_AGAIN)
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_the_units_start_after_network_mounts():
    assert all(re.search("^After=.* remote-fs.target", unit.read_text(), re.M) for unit in UNITS)


def test_a_command_by_hand_has_the_variables_of_the_service(tmp_path):
    script = (ROOT / "deploy/systemd/as-panmesh").read_text()
    script = re.sub("/(var/lib|etc)/panmesh", str(tmp_path), script)
    script = script.replace("runuser -u panmesh -- ", "")  # there is no such user here
    (tmp_path / "proxy.env").write_text("HTTPS_PROXY='http://me:a$b c@proxy.test:3128'\n")
    shown = subprocess.check_output(["/bin/sh", "-c", script, "sh", "env"], env={}, text=True)
    wanted = variables_of(ROOT / "deploy/systemd/panmesh-peer.service")
    del wanted["PANMESH_SUPERVISED"]
    wanted["HTTPS_PROXY"] = "http://me:a$b c@proxy.test:3128"
    assert {f"{name}={value}" for name, value in wanted.items()} <= {*shown.splitlines()}


@pytest.mark.ci
def test_the_commands_of_the_units_join_by_the_settings_of_the_guide(tmp_path):
    def here(text):
        return re.sub("/(var/lib|etc|srv)/panmesh", str(tmp_path), text)

    guide = (ROOT / "docs/guides/fleet.md").read_text(encoding="utf-8")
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
