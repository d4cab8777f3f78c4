"""tables.md does what it says: its commands print the lines that it shows."""

import re
import runpy
import subprocess
import sys

from tests.examples.running import EXAMPLES, ROOT
from tests.support.warm.client import words_of

PAGE = (ROOT / "docs" / "guides/tables.md").read_text(encoding="utf-8")


def test_the_commands_print_what_the_guide_shows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    script, *commands = re.findall(r"^\$ (.*)", PAGE, flags=re.M)
    runpy.run_path(str(EXAMPLES / "tables" / script.removeprefix("python ")))

    printed = []
    for command in commands:
        words = [sys.executable, "-m", *words_of(command)]
        output = subprocess.check_output(words, stderr=subprocess.STDOUT, text=True)
        printed += [line.split() for line in output.splitlines()]

    shown = "".join(re.findall(r"^```text\n(.*?)^```$", PAGE, flags=re.M | re.S)).splitlines()
    assert shown
    assert [line for line in shown if line.split() not in printed] == []
