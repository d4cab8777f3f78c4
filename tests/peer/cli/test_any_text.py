"""Users' text passes under any locale, and reaches files as visible text."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from peer.base.files.spreadsheet import csv_text

ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


@pytest.mark.parametrize("output", ["", "ascii"])
def test_accents_pass_under_an_ascii_locale(output: str, tmp_path: Path) -> None:
    file = tmp_path / "Süd.csv"
    file.write_text("sexe,état\n" + "féminin,a\nmâle,b\n" * 20, "utf-8")
    done = subprocess.run(
        [sys.executable, "-m", "peer", "inspect", file, "--label", "état", "--json"],
        env=os.environ | ASCII | {"PYTHONIOENCODING": output}, capture_output=True, check=True,
    )  # fmt: skip
    assert sorted(json.loads(done.stdout)["columns"][0][-1]) == ["féminin", "mâle"]


def test_control_characters_are_written_out() -> None:
    row = ["a\x1b[2J", "\x9b0m\0", "b\u202ec", "é\tz", 1.5]
    assert csv_text([row]) == "a\\x1b[2J,\\x9b0m\\x00,b\\u202ec,é\tz,1.5\n"
