"""Verdicts in a terminal: a peer's last lines, `peer status`, and a bootstrap node's results."""

from __future__ import annotations

import json
import logging
import sys
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from bootstrap.cli.view import result_lines
from bootstrap.registry.results import Results
from peer.cli import observe
from peer.cli.last_lines import tell_verdicts
from peer.cli.main import app
from peer.learning.learner import Scores
from peer.observing.federation_log import FederationLog
from peer.rounds.result import Result
from peer.storage.journal import Journal, read_lines
from peer.storage.runs.rows import read_metrics, read_topology
from tests.support.site_runs import site_plan, site_run
from tests.support.verdict_runs import VERDICTS, verdict_run


def result(folder: Path, index: int) -> Result:
    """Return the result of a peer whose state is below `folder`."""
    state = verdict_run(folder / str(index), site_plan(), only=index)
    scores = Scores(None, 1.0, verdict=VERDICTS[index])
    return Result(index, 4, np.zeros(1, np.float32), scores, frozenset(), state)


def status(*arguments: object) -> str:
    """Return what `peer status` prints."""
    return CliRunner().invoke(app, ["status", *map(str, arguments)], catch_exceptions=False).stdout


def test_a_peer_ends_with_its_verdict_on_a_terminal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    tell_verdicts([result(tmp_path, 1)], "text")
    said = capsys.readouterr().out
    assert said.startswith("Verdict of peer 1 (<b>R&D</b> {a}): loss\n")
    *_, partners, remedy = said.splitlines()
    assert partners == "  learned with         北京 [2J"
    assert "final.blend = true" in remedy


def test_replicas_log_a_line_each(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    results = [result(tmp_path, 1), result(tmp_path, 0)]
    tell_verdicts(results, "text")
    assert [line[:7] for line in caplog.messages] == ["peer 0 ", "peer 1 ", "Verdict", "panm-gr"]
    caplog.clear()
    tell_verdicts(results, "json")
    first, second = (vars(record) for record in caplog.records)
    assert (first["index"], first["metric"], first["verdict"]["learned_with"]) == (0, "rmse", [2])
    assert (second["verdict"]["outcome"], second["verdict"]["difference"]) == ("loss", 2000)


def test_status_of_one_finished_peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(observe, "_ONE_SHOT", 0.5)
    said = status("--state", verdict_run(tmp_path, site_plan(), only=3))
    assert "): cannot tell (too few test rows)\n" in said
    assert "learned with         Old Town\n" in said
    assert (said.count("learned with"), said.count("learns with")) == (1, 0)
    assert "\x1b" not in said


def test_status_of_a_run(tmp_path: Path) -> None:
    run = verdict_run(tmp_path / "a", site_plan(), attackers=[1])
    assert "Verdict: gain at 1 of 4 peers, loss at 0" in status(run)
    told = json.loads(status(run, "--json"))
    assert told["verdicts"]["peers"] == 4
    assert told["peers"][0]["verdict"]["interval"] == [-3000, -1000]
    assert "verdict" not in told["peers"][1]
    without = site_run(tmp_path / "b", site_plan())
    assert "verdict" not in (status(without) + status(without, "--json")).lower()


@pytest.mark.parametrize("private", [False, True])
def test_observers_get_verdicts_unless_samples_are_private(tmp_path: Path, private: bool) -> None:
    run, journal = verdict_run(tmp_path, site_plan(), only=0), Journal(impersonal=private)
    journal.add(read_metrics(run)[-1], read_topology(run)[-1])
    log = FederationLog(site_plan())
    log.add(*read_lines(journal.after(0))[0])
    assert [told.verdict for told in log.verdicts()] == ([] if private else [VERDICTS[0]])


def test_a_bootstrap_node_says_where_the_verdicts_are() -> None:
    for verdict in (True, False):
        results = Results(site_plan(final={"verdict": verdict}), patience=1, now=0)
        assert ("peer status --state" in result_lines(results)[-1]) is verdict
