"""own-code.md does what it says: its loop gains in a simulation and on three devices."""

import re
import runpy
import sys
from pathlib import Path

import pytest

from simulations.running.launcher import free_port
from tests.examples.running import EXAMPLES, copy_examples
from tests.support.shell import Shell

PAGE = (Path(__file__).parents[2] / "docs/guides/own-code.md").read_text(encoding="utf-8")
GAIN = "Verdict of the federation: gain"


def commands_under(heading):
    """Return the commands of a section, each on one line."""
    section = PAGE.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    return re.findall(r"^\$ (.*)", section.replace("\\\n", ""), flags=re.M)


@pytest.mark.ci("Your training loop")
@pytest.mark.parametrize("heading", ["Your training loop", "Lightning"])
def test_the_simulation_gains(heading, tmp_path, monkeypatch, capsys):
    if heading == "Lightning":
        pytest.importorskip("lightning")
    script = commands_under(heading)[-1].removeprefix("python ")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(EXAMPLES / "own_loop")
    try:
        runpy.run_path(str(EXAMPLES / "own_loop" / script), run_name="__main__")
    finally:
        sys.modules.pop("loop", None)
    assert GAIN in capsys.readouterr().out


@pytest.mark.ci
@pytest.mark.timeout(600)
def test_three_devices_gain_and_end_and_the_loaded_network_has_its_score(tmp_path):
    copy_examples(tmp_path)
    port = free_port()
    with Shell(tmp_path / "own_loop") as shell:
        for command in commands_under("On devices"):
            line = command.replace(":7700", f":{port}")
            if terminal := re.search(r"# terminal (\d)", line):
                shell.start(terminal[1], line)
                continue
            for name, process in reversed(shell.running.items()):
                assert process.wait(300) == 0, shell.log(name)
            printed = shell.run(line)
        assert len(shell.running) == 4
        assert GAIN in shell.log("1")
        reported = re.search(r"with the federation +accuracy ([\d.]+)", shell.log("2"))[1]
    assert printed == f"accuracy {reported}%"
