"""Settings: what counts as given, names that are near, addresses and ports, secrets and files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import typer

from bootstrap.cli.main import app
from peer.base.files.environment import BOOTSTRAP
from peer.errors import UserError
from peer.settings import PeerSettings
from peer.settings.variables import unread, without_settings


def gathered(config: Path | None = None, **flags: Any) -> PeerSettings:
    return PeerSettings.gather(config=config, **flags)


def refused(config: Path | None = None, **flags: Any) -> UserError:
    """Return what is wrong with settings that must not do."""
    with pytest.raises(UserError) as caught:
        gathered(config, **{"bootstrap": ["127.0.0.1:1"], **flags}).check()
    return caught.value


def test_what_is_set_but_empty_is_not_given(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for name in PeerSettings.model_fields:
        monkeypatch.setenv(f"PANMESH_{name.upper()}", "")
    usual = PeerSettings.model_construct().model_dump()
    assert gathered().model_dump() == usual
    file = tmp_path / "peer.toml"
    file.write_text('plan = ""\nstate = ""\nbootstrap = []\nmqtt = ""\n')
    assert gathered(file, data="", bootstrap=[]).model_dump() == usual


def test_paths_are_put_in_full_wherever_they_come_from(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    monkeypatch.setenv("PANMESH_STATE", "~/state")
    file = tmp_path / "peer.toml"
    file.write_bytes(b"\xef\xbb\xbf" + b'federation = "~/f.toml"\nmqtt_ca = "~/ca.pem"\n')
    settings = gathered(file, plan="~/plan.toml", secret_file=Path("~/secret"))
    assert settings.state == Path("/home/me/state")
    assert settings.federation == Path("/home/me/f.toml")
    assert settings.mqtt_ca == Path("/home/me/ca.pem")
    assert settings.plan == Path("/home/me/plan.toml")
    assert settings.secret_file == Path("/home/me/secret")


def test_a_configuration_in_another_encoding(tmp_path: Path) -> None:
    file = tmp_path / "peer.toml"
    file.write_text("threads = 2\n", encoding="utf-16-le")
    assert "the configuration" in refused(file).message
    assert refused(file).hint == "save it as UTF-8"


@pytest.mark.parametrize(
    ("key", "near"), [("import", "imports"), ("mqtt-password", "mqtt_password"), ("sate", "state")]
)
def test_a_wrong_key_names_the_near_one(tmp_path: Path, key: str, near: str) -> None:
    file = tmp_path / "peer.toml"
    file.write_text(f'{key} = "x"\n')
    error = refused(file)
    assert error.message == f"settings: unknown key {key}"
    assert f"is {key} meant to be {near}?" in error.hint


def test_variables_that_nobody_reads() -> None:
    environment = {"PANMESH_BOOTSTRP": "a:1", "PANMESH_DATASETS": "/d", "panmesh_state": "s"}
    environment |= dict.fromkeys(BOOTSTRAP, "x") | {"PANMESH_WHATEVER": "", "HOME": "/"}
    assert unread(environment) == [
        "nobody reads PANMESH_BOOTSTRP; is it PANMESH_BOOTSTRAP?",
        "nobody reads PANMESH_WHATEVER",
    ]
    kept = {"PANMESH_BOOTSTRP", "PANMESH_DATASETS", "PANMESH_WHATEVER", "HOME"}
    assert without_settings(environment).keys() == kept


def test_every_variable_of_the_bootstrap_node_is_listed() -> None:
    command = typer.main.get_command(app)
    read = {str(p.envvar) for p in command.params if getattr(p, "envvar", None)}
    assert read == set(BOOTSTRAP)


def test_where_data_sets_lie_is_no_specification(tmp_path: Path) -> None:
    error = refused(data=str(tmp_path))
    assert "is a folder, not a specification of data" in error.message
    assert "PANMESH_DATASETS" in error.hint


@pytest.mark.parametrize("name", ["secret", "mqtt_password"])
def test_a_secret_is_itself_or_in_a_file(tmp_path: Path, name: str) -> None:
    file = tmp_path / "secret"
    file.write_text("hunter2\n")
    file.chmod(0o600)
    broker = {"mqtt": "mqtts://me@broker"} if name == "mqtt_password" else {}
    error = refused(**broker, **{name: str(file)})
    assert f"PANMESH_{name.upper()}" in error.message
    assert f"PANMESH_{name.upper()}_FILE" in error.hint
    error = refused(**broker, **{name: "hunter2", f"{name}_file": file})
    assert error.message == f"{name} and {name}_file are both given"
    assert "hunter2" not in error.message


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"listen": "127.0.0.1:65535"}, "65536 is over 65535"),
        ({"listen": "127.0.0.1:65533", "replicas": 2}, "65536 is over 65535"),
        ({"listen": "127.0.0.1:0", "advertise": "10.0.0.1:65535"}, "--advertise 10.0.0.1:65535"),
        ({"listen": "0.0.0.0:0"}, "others need one to dial"),
        ({"listen": "0.0.0.0:7801", "advertise": "0.0.0.0"}, "0.0.0.0 is no address to dial"),
        ({"listen": "[::]:7801"}, "others need one to dial"),
        ({"peer": ["[::]:7700"]}, ":: is no address to dial"),
    ],
)
def test_addresses_are_checked_at_the_start(flags: dict[str, Any], message: str) -> None:
    assert message in refused(**flags).message


def test_the_way_out_of_listening_everywhere_is_named() -> None:
    assert "--advertise auto" in refused(listen="0.0.0.0:0").hint
    gathered(bootstrap=["127.0.0.1:1"], listen="0.0.0.0:0", advertise="auto").check()
    gathered(bootstrap=["127.0.0.1:1"], listen="127.0.0.1:65532", replicas=2).check()


def test_replicas_shift_what_others_dial() -> None:
    settings = gathered(listen="0.0.0.0:7801", advertise="example.org:9001", replicas=3)
    last = settings.replica(2)
    assert (last.listen, last.advertise) == ("0.0.0.0:7805", "example.org:9005")
    for advertise in ("auto", "example.org", None):
        kept = gathered(listen="0.0.0.0:0", advertise=advertise, replicas=3).replica(2)
        assert (kept.listen, kept.advertise) == ("0.0.0.0:0", advertise)
