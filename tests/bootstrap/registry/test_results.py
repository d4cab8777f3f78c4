"""What came out, kept and told: pure state, with the time passed in."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from bootstrap.cli.view import print_results, result_lines
from bootstrap.registry.results import RESULTS, Results
from peer.errors import StateError
from peer.network.wire.fields import Status
from peer.plan import Plan

PLAN = Plan(n=3, rounds=16, name="demo")
PATIENCE = 60.0


def made(plan: Plan = PLAN) -> Results:
    return Results(plan, patience=PATIENCE, now=0.0)


def done(accuracy: float | None = None, precision: float | None = None) -> Status:
    return Status(published=16, finished=16, done=True, accuracy=accuracy, precision=precision)


def note(results: Results, index: int, status: Status, peer: str = "") -> None:
    results.note(index, peer or f"{index:032x}", status)


def all_done() -> Results:
    results = made()
    for index, figures in enumerate([(0.9, 1.0), (0.875, 0.5), (0.5, 1.0)]):
        note(results, index, done(*figures))
    return results


def test_the_table_has_accuracy_and_precision_their_means_and_the_worst() -> None:
    assert result_lines(all_done()) == [
        "demo: 3 of 3 peers have finished 16 rounds",
        " peer  round  accuracy  precision",
        "    0     16    90.0 %       1.00",
        "    1     16    87.5 %       0.50",
        "    2     16    50.0 %       1.00",
        " mean           75.8 %       0.83",
        "worst           50.0 %       0.50",
    ]


def test_without_true_clusters_there_is_no_column_of_precision() -> None:
    results = made()
    for index in range(3):
        note(results, index, done(0.5))
    lines = result_lines(results)
    assert lines[1] == " peer  round  accuracy"
    assert lines[-1] == "worst           50.0 %"


def test_who_has_not_finished_has_no_result() -> None:
    results = made()
    note(results, 0, done(0.9, 1.0))
    note(results, 1, Status(finished=7, accuracy=0.1, precision=0.0))
    assert results.missing == [1, 2]
    assert result_lines(results)[2:] == [
        "    0     16    90.0 %       1.00",
        "    1      7         -          -",
        "    2      -         -          -",
        " mean           90.0 %       1.00",
        "worst           90.0 %       1.00",
    ]


def test_with_privacy_nobody_tells_an_accuracy() -> None:
    results = made()
    for index in range(3):
        note(results, index, done(None, 1.0))
    assert result_lines(results)[2] == "    0     16         -       1.00"
    assert result_lines(results)[-2] == " mean                -       1.00"


def test_a_terminal_gets_a_table(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    print_results(all_done())
    assert capsys.readouterr().out.splitlines() == result_lines(all_done())
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    print_results(all_done())
    text = capsys.readouterr().out
    for part in ("3 of 3 peers have finished", "accuracy", "87.5 %", "75.8 %", "worst"):
        assert part in text
    assert text.splitlines() != result_lines(all_done())


def test_a_federation_is_over_when_all_have_finished() -> None:
    results = made()
    note(results, 0, done())
    note(results, 1, done())
    assert not results.over([0, 1], 1.0)
    assert not results.over([0, 1, 2], 1.0)
    note(results, 2, done())
    assert results.over([0, 1, 2], 1.0)
    assert results.over([], 1.0)


def test_the_dead_are_waited_for_no_longer_than_the_patience() -> None:
    results = made()
    # Nobody has finished: they may all come back.
    assert not results.over([], 1000.0)
    note(results, 0, done())
    note(results, 1, Status(finished=7))
    assert not results.over([0, 1], 1001.0)
    assert not results.over([0], 1000.0 + PATIENCE)
    assert not results.over([1], 1002.0 + PATIENCE)  # it was started again
    assert not results.over([], 1001.0 + 2 * PATIENCE)
    assert results.over([], 1002.0 + 2 * PATIENCE)
    assert results.missing == [1, 2]


def test_one_that_has_finished_and_is_started_again_has_finished_still() -> None:
    results = made()
    note(results, 0, done(0.9, 1.0))
    note(results, 0, Status(finished=16))
    note(results, 0, done(None, 1.0))
    assert results.peers[0].finished
    assert results.peers[0].accuracy == 0.9
    note(results, 0, done(0.8))
    assert (results.peers[0].accuracy, results.peers[0].precision) == (0.8, 1.0)
    # Its place can go to another, which begins anew.
    note(results, 0, Status(finished=3), peer="f" * 32)
    assert not results.has_finished(0)


def test_results_outlive_a_node(tmp_path: Path) -> None:
    results = all_done()
    assert results.changed
    results.save(tmp_path)
    assert not results.changed
    again = made()
    again.load(tmp_path)
    assert again.peers == results.peers
    assert again.over([], 0.0)
    told = json.loads((tmp_path / RESULTS).read_text())
    assert told["finished"] == told["n"] == 3
    assert told["accuracy_mean"] == pytest.approx(0.7583333)
    assert told["accuracy_worst"] == 0.5
    assert told["precision"] == pytest.approx(0.8333333)
    assert told["peers"]["1"]["accuracy"] == 0.875
    note(again, 0, done())
    assert not again.changed


def test_results_that_cannot_be_trusted_are_refused(tmp_path: Path) -> None:
    made().load(tmp_path)  # nothing there is nothing wrong
    all_done().save(tmp_path)
    with pytest.raises(StateError, match="another plan"):
        made(Plan(n=4)).load(tmp_path)
    file = tmp_path / RESULTS
    file.write_text(file.read_text().replace("0.875", "0.975"))
    with pytest.raises(StateError, match="damaged"):
        made().load(tmp_path)
