"""The headline metric: in messages, files, terminals, trackers and charts."""

from __future__ import annotations

import math
from pathlib import Path
from unittest.mock import Mock

import msgpack
import pytest
from rich.console import Console, Group

from bootstrap.cli.view import result_lines
from bootstrap.coordinator.rows import RoundRows
from bootstrap.registry.results import RESULTS, Results
from peer.errors import ProtocolError
from peer.learning.learner import UNTESTED, Scores
from peer.metrics.headline import headline_of, mean_reported, score_fields
from peer.metrics.rows import MetricRow
from peer.network.wire.coding import decode, encode, fitting
from peer.network.wire.counters import Counters
from peer.network.wire.fields import MAX_HEADER, PeerRecord, State, Status, Update
from peer.network.wire.messages import Pong, Reached
from peer.observing.federation_log import FederationLog
from peer.rounds.assignment import ClusterAssignment
from peer.runtime.health.prometheus import _scores
from peer.runtime.health.vitals import Health
from peer.storage.recorder import Recorder
from peer.storage.runs.rows import read_metrics
from peer.views.terminal import FederationView, PeerView, round_line
from peer.views.tracking.tracker import figures_of_round
from peer.views.web import charts
from tests.peer.metrics.test_rows import precision, recall
from tests.support.site_runs import NAMES, site_plan, site_rows

PLAN = site_plan()
LAST = [row for row, _ in site_rows(PLAN) if row.t == PLAN.rounds]


@pytest.mark.parametrize(
    ("task", "value", "text", "maximise"),
    [
        ({}, 0.975, "accuracy 97.5 %", True),
        ({"metric": "auc"}, None, "AUC -", True),
        ({"kind": "regression"}, 25310.4, "RMSE 25,310", False),
        ({"kind": "regression", "metric": "mae"}, 0.00012341, "MAE 0.0001234", False),
        ({"kind": "regression", "metric": "r2"}, -1.5, "R2 -1.500", True),
        ({"kind": "regression"}, math.nan, "RMSE -", False),
        ({"kind": "custom"}, 2.0, "loss 2.000", False),
        ({"kind": "custom", "metric": "cost", "direction": "min"}, 3e12, "cost 3.000e+12", False),
    ],
)
def test_a_plan_names_its_metric(
    task: dict[str, str], value: float | None, text: str, maximise: bool
) -> None:
    headline = headline_of(site_plan(task=task))
    row = MetricRow(t=1, index=0, **headline.columns(value))
    assert (headline.text(headline.of(row)), headline.maximise) == (text, maximise)
    assert headline.of(row.impersonal()) is None


def test_a_score_is_on_the_wire_only_if_there_is_one_and_it_is_finite() -> None:
    fields = msgpack.unpackb(encode(Reached(status=Status(accuracy=0.5))))
    assert set(fields["status"]) == {"published", "finished", "done", "accuracy", "precision"}
    assert decode(encode(message := Reached(status=Status(score=-2.5)))) == message
    for bad in (math.nan, math.inf, -1e308):
        with pytest.raises(ProtocolError):
            decode(msgpack.packb(fields | {"status": {"score": bad}}))


@pytest.mark.parametrize("host", [40, 100, 253])
def test_updates_with_scores_fit_a_header(host: int) -> None:
    address, most = f"tcp://{'a' * host}:65535", 10**9
    record = PeerRecord(
        peer="a" * 32, index=99_999, control=address, data=address, incarnation=2**53 - 1,
        first_round=most, model="b" * 32, schema_digest="c" * 32,
    )  # fmt: skip
    status = Status(published=most, finished=most, accuracy=0.1, precision=0.1, score=0.1)
    updates = fitting([Update(record=record, state=State.SUSPECT, status=status)] * 500)
    keyed = f"tcp://{'0' * 64}@{'a' * 253}:65535"
    pong = Pong(updates=updates, unanswered=(keyed, keyed), sender="b" * 32, plan="c" * 32)
    assert MAX_HEADER / 2 < len(encode(pong)) <= MAX_HEADER


def test_results_keep_scores_and_the_largest_error_is_the_worst(tmp_path: Path) -> None:
    results, again = (Results(PLAN, patience=1, now=0) for _ in range(2))
    statuses = [Status(finished=4, done=True, score=score) for score in (2e4, 3e4, None)]
    for index, status in enumerate(statuses):
        results.note(index, "a" * 32, status)
    results.save(tmp_path)
    again.load(tmp_path)
    lines = [" ".join(line.split()) for line in result_lines(again)]
    assert lines[1:3] == ["peer site round RMSE", "0 Old Town 4 20,000"]
    assert lines[-2:] == ["mean 25,000", "worst 30,000"]
    assert mean_reported(PLAN, statuses) == "mean RMSE 25,000"


def test_results_of_accuracy_have_no_new_keys(tmp_path: Path) -> None:
    results = Results(site_plan(task={}), patience=1, now=0)
    results.note(0, "a" * 32, Status(finished=4, done=True, accuracy=0.5))
    results.save(tmp_path)
    assert not any(
        key in (tmp_path / RESULTS).read_text() for key in ("score", "metric", "direction")
    )


def test_a_restarted_coordinator_keeps_a_reported_score(tmp_path: Path) -> None:
    plan, assignment = site_plan(method="fedavg"), ClusterAssignment({0: 0, 1: 0})
    rows = RoundRows(tmp_path, plan)
    rows.begin(1, assignment, ())
    rows.add(1, 0, None, 7.5)
    rows.resume(1, assignment)
    rows.add(1, 0, None, None)
    rows._writer.close()
    assert [row.metrics for row in read_metrics(tmp_path)] == [{"rmse": 7.5}]


def test_the_terminal_shows_names_as_text_and_no_empty_column() -> None:
    view, console = FederationView(PLAN), Console(width=120)
    for row in LAST:
        view.update(row)
    with console.capture() as captured:
        console.print(view._render())
    text = captured.get()
    assert all(part in text for part in (*NAMES[:3], "RMSE", "26,500"))
    assert not any(part in text for part in ("\x1b[2J", "precision", "cluster", "accuracy"))
    assert view.last_line() == "5 of 5 peers finished: RMSE 26,500, 0 B sent"
    assert "peer 0 (Old Town)  round 4/4  RMSE 25,000" in round_line(PLAN, LAST[0])
    assert score_fields(PLAN, LAST[0]) == {"metric": "rmse", "score": 25_000}


def test_the_last_line_has_balanced_accuracy_beside_accuracy() -> None:
    row = MetricRow(t=4, index=0, accuracy=0.98, metrics={"balanced_accuracy": 0.51})
    assert "accuracy 98.0 %  balanced accuracy 51.0 %" in round_line(site_plan(task={}), row)


def test_trackers_and_prometheus_get_scores_by_name() -> None:
    figures = figures_of_round(LAST, headline_of(PLAN))
    assert [figures[f"rmse/{of}"] for of in ("mean", "worst", "peer-001")] == [
        26_500,
        28_000,
        26_000,
    ]
    assert "rmse/peer-004" not in figures
    samples = _scores([Health(1, [], [], Status(), LAST[1], {})]).samples
    assert {own.labels["metric"]: own.value for own in samples} == {"rmse": 26_000, "r2": 0}


def test_charts_follow_unit_and_direction_and_escape_names() -> None:
    log = FederationLog(PLAN)
    for rows in site_rows(PLAN):
        log.add(*rows)
    curves = charts.accuracy_options(log)
    assert "max" not in curves["yAxis"]
    assert curves["series"][-1]["data"][-1] == [4, 28_000]
    graph = charts.topology_options(log, log.latest_topology(), bags=True, by_found=True)
    node = graph["series"][0]["data"][1]
    assert (node["id"], node["name"]) == ("1", NAMES[1])
    assert not {"<", "{"} & set(node["tooltip"]["formatter"])


def test_nothing_is_right_or_wrong_where_no_cluster_has_two_peers() -> None:
    assert (precision([1], 0, [0, 1, 2]), recall([1], 0, [0, 1, 2])) == (None, None)
    assert precision([1], 0, [0, 1, 1]) == 0


def test_a_deviation_has_the_decimals_of_its_mean() -> None:
    assert headline_of(PLAN).spread(43.031, 0.9002) == "43.03 ± 0.90"
    assert headline_of(PLAN).spread(25_310.2, 412.3) == "25,310 ± 412"


@pytest.mark.parametrize(
    ("metric", "private", "told"),
    [("accuracy", False, (0.9, None)), ("auc", False, (0.9, 0.7)), ("auc", True, (None, None))],
)
def test_a_status_has_the_score_unless_samples_are_private(
    tmp_path: Path, metric: str, private: bool, told: tuple[float | None, ...]
) -> None:
    plan = site_plan(task={"metric": metric}, privacy={"noise": 1.0} if private else {})
    recorder = Recorder(
        plan=plan, index=0, manifest=Mock(), state=Mock(path=tmp_path), counters=Counters(),
        budget=None, on_round=None,
    )  # fmt: skip
    recorder._writer.close()
    status = recorder.status(4, Scores(0.9, 0.3, named={"auc": 0.7}))
    assert (status.accuracy, status.score) == told
    assert recorder.status(4, UNTESTED) == Status(published=4, finished=4, done=True)


def test_balanced_accuracy_is_not_cut_off_in_80_columns() -> None:
    plan, console = site_plan(task={}, partition={}), Console(width=80)
    row = MetricRow(
        t=4, index=0, cluster=0, precision=1, accuracy=0.98, metrics={"balanced_accuracy": 0.51}
    )
    table, line = FederationView(plan), PeerView()
    table.update(row)
    line.update(plan, row)
    for view in (table, line):
        with console.capture() as captured:
            console.print(Group(view._render()))
        assert "51.0" in captured.get()
        assert "…" not in captured.get()
