"""How commands end: outputs that are full or closed, limits of open files, paths with ~."""

from __future__ import annotations

import errno
import io
import logging
import os
import resource
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, TextIO

import pytest
import typer
from typer.testing import CliRunner

from peer.cli.main import app
from peer.cli.parsing import Commands
from peer.cli.process import READER_GONE, USER_ERROR, run_command
from peer.errors import UserError
from peer.runtime.health.file_limit import allow_open_files, warn_of_few_files


def ended(command: Callable[[], Any]) -> int:
    with pytest.raises(SystemExit) as caught:
        run_command(command)
    assert isinstance(caught.value.code, int)
    return caught.value.code


def to(monkeypatch: pytest.MonkeyPatch, file: TextIO) -> Callable[[], None]:
    """Return a command whose output goes to a file, and is written when it ends."""
    monkeypatch.setattr(sys, "stdout", file)
    return lambda: print("a line", file=file)


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="macOS has no /dev/full")
def test_a_full_output_is_one_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with Path("/dev/full").open("w") as full:
        assert ended(to(monkeypatch, full)) == USER_ERROR
    assert capsys.readouterr().err == "error: cannot write: No space left on device\n"


def test_names_in_errors_do_not_command_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    def fail() -> None:
        raise UserError("no column 'a\x1b[31m\x07\x9b0m é'", "there are b\x1b]0;title\x07, c")

    assert ended(fail) == USER_ERROR
    expected = "error: no column 'a?[31m??0m é'\nhint: there are b?]0;title?, c\n"
    assert capsys.readouterr().err == expected


@pytest.mark.parametrize("terminal", [True, False])
def test_predicted_names_do_not_command_the_terminal(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, terminal: bool
) -> None:
    output = io.StringIO()
    monkeypatch.setattr(output, "isatty", lambda: terminal)
    monkeypatch.setattr(sys, "stdout", output)
    monkeypatch.setattr("peer.export.model.read_model", lambda *_, **__: None)
    monkeypatch.setattr("peer.cli.predictions.predictions", lambda *_, **__: ("a\x1b[31m\n", 1))
    monkeypatch.setattr(sys, "argv", ["peer", "predict", "--state", str(tmp_path), "new.csv"])
    assert ended(lambda: app(standalone_mode=False)) == 0
    assert output.getvalue() == ("a?[31m\n" if terminal else "a\x1b[31m\n")


def test_a_closed_output_ends_quietly(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as closed:
        assert ended(to(monkeypatch, closed)) == READER_GONE
    assert capsys.readouterr().err == ""


def test_what_is_no_ones_mistake_is_not_hidden(capsys: pytest.CaptureFixture[str]) -> None:
    def fail(number: int, file: str | None = None) -> Callable[[], None]:
        def command() -> None:
            raise OSError(number, os.strerror(number), file)

        return command

    assert ended(fail(errno.EMFILE)) == USER_ERROR
    assert "ulimit -n" in capsys.readouterr().err
    assert ended(fail(errno.EACCES, "a/b")) == USER_ERROR
    assert "cannot use a/b: Permission denied" in capsys.readouterr().err
    with pytest.raises(OSError, match="Connection reset"):
        run_command(fail(errno.ECONNRESET))


def test_a_variable_that_nobody_reads_is_told(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PANMESH_STAET", "x")
    assert ended(lambda: None) == 0
    assert capsys.readouterr().err == "warning: nobody reads PANMESH_STAET; is it PANMESH_STATE?\n"


def test_every_path_of_a_command_is_put_in_full(monkeypatch: pytest.MonkeyPatch) -> None:
    app, seen = Commands(), {}

    @app.callback(invoke_without_command=True)
    def general(state: Path | None = None) -> None:
        seen["state"] = state

    @app.command()
    def one(
        file: Annotated[Path, typer.Argument()],
        out: Annotated[Path, typer.Option(envvar="SOME_OUT")] = Path("x"),
        name: str = "~",
    ) -> None:
        seen.update(file=file, out=out, name=name)

    monkeypatch.setenv("HOME", "/home/me")
    monkeypatch.setenv("SOME_OUT", "~/out")
    assert CliRunner().invoke(app, ["--state=~/s", "one", "~/f"]).exit_code == 0
    assert seen == {
        "state": Path("/home/me/s"),
        "file": Path("/home/me/f"),
        "out": Path("/home/me/out"),
        "name": "~",
    }


def test_too_few_files_are_told_at_the_start(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    limits = [40, 40]
    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    with pytest.raises(UserError, match="may open 40 files, and needs 64") as refused:
        allow_open_files()
    assert "ulimit -n" in refused.value.hint
    limits[:] = [100, 100]
    allow_open_files()
    with pytest.raises(UserError, match="needs 208"):
        allow_open_files(10)
    with caplog.at_level(logging.WARNING):
        warn_of_few_files(6)
        assert caplog.messages == []
        warn_of_few_files(20)
    assert "may open 100 files, and a peer among 20 can need 178" in caplog.messages[0]
