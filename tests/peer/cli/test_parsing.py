"""Groups of flags, and the flags that stand for settings."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer.testing import CliRunner

from peer.cli.parsing import Commands, FlagGroup, Flags, flag
from peer.cli.setting_options import setting_flags
from peer.settings import PeerSettings

Shared = Annotated[Flags, FlagGroup(file=flag(Path, "A file."), count=flag(int, "A count."))]


def test_a_group_of_flags_arrives_as_one_argument_with_its_paths_expanded() -> None:
    app, calls = Commands(), []

    @app.command()
    def one(*, shared: Shared, own: int = 0) -> None:
        calls.append((shared, own))

    assert CliRunner().invoke(app, ["--file", "~/a", "--own", "3"]).exit_code == 0
    assert calls == [({"file": Path.home() / "a", "count": None}, 3)]


def test_every_setting_has_a_flag_but_tickets_and_secrets() -> None:
    without = PeerSettings.model_fields.keys() - setting_flags().keys()
    assert without == {"ticket", "ticket_file", "secret", "mqtt_password"}
