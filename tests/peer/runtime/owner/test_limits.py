"""A restart forgets no limit, at a device or at a bootstrap node."""

import logging
from enum import Enum, auto
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from bootstrap.cli import limits as of_node
from bootstrap.cli import main as node_command
from bootstrap.registry.last_start import LastStart
from panmesh import PeerSettings
from peer.errors import StateError
from peer.joining.by_ticket import listen_address
from peer.network.wire.address import HostPort
from peer.runtime.owner.daily_bytes import Day
from peer.runtime.owner.limits import DeviceLimits, keep_limits, with_kept_limits
from peer.storage.limits import LIMITS

BROKER = "mqtts://127.0.0.1"
CASES = [
    # the setting, what it needs, a value, its kept form, and what lifts it
    ("daily_bytes", {}, "50MB", 50_000_000, "none"),
    ("relay_limit", {"relay": True, "ticket": "t"}, "0.5", 0.5, None),
    ("listen", {"ticket": "t"}, "127.0.0.2:7701", "127.0.0.2:0", "[::]:0"),
    ("federation", {}, "/etc/federation.toml", Path("/etc/federation.toml"), "none"),
    ("mqtt_ca", {"mqtt": BROKER}, "/etc/ca.pem", Path("/etc/ca.pem"), "none"),
]


class AtRestart(Enum):
    """Why a start that leaves an option out is no less safe than the start before it."""

    KEPT = auto()
    """`Limits` keep it."""
    KEPT_ELSEWHERE = auto()
    """Another file of the state keeps it."""
    STRICT_DEFAULT = auto()
    """It allows something, and its default allows the least."""
    DEMANDED = auto()
    """Where it protects something, nothing runs without it."""
    NO_LIMIT = auto()
    """It neither protects nor limits."""


OF_PEER = {
    AtRestart.KEPT: "daily_bytes relay_limit listen federation mqtt_ca",
    # The floors are in floors.json, and the data with their omitted columns in data.json.
    AtRestart.KEPT_ELSEWHERE: "share epsilon members data dealt model task train evaluate "
    "flower run_config node_config",
    AtRestart.STRICT_DEFAULT: "relay insecure observable metrics track imports "
    "threads device replicas",
    AtRestart.DEMANDED: "secret secret_file mqtt_password mqtt_password_file",
    AtRestart.NO_LIMIT: "bootstrap ticket ticket_file name plan index peer mqtt state advertise "
    "log quiet stay",
}
"""The names of all fields of `PeerSettings`. A new setting must be entered here."""
OF_NODE = {
    AtRestart.KEPT: "relay_limit reclaim_after federation key web_token_file",
    # These are in node.toml. A node without tickets listens on loopback by default.
    AtRestart.KEPT_ELSEWHERE: "listen advertise",
    AtRestart.STRICT_DEFAULT: "insecure observable web imports",
    AtRestart.NO_LIMIT: "plan state exit_when_done log",
}
"""The names of all options of `bootstrap`. A new option must be entered here."""


def classified(table):
    return sorted(name for names in table.values() for name in names.split())


def start(state, **given):
    return keep_limits(PeerSettings.gather(config=None, state=state, **given))


def test_every_setting_of_a_peer_is_classified_once():
    assert classified(OF_PEER) == sorted(PeerSettings.model_fields)
    kept = OF_PEER[AtRestart.KEPT].split()
    assert kept == list(DeviceLimits.model_fields) == [case[0] for case in CASES]


def test_every_option_of_a_node_is_classified_once():
    options = {option.name for option in typer.main.get_command(node_command.app).params}
    options = {name.replace("web_token", "web_token_file") for name in options}
    of_no_run = {"help", "help_all", "version", "install_completion", "show_completion"}
    assert classified(OF_NODE) == sorted(options - of_no_run)
    assert OF_NODE[AtRestart.KEPT].split() == list(of_node.NodeLimits.model_fields)


@pytest.mark.parametrize(
    "source", ["flag", "variable", pytest.param("file", marks=pytest.mark.ci), "python"]
)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case[0])
def test_a_limit_is_kept_until_it_is_lifted(tmp_path, monkeypatch, caplog, source, case):
    name, needs, value, kept, lift = case

    def give(text):
        if source == "python":
            return keep_limits(PeerSettings(state=tmp_path, **needs, **{name: text}))
        if source == "file":
            (config := tmp_path / "peer.toml").write_text(f'{name} = "{text}"')
            return keep_limits(PeerSettings.gather(config=config, state=tmp_path, **needs))
        if source == "flag":
            return start(tmp_path, **needs, **{name: text})
        with monkeypatch.context() as patch:
            patch.setenv(f"PANMESH_{name.upper()}", text)
            return start(tmp_path, **needs)

    caplog.set_level(logging.INFO)
    give(value)
    assert "keeps these limits" not in caplog.text
    for _ in range(2):
        assert getattr(start(tmp_path, **needs), name) == kept
    said = f"--{name.replace('_', '-')} {kept}"
    if name == "listen":  # its port is kept with the admission
        said = f"the host of {said.removesuffix(':0')}\n"
    assert f"of an earlier start: {said}" in caplog.text
    if lift is not None:
        assert getattr(give(lift), name) in (None, lift)
        assert "is lifted" in caplog.text
        assert name not in start(tmp_path, **needs).model_fields_set


def test_a_value_replaces_the_kept_one_and_leaves_the_others(tmp_path):
    start(tmp_path, daily_bytes="1MB", relay_limit=2)
    assert start(tmp_path, daily_bytes="5MB").daily_bytes == 5_000_000
    again = keep_limits(PeerSettings(state=tmp_path, relay=True, daily_bytes=None))
    assert (again.daily_bytes, again.relay_limit) == (5_000_000, 2)


def test_a_device_that_listened_on_one_address_does_not_open_all(tmp_path):
    start(tmp_path, ticket="t", listen="127.0.0.2:7701")
    node = [HostPort("node.example", 7700)]
    assert listen_address(start(tmp_path, ticket="t"), node).host == "127.0.0.2"


def test_no_permission_is_kept(tmp_path):
    start(tmp_path, listen="0.0.0.0:7701", insecure=True, observable=True, threads=8)
    assert start(tmp_path) == PeerSettings(state=tmp_path)
    assert not (tmp_path / LIMITS).exists()


def test_a_kept_file_is_found_from_another_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    start(tmp_path, federation="keys.toml")
    monkeypatch.chdir("/")
    assert with_kept_limits(PeerSettings(state=tmp_path)).federation == tmp_path / "keys.toml"


def test_a_state_that_counted_bytes_without_keeping_its_cap_says_so(tmp_path, caplog):
    Day(tmp_path, 200_000).save()
    assert start(tmp_path).daily_bytes is None
    assert "give --daily-bytes SIZE once, or --daily-bytes none" in caplog.text
    start(tmp_path, daily_bytes="none")
    assert list(tmp_path.iterdir()) == []


def test_damaged_limits_are_not_taken_for_none(tmp_path):
    start(tmp_path, daily_bytes="1MB")
    file = tmp_path / LIMITS
    file.write_text(file.read_text().replace("1000000", "9000000"))
    with pytest.raises(StateError, match="is damaged"):
        start(tmp_path)


def test_a_node_that_has_lost_its_keys_says_so(tmp_path, caplog):
    for has_keys in (True, False):
        assert "without keys" not in caplog.text
        LastStart(toml="n = 2", address="127.0.0.1:7700", has_keys=has_keys).keep(tmp_path)
    assert "without keys" in caplog.text


@pytest.fixture
def start_node(tmp_path, monkeypatch):
    """Runs the command up to where its node would serve, and returns that node's options."""
    made = {}

    class Node:
        def __init__(self, plan, **options):
            made.update(options)

    def serve(node, page, on_start):
        made["page"] = page
        on_start()

    def serve_directory(directory, file, make, page):
        made["page"] = page
        make(directory.plan())

    def admissions(directory, addresses, limits, file):
        made["rate"] = limits.rate

    monkeypatch.setattr(node_command, "BootstrapNode", Node)
    monkeypatch.setattr(node_command, "serve", serve)
    monkeypatch.setattr(node_command, "serve_directory", serve_directory)
    monkeypatch.setattr(node_command, "end_on_signal", lambda *_, **__: None)
    monkeypatch.setattr(node_command, "configure_logging", lambda _: None)
    monkeypatch.setattr(node_command, "_credentials", lambda *files: files)
    monkeypatch.setattr("bootstrap.tickets.admissions.Admissions", admissions)

    def run(*flags):
        made.clear()
        arguments = ["--state", str(tmp_path / "node"), *map(str, flags)]
        done = CliRunner().invoke(node_command.app, arguments, catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return made

    return run


@pytest.mark.ci
def test_a_node_with_tickets_keeps_its_relay_limit_and_its_token(start_node, tmp_path):
    page = ["--web", "127.0.0.1:0"]
    token = tmp_path / "token"
    start_node("--listen", "127.0.0.1:7700", "--relay-limit", 2, *page, "--web-token-file", token)
    again = start_node(*page)
    assert (again["rate"], again["page"].token_file) == (2e6, token)
    start_node("--relay-limit", 100, "--web-token-file", "none")
    again = start_node(*page)
    assert (again["rate"], again["page"].token_file) == (1e8, None)


@pytest.mark.ci
def test_a_node_without_tickets_keeps_its_keys_and_its_patience(start_node, tmp_path):
    (tmp_path / "node").mkdir()
    (plan := tmp_path / "plan.toml").write_text("n = 2")
    files = (tmp_path / "federation.toml", tmp_path / "key.pem")
    start_node("--plan", plan, "--federation", files[0], "--key", files[1], "--reclaim-after", 900)
    again = start_node("--plan", plan)
    assert (again["credentials"], again["reclaim_after"]) == (files, 900)
    start_node("--plan", plan, "--federation", "none", "--reclaim-after", 0)
    again = start_node("--plan", plan)
    assert (again["credentials"], again["reclaim_after"]) == ((None, None), 0)
