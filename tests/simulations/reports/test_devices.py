"""The report of the state directories of a federation without n and without an end."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import read_metrics, read_topology
from peer.storage.runs.writer import RunWriter
from simulations.reports import report
from simulations.reports.devices import as_run
from simulations.reports.figures.single_run import accuracy_figure, cost_figure
from simulations.reports.partners import partners
from simulations.reports.verdicts import verdict_table
from tests.support.verdict_runs import rmse

NAMES = ("early", "never came", "steady", "late")
ROUNDS = {0: range(301, 326), 2: range(301, 356), 3: range(338, 356)}


@pytest.fixture(scope="module")
def merged(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("devices")
    for index, rounds in ROUNDS.items():
        known = NAMES[:3] if index == 0 else NAMES
        plan = Plan(
            method="auto", data="own", until="open", devices=known, task={"kind": "regression"}
        )
        with RunWriter(folder / "states" / str(index), plan) as writer:
            for t in rounds:
                bag = [j for j, own in ROUNDS.items() if t in own and j != index]
                verdict = None if t % 10 else rmse(25_000 - t, (-3000, -1000))
                row = MetricRow(
                    t=t, index=index, metrics={"rmse": 25_000}, time=t, verdict=verdict,
                    bag_size=len(bag), payload_received=t,
                )  # fmt: skip
                writer.append(row, TopologyRow(t=t, index=index, neighbours=bag, bag=bag))
    return report.locate([folder / "states"], folder / "run")


def test_each_device_has_its_newest_verdict_and_the_partners_of_then(merged: Path) -> None:
    rows, topology = read_metrics(merged), read_topology(merged)
    table = verdict_table(read_plan(merged), rows, topology)
    assert table is not None
    columns = (table.details.labels[heading] for heading in ("site", "round", "learned with"))
    assert [*zip(*columns, strict=True)] == [
        ("early", "320", "steady"),
        ("steady", "350", "late"),
        ("late", "350", "steady"),
    ]


def test_shares_of_partners_are_of_a_devices_own_rounds(merged: Path) -> None:
    assert partners(merged) == {0: [(2, 1.0)], 2: [(3, 18 / 28)], 3: [(2, 1.0)]}


def test_the_page_tells_the_devices_and_rounds_so_far(merged: Path, monkeypatch) -> None:
    monkeypatch.setattr(report, "pictures_of_run", lambda *_: iter(()))
    page = report.write_report(merged)[0].read_text("utf-8")
    for said in ("3 peers · 355 rounds", "round 355 is the last so far", "begin with round 301"):
        assert said in page
    assert "not finished" not in page
    assert "of 0" not in page


def test_pictures_have_names_and_follow_the_rows(merged: Path) -> None:
    rows = read_metrics(merged)
    plan = as_run(read_plan(merged), rows, read_topology(merged))
    (axes,) = accuracy_figure(plan, rows).axes
    assert axes.get_xlim() == (301, 355)
    assert {"early", "steady", "late"} < {text.get_text() for text in axes.texts}
    assert set(cost_figure(plan, rows).axes[0].lines[0].get_ydata()) == {25_000}
