"""What observers make of rows and answers that nobody honest gives."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from peer.errors import UserError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.network.transport.transport import Transport
from peer.network.wire.fields import Buffer, PeerRecord, State, Status, Update
from peer.network.wire.messages import (
    Known,
    Members,
    Observe,
    Observed,
    Reply,
    Request,
    ShownPlan,
    ShowPlan,
)
from peer.observing import federation_log
from peer.observing.directories import Directories
from peer.observing.federation_log import FederationLog
from peer.observing.members import FederationObserver
from peer.observing.presence import Presence
from peer.storage.journal import LONGEST, PART, Journal, read_lines
from peer.storage.runs.writer import RunWriter
from peer.views.web import charts
from tests.support.live_federation import small

PLAN = small(n=4, rounds=8)

NOTES: list[dict[str, Any]] = [
    {"refused": 3},
    {"refused": {"a": []}},
    {"naem": "updated", "similarities": {"x": "y"}, "gaussians": [[0, 0, 0], [1, 2]]},
    {"similarities": {"1": 1e308, "2": None, "3": [1]}, "gaussians": 5},
    {"similarities": {"1": 0.5, "2": 0.5}, "gaussians": [[0.5, 0.0, 1.0], [0.1, -1.0, 2.0]]},
    {"similarities": [1, 2], "<script>": "<script>alert(1)</script>"},
]


def draw_all(log: FederationLog) -> None:
    """Compute all that the page shows; it must be JSON."""
    for bags in (True, False):
        json.dumps(charts.topology_options(log, log.latest_topology(), bags=bags, by_found=bags))
    json.dumps(
        [charts.accuracy_options(log), charts.bags_options(log), charts.traffic_options(log)]
    )
    for index in log.peers:
        json.dumps([charts.peer_options(log, index), charts.similarity_options(log, index)])
    json.dumps(log.summary())


@pytest.mark.parametrize("notes", NOTES)
def test_odd_notes_hurt_nobody(notes: dict[str, Any]) -> None:
    log = FederationLog(PLAN)
    for t in (1, 2):
        log.add(
            MetricRow(t=t, index=1, time=-1e300 * t, notes=notes, cluster=10**18),
            TopologyRow(t=t, index=1, bag=[0, t]),
        )
    draw_all(log)
    assert all(0 < event.time < 1e11 for event in log.events)


def test_what_is_not_of_the_plan_is_left_out() -> None:
    log = FederationLog(PLAN)
    log.add(MetricRow(t=9, index=1))
    log.add(MetricRow(t=1, index=4))
    assert log.rounds == []
    log.add(MetricRow(t=1, index=1), TopologyRow(t=1, index=1, bag=[7], neighbours=[-1]))
    assert log.topology(1) == {}
    draw_all(log)


def test_long_runs_become_sparser_and_memory_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(federation_log, "KEPT", 100)
    plan = small(n=4, rounds=1000)
    log = FederationLog(plan)
    for t in range(1, 1001):
        for i in range(4):
            log.add(MetricRow(t=t, index=i, accuracy=t / 1000), TopologyRow(t=t, index=i))
        assert sum(len(log.values(own, "accuracy")) for own in log.rounds) <= 104
    assert log.rounds[0] == 1
    assert log.rounds[-6:] == [*range(995, 1001)]
    assert log.curve("accuracy")[1000] == (1.0, 1.0)
    draw_all(log)


def test_a_journal_is_read_in_parts_and_bounded() -> None:
    journal = Journal()
    for t in range(1, 2001):
        row = MetricRow(t=t, index=1, accuracy=0.5, notes={"x": "y" * 200})
        journal.add(row, TopologyRow(t=t, index=1))
    heard: list[int] = []
    while lines := journal.after(heard[-1] if heard else 0):
        assert len(lines) <= PART
        heard += [metric.t for metric, _ in read_lines(lines)]
    assert heard == [*range(1, 2001)]
    with pytest.raises(ValueError, match="bytes"):
        read_lines(b"x" * (LONGEST + 1))


def test_damaged_lines_are_left_out_and_told_of_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with RunWriter(tmp_path, PLAN) as writer:
        for t in range(1, 4):
            writer.append(MetricRow(t=t, index=0), TopologyRow(t=t, index=0))
    for name in ("metrics.jsonl", "topology.jsonl"):
        with (tmp_path / name).open("a") as file:
            file.write('{"t": "x"}\nnonsense\n\xff\n{"t": 5, "index": 0, "neighbours": "no')
    observer = Directories([tmp_path])
    observer.look()
    observer.look()
    assert observer.log.rounds == [1, 2, 3]
    assert len([r for r in caplog.records if "damaged lines" in r.message]) == 1


def record(index: int, address: str) -> PeerRecord:
    return PeerRecord(
        peer=f"{index:032x}", index=index, control=address, data=address, incarnation=1,
        first_round=1, model="0" * 32,
    )  # fmt: skip


def answers(lines: bytes, index: int = 0) -> Callable[[], tuple[Reply, Sequence[Buffer]]]:
    return lambda: (Observed(index=index, size=len(lines)), [lines] if lines else [])


def row_of(index: int) -> bytes:
    journal = Journal()
    journal.add(MetricRow(t=1, index=index, accuracy=0.9), TopologyRow(t=1, index=index))
    return journal.after(0)


@pytest.mark.parametrize(
    ("told", "rounds"),
    [
        (row_of(0), [1]),
        (row_of(3), []),
        (b"\x00" * 1000, []),
        (b"{}\t{}\n" * 1000, []),
        (b"x" * PART, []),
        (b"", []),
    ],
    ids=["honest", "of another", "zeros", "empty rows", "too long", "nothing"],
)
async def test_a_lying_peer_is_seen_and_not_believed(told: bytes, rounds: list[int]) -> None:
    """One node is bootstrap node and peer 0 at once; what it says as a peer is a lie."""

    async def handle(request: Request) -> tuple[Reply, Sequence[Buffer]]:
        match request:
            case ShowPlan():
                return ShownPlan(toml=PLAN.to_toml()), ()
            case Members():
                own = Update(
                    record=record(0, node.control), state=State.ALIVE, status=Status(finished=1)
                )
                return Known(updates=(own,)), ()
            case Observe():
                return answers(told)()
        raise AssertionError(request)

    node = Transport(listen="127.0.0.1:0", handler=handle, data=False)
    node.router.add(ShowPlan, handle, any_plan=True)
    async with node:
        node.introduce(sender=f"{0:032x}", plan=PLAN.digest)
        async with FederationObserver([node.control.removeprefix("tcp://")]) as observer:
            for _ in range(2):
                await asyncio.wait_for(observer.look(), 20)
            assert observer.log.rounds == rounds
            assert observer.log.presence(0) in (Presence.ALIVE, Presence.WAITED)
            draw_all(observer.log)


async def test_without_a_bootstrap_node_a_person_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.observing.members.PATIENCE", 1.0)
    with pytest.raises(UserError, match="no bootstrap node tells its plan"):
        async with FederationObserver(["127.0.0.1:1"]):
            pass


def test_plans_with_privacy_tell_no_accuracy() -> None:
    journal = Journal(impersonal=True)
    journal.add(MetricRow(t=1, index=0, accuracy=0.5, loss=1.0), TopologyRow(t=1, index=0))
    ((metric, _),) = read_lines(journal.after(0))
    assert metric.accuracy is metric.loss is None


def test_a_directory_without_a_run_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="holds no run"):
        Directories([tmp_path])
