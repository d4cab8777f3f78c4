"""What `simulate run` shows while it works, and after Ctrl-C."""

from __future__ import annotations

import io
import re
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel, field_serializer
from rich.console import Console
from typer.testing import CliRunner

from peer.base import progress
from peer.storage.runs.rows import read_metrics
from peer.storage.runs.writer import RunWriter
from simulations.cli.main import app
from simulations.running import jobs
from simulations.running.jobs import on_ctrl_c

RUN = ["run", "demo", "--peers", "2", "--rounds", "3", "--backend", "one-process", "--out"]


@pytest.fixture(autouse=True)
def without_report(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulations.cli.runs.write_report", lambda out, **_: [out])


def test_the_laboratory_shows_a_bar_on_a_terminal(tmp_path: Path) -> None:
    terminal = {"FORCE_COLOR": "1", "TERM": "xterm", "COLUMNS": "100"}
    shown = CliRunner().invoke(app, [*RUN, str(tmp_path)], env=terminal).stdout
    assert "━" in shown
    assert "3/3" in shown


def test_the_laboratory_tells_its_rounds_elsewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs, "LINE_EVERY", 0, raising=False)
    told = CliRunner().invoke(app, [*RUN, str(tmp_path)]).stderr
    first, second, third = told.splitlines()[-3:]
    assert (first, third) == ("panm-grad: 1 of 3 rounds", "panm-grad: 3 of 3 rounds")
    assert re.fullmatch(r"panm-grad: 2 of 3 rounds, 0:00:\d\d left", second)


def test_a_pass_over_data_is_drawn_with_the_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "BAR_AFTER", 0)
    screen = io.StringIO()
    with jobs.progress_bar(Console(file=screen, force_terminal=True, width=100), 3) as update:
        for _ in progress.counted(range(3), 3, "reading images"):
            update(advance=1, refresh=True)
    assert "reading images" in screen.getvalue()


@pytest.mark.parametrize(
    ("t", "kept"), [(1, "no round was finished"), (3, "the finished rounds stay")]
)
def test_the_last_line_after_ctrl_c_says_what_was_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, t: int, kept: str
) -> None:
    append = RunWriter.append

    def until_ctrl_c(writer: RunWriter, row: Any, choice: Any) -> None:
        if row.t == t:
            raise KeyboardInterrupt
        append(writer, row, choice)

    monkeypatch.setattr(RunWriter, "append", until_ctrl_c)
    done = CliRunner().invoke(app, [*RUN, str(tmp_path)])
    assert done.exit_code == 130
    assert done.stderr.splitlines()[-1].startswith(f"stopped; {kept}")
    assert t == 1 or len(read_metrics(tmp_path)) == 2 * (t - 1)


def test_ctrl_c_while_a_row_is_written_ends_as_any_other(capsys):
    class Row(BaseModel):
        t: int = 0

        @field_serializer("t")
        def interrupted(self, _):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), on_ctrl_c(lambda: "all stays"):
        Row().model_dump_json()
    assert capsys.readouterr().err == "stopped; all stays\n"
