"""Verdicts in the report of a run, and in the last lines of `simulate run`."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.rows import read_metrics, read_topology
from peer.views.web.intervals import LISTED
from simulations.cli import runs
from simulations.cli.main import app
from simulations.reports import report
from simulations.reports.verdicts import verdict_table
from tests.support.site_runs import site_plan, site_run
from tests.support.verdict_runs import verdict_run


@pytest.fixture(autouse=True)
def _no_pictures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(report, "pictures_of_run", lambda *_: iter(()))


def test_the_table_comes_first_without_attackers_and_with_names_as_text(tmp_path: Path) -> None:
    run = verdict_run(tmp_path, site_plan(), attackers=[3])
    page = report.write_report(run)[0].read_text("utf-8")
    table = page[page.index('<section id="verdict">') : page.index("What it came to")]
    assert "Verdict: gain at 1 of 4 peers, loss at 1, no gain at 1, cannot tell at 1" in table
    assert '<tr class="loss"><th scope="row">&lt;b&gt;R&amp;D&lt;/b&gt; {a}<small>' in table
    assert "23,000" not in table


def test_a_run_without_verdicts_has_no_table(tmp_path: Path) -> None:
    page = report.write_report(site_run(tmp_path, site_plan()))[0].read_text("utf-8")
    assert 'id="verdict"' not in page


def test_of_many_peers_all_count_and_some_are_listed(tmp_path: Path) -> None:
    plan = site_plan([f"site {i}" for i in range(500)])
    run = verdict_run(tmp_path, plan)
    table = verdict_table(plan, read_metrics(run), read_topology(run))
    assert table is not None
    assert table.overall[0].startswith("Verdict: gain at 100 of 500 peers")
    lines = table.drawing.partition("<tbody>")[2].split("<tr")[1:]
    assert len(lines) == len(table.details.lines()) == LISTED
    assert "4,000 better" in lines[0]
    assert "2,000 worse" in lines[-1]


def test_simulate_run_counts_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site_plan_file = tmp_path / "plan.toml"
    site_plan_file.write_text(site_plan().to_toml(), "utf-8")
    monkeypatch.setattr(
        runs, "run_processes", lambda plan, out, **_: read_json(verdict_run(out, plan) / SUMMARY)
    )
    arguments = ["run", str(site_plan_file), "--out", str(tmp_path / "run")]
    said = CliRunner().invoke(app, arguments, catch_exceptions=False).stdout
    assert "Verdict: gain at 1 of 5 peers, loss at 1, no gain at 1, cannot tell at 2" in said
