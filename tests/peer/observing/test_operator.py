"""What an operator is told of devices that come, die, finish and are revoked."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import time
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from bootstrap.cli.main import app as bootstrap_app
from bootstrap.cli.view import print_results
from bootstrap.registry.results import Results
from bootstrap.server import BootstrapNode
from bootstrap.tickets.directory import Addresses, FederationDirectory
from peer.base.files.atomic import hold_directory
from peer.cli.last_lines import Renewals
from peer.cli.observe import look_once
from peer.errors import UserError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import Verdict
from peer.network.security.identity import IdentityKey
from peer.network.security.membership_file import Credentials, found
from peer.network.wire.devices import DeviceReport
from peer.observing import federation_log, overview
from peer.observing.directories import Directories
from peer.observing.federation_log import FederationLog
from peer.observing.members import FederationObserver
from peer.observing.presence import Presence
from peer.observing.stored import log_of
from peer.plan import Plan
from peer.storage.runs.writer import RunWriter
from peer.views.status_text import print_status
from peer.views.terminal import round_line
from peer.views.web import charts
from tests.support.invited import federation

OPEN = Plan.model_validate({"data": "own", "method": "auto", "rounds": "open", "pace": "10m"})
GAIN = Verdict(rows=50, federated=0.9, alone=0.7, alone_model="trees", interval=(0.1, 0.3))
LONG = "[red]<b>a clinic with a very long name"


def report(index: int, name: str, state: str, **keys: Any) -> DeviceReport:
    return DeviceReport.model_validate({"index": index, "name": name, "state": state, **keys})


def reports() -> list[DeviceReport]:
    judged = {"verdict": GAIN, "verdict_round": 70, "score": 0.9, "path": "relayed"}
    isolated = judged | {"verdict": GAIN.model_copy(update={"isolated": True})}
    return [
        report(0, LONG, "alive", round=570, partners=(1, 2), **judged),
        report(1, "south", "alive", round=571, partners=(0, 2), **judged),
        report(2, "west", "dead", round=79, since=time.time() - 60, **isolated),
        report(3, "east", "revoked", round=12),
        report(4, "later", "invited"),
    ]


def test_a_death_comes_first_then_gain_then_partners(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    assert not print_status(log_of(OPEN, reports()), as_json=False)
    text = capsys.readouterr().out
    assert text.startswith("west: dead since ")
    order = ["last round 79", "round 570", "[red]<b>", "20.0 points", "revoked\n", "learn together"]
    places = [text.index(part) for part in order]
    assert places == sorted(places)
    assert max(map(len, text.splitlines())) <= 80


@pytest.mark.parametrize("state", ["revoked", "invited", "expired", "left"])
def test_who_is_not_expected_is_no_fault(state: str) -> None:
    learning = [report(0, "a", "alive", round=50), report(2, "c", "alive", round=50)]
    log = log_of(OPEN, [*learning, report(1, "b", state)])
    assert log.is_healthy
    assert log.summary()["peers"][1]["state"] == state


def test_raised_rounds_reopen_a_finished_federation() -> None:
    plan = Plan(data="own", method="auto", rounds=40)
    log = log_of(plan, [report(0, "a", "finished", round=40), report(1, "b", "revoked")])
    log.set_trouble("the bootstrap node is not running")
    assert log.is_healthy
    assert overview.state_line(log).startswith("finished")
    log.follow(plan.model_copy(update={"until": 80}))
    assert not log.is_over
    assert log.plan.devices == ("a", "b")


def test_endless_rounds_keep_the_newest_verdict_in_bounded_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(federation_log, "KEPT", 100)
    log = FederationLog(OPEN)
    for t in (40, *range(900, 2000)):
        for i in (0, 7):
            row = MetricRow(t=t, index=i, accuracy=0.5, verdict=GAIN if t == 40 else None)
            log.add(row, TopologyRow(t=t, index=i, bag=[7 - i]))
            log.see(i, Presence.ALIVE)
    assert len(log.rounds) <= 51
    assert [told.index for told in log.verdicts()] == log.peers == [0, 7]
    assert [event.text for event in log.events] == ["is here"] * 2
    assert charts.accuracy_options(log)["xAxis"]["max"] == 1999
    log.see(7, Presence.DEAD)
    graph = charts.topology_options(log, charts.living_topology(log), bags=True, by_found=True)
    colours = [node["itemStyle"]["color"] for node in graph["series"][0]["data"]]
    assert colours == [charts.COLOURS[0], charts.GREY]


def test_a_peer_logs_renewed_verdicts_but_not_each(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    t = 0
    renewals = Renewals("text", clock=lambda: t / 4)
    for t in range(40, 85):
        renewals.update(OPEN, MetricRow(t=t, index=0, verdict=GAIN if t in (40, 50, 60) else None))
    assert [line[:8] for line in caplog.messages] == ["round 40", "round 60"]
    assert "round 41  " in round_line(OPEN, MetricRow(t=41, index=0))


@pytest.mark.parametrize(
    ("runs", "done", "state"),
    [(True, False, "alive"), (False, False, "dead"), (False, True, "finished")],
)
def test_a_state_tells_of_its_own_device(
    tmp_path: Path, runs: bool, done: bool, state: str
) -> None:
    with RunWriter(tmp_path, Plan(n=4, rounds=8)) as writer:
        writer.append(MetricRow(t=8 if done else 3, index=2), TopologyRow(t=3, index=2))
    (tmp_path / "identity.json").write_text('{"index": 2}')
    health = {"time": time.time(), "status": {"done": done}}
    (tmp_path / "health.json").write_text(json.dumps(health))
    with hold_directory(tmp_path) as lock:
        if not runs:
            lock.close()
        observer = Directories([tmp_path])
        observer.look()
    assert [peer["state"] for peer in observer.log.summary()["peers"]] == [state]
    assert observer.log.is_healthy is (state != "dead")


def test_a_node_that_is_not_running_says_so_first(tmp_path: Path) -> None:
    made = FederationDirectory.found(tmp_path, OPEN.to_toml(), Addresses(listen="127.0.0.1:22499"))
    made.invite("north", 60)
    done = CliRunner().invoke(bootstrap_app, ["status", "--state", str(tmp_path)])
    assert done.exit_code == 1
    assert done.stdout.startswith("the bootstrap node is not running")
    assert "north" in done.stdout


def test_the_results_have_names_states_and_verdicts(capsys: pytest.CaptureFixture[str]) -> None:
    print_results(Results(OPEN, patience=1, now=0), reports())
    text = capsys.readouterr().out
    assert all(
        part in text for part in ("south", "revoked", "dead", "gain at 2 of 3", "no gain at 1")
    )


async def test_a_node_with_tickets_is_observed_by_its_key_alone(tmp_path: Path) -> None:
    async with federation(tmp_path) as made:
        made.directory.invite("north", 60)
        await made.until(made.node.reports)
        log = await look_once(FederationObserver.of_state(made.directory.path, brief=True))
        assert [(own["name"], own["state"]) for own in log.summary()["peers"]] == [
            ("north", "invited")
        ]
        assert log.is_healthy
        with pytest.raises(UserError, match="answers only invited devices"):
            await asyncio.wait_for(look_once(FederationObserver([made.node.address])), 3)


async def test_a_missing_federation_file_is_named(tmp_path: Path) -> None:
    found(tmp_path / "federation.toml", tmp_path, token=True)
    own = Credentials(IdentityKey.load(tmp_path / "bootstrap.pem"), tmp_path / "federation.toml")
    async with BootstrapNode(Plan(n=2), listen="127.0.0.1:0", credentials=own) as node:
        observer = FederationObserver([node.address.rpartition("@")[2]])
        with pytest.raises(UserError, match="the federation file is missing"):
            await asyncio.wait_for(look_once(observer), 3)


def test_who_has_left_by_its_own_wish_is_not_called_revoked(
    capsys: pytest.CaptureFixture[str],
) -> None:
    gone = report(1, "b", "revoked", round=50, has_left=True, verdict=GAIN, verdict_round=40)
    log = log_of(OPEN, [report(0, "a", "alive", round=50), gone, report(2, "c", "alive", round=50)])
    assert print_status(log, as_json=False)
    text = capsys.readouterr().out
    assert "1 left by its own wish" in text and "revoked" not in text
    assert log.summary()["peers"][1]["state"] == "withdrawn"
    assert log.members == [0, 2] and not log.verdicts()


def test_a_watched_state_starts_anew_with_a_changed_federation(tmp_path: Path) -> None:
    def write(generation: int, rows: list[MetricRow]) -> None:
        # In place, as when a file system gives a new file the inode of the removed one.
        plan = OPEN.model_copy(update={"generation": generation})
        (tmp_path / "plan.toml").write_text(plan.to_toml())
        os.utime(tmp_path / "plan.toml", (generation, generation))
        (tmp_path / "metrics.jsonl").write_text("".join(f"{r.model_dump_json()}\n" for r in rows))

    write(1, [MetricRow(t=t, index=0, verdict=GAIN) for t in (40, 50)])
    observer = Directories([tmp_path])
    observer.look()
    assert observer.log.verdicts()
    write(2, [MetricRow(t=t, index=0) for t in (1, 2, 3)])
    observer.look()
    observer.look()
    assert observer.log.rounds == [1, 2, 3]
    assert not observer.log.verdicts() and not observer.log.sighting(0).renewals
    assert "since the federation was changed" in overview.state_line(observer.log)


@pytest.mark.parametrize(("generation", "state"), [(1, Presence.DEAD), (2, Presence.UNKNOWN)])
def test_a_change_makes_no_device_dead_since_its_ticket(generation: int, state: Presence) -> None:
    plan = OPEN.model_copy(update={"generation": generation})
    log = log_of(plan, [report(0, "a", "dead", since=1.0), report(1, "b", "dead", heard=2.0)])
    assert [log.presence(index) for index in log.peers] == [state, Presence.DEAD]
