"""A `--bootstrap` that names a file is never looked up as a host."""

import os
import socket
from pathlib import Path

import pytest
from typer.testing import CliRunner

from panmesh import PeerSettings, UserError, run
from peer.cli.main import app
from peer.network.security.ticket import Ticket
from peer.network.wire.address import HostPort
from peer.observing.members import FederationObserver

TICKET = Ticket("ab" * 16, (HostPort("127.0.0.1", 7700),), bytes(16))


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    def look_up(*_, **__):
        pytest.fail("a host was looked up")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.chdir(tmp_path)
    Path("notes.txt").write_text("ask Ann for the ticket\n")


@pytest.mark.parametrize(
    "given",
    [
        "notes.txt",
        "./notes.txt",
        " notes.txt",
        "127.0.0.1:7700,notes.txt",
        Path("notes.txt"),
        [Path("notes.txt")],
        ("127.0.0.1:7700", "notes.txt"),
    ],
    ids=repr,
)
def test_a_file_without_a_ticket_is_refused(given):
    settings = PeerSettings(bootstrap=given)
    assert "notes.txt" not in settings.bootstrap
    with pytest.raises(UserError, match=r"the file notes\.txt holds no ticket") as refusal:
        settings.check_addresses()
    assert "bootstrap invite" in refusal.value.hint


@pytest.mark.parametrize("size", [0, 4 * 10**9])
def test_an_empty_or_huge_file_is_refused(size):
    os.truncate("notes.txt", 0)
    os.truncate("notes.txt", size)
    with pytest.raises(UserError, match="holds no ticket"):
        PeerSettings(bootstrap="notes.txt").check()


def test_a_pipe_or_a_broken_link_is_no_host_but_a_folder_may_be():
    os.mkfifo("pipe")
    Path("link").symlink_to("gone")
    Path("node").mkdir()
    for name in ("pipe", "link"):
        assert PeerSettings(bootstrap=name).ticket_file == Path(name)
    assert PeerSettings(bootstrap="node").bootstrap == ["node"]
    assert PeerSettings(bootstrap="tcp://notes.txt").bootstrap == ["tcp://notes.txt"]


@pytest.mark.parametrize("name", ["north", "north, 2.txt"])
def test_a_ticket_is_read_from_a_file_of_any_name(name):
    Path(name).write_text(f"Your ticket:\n{TICKET.text()}\n", encoding="utf-16")
    assert PeerSettings(bootstrap=name).given_ticket() == TICKET


def test_a_file_is_no_other_peer_and_no_node_to_observe():
    with pytest.raises(UserError, match="is a file, not an address"):
        FederationObserver(["notes.txt"])
    with pytest.raises(UserError, match="is a file, not an address"):
        PeerSettings(peer="notes.txt").check_addresses()


@pytest.mark.ci
@pytest.mark.parametrize("command", [[], ["doctor"], ["status"], ["watch"]], ids=str)
def test_every_command_refuses_it(command):
    error = CliRunner().invoke(app, [*command, "--bootstrap", "notes.txt"]).exception
    assert isinstance(error, UserError)
    assert error.message == "the file notes.txt holds no ticket"


@pytest.mark.ci
def test_a_program_is_refused():
    with pytest.raises(UserError, match="holds no ticket"):
        run(bootstrap="notes.txt", state="state")
