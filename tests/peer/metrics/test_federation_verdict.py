"""The verdict over all sites: what counts in it, and where it shows."""

import asyncio
import itertools
import json
import logging

import pytest
from scipy.stats import t as student
from typer.testing import CliRunner

from peer.cli.last_lines import Renewals
from peer.cli.main import app
from peer.metrics.difference import Errors, of_site
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts, federation_verdict
from peer.metrics.verdict_text import lines
from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.writer import RunWriter
from peer.views import terminal
from simulations.experiments.sites.choice import has_won
from tests.support.site_runs import site_plan
from tests.support.verdict_runs import VERDICTS


def judged(federated=0.9, alone=1.0, *, unit=1.0, error=None, **keys):
    """Return a verdict of these squared errors, with labels `unit` times as large."""
    sizes = {"federated": federated, "alone": alone, "scale": 2, "standard_error": 0.08}
    usual = {"measure": "squared error", "units": 40, "freedom": 39, "surprise": 0}
    errors = {name: size * unit**2 for name, size in sizes.items()} | usual | {"correlation": 0.6}
    return Verdict(
        rows=40, federated=unit * federated**0.5, alone=unit * alone**0.5, alone_model="blend",
        maximise=False, error=Errors(**errors | (error or {})), **keys,
    )  # fmt: skip


def told(verdicts):
    return [PeerVerdict(index, own, (0,)) for index, own in enumerate(verdicts)]


def test_errors_near_zero_are_given_as_they_are_and_not_in_thousands_of_percent():
    near = judged(
        0.0035, 0.0001, error={"measure": "Brier score", "standard_error": 0.002, "scale": 1}
    )
    first, site, *_ = lines(site_plan(), told([near] * 2))
    assert "; Brier score 0.00350 against 0.000100 alone: 0.00340 worse (" in first
    assert (
        "0.00350 against 0.000100 alone: 0.00340 worse (0.000645 better to 0.00745 worse)" in site
    )


def test_the_federation_tells_where_no_site_can():
    first, site, *_, last = lines(site_plan(), told([judged()] * 5))
    assert first == (
        "Verdict of the federation: gain; relative squared error 0.450 against 0.500 alone: "
        "10 % better (95 % interval: 3 to 17 % better)"
    )
    assert site.endswith(
        "squared error 0.900 against 1.00 alone: 10 % better (26 % better to 6 % worse); "
        "RMSE 0.9487 with the federation, 1.000 alone; "
        "about 200 test rows would tell; learned with Old Town"
    )
    assert last.startswith("Site by site: gain at 0 of 5 peers")


@pytest.mark.parametrize("freedom", [3, 4, 9, 1000])
def test_the_interval_is_students(freedom):
    margin = of_site(judged(error={"freedom": freedom}).error).margin
    assert margin == pytest.approx(0.08 * student.ppf(0.975, freedom), rel=0.01)


def test_the_size_of_a_sites_labels_changes_nothing():
    small, large = ([judged(0.5), judged(1.3, unit=unit)] for unit in (1, 100))
    assert federation_verdict(large)["interval"] == pytest.approx(
        federation_verdict(small)["interval"]
    )


def test_a_site_whose_error_alone_is_zero_does_not_decide():
    perfect = judged(0.001, 0, error={"standard_error": 0.0001})
    assert federation_verdict([*[judged()] * 5, perfect])["outcome"] == "gain"


def test_sites_of_few_rows_count():
    tiny = judged(0.5, error={"units": 3, "freedom": 2})
    assert (tiny.outcome, federation_verdict([tiny] * 8)["outcome"]) == ("too few rows", "gain")
    assert federation_verdict([tiny] * 3)["outcome"] == "too few rows"


def test_the_same_test_rows_do_not_count_again():
    assert federation_verdict([judged(error={"shared": True})] * 50)["outcome"] == "unclear"


@pytest.mark.parametrize("keys", [{"parts": {"trees": 1}}, {"isolated": True}])
def test_sites_that_use_nothing_of_the_federation_are_no_gain_of_it(keys):
    counts = count_verdicts([judged(0.2, **keys)] * 3)["verdicts"]
    assert (counts["gain"], counts["federation"]["difference"]) == (0, 0)
    said = lines(site_plan(), told([judged(0.2, **keys)] * 3))
    assert "): no gain (" in said[1]
    assert ("with the federation" in "".join(said)) == ("isolated" in keys)


def test_absurd_verdicts_break_nothing():
    names, plan = ("federated", "alone", "scale", "standard_error", "surprise"), site_plan()
    for sizes in itertools.product((0, 5e-324, 1e100), repeat=len(names)):
        absurd = judged(error=dict(zip(names, sizes, strict=True)), warnings={"x": "\x1b[2J"})
        for verdicts in ([absurd], [absurd, absurd], [absurd, judged()]):
            assert "\x1b" not in "".join(lines(plan, told(verdicts)))
            json.dumps([count_verdicts(verdicts), told(verdicts)[0].to_json()], allow_nan=False)


def test_verdicts_of_earlier_releases_are_counted_beside_it():
    assert (
        "by the verdicts of 2 of 3"
        in lines(site_plan(), told([judged(), judged(), VERDICTS[0]]))[0]
    )


def test_summary_and_status_have_it_and_know_who_learned_with_nobody(tmp_path):
    plan, warnings = site_plan(["a", "b", "c"]), {"baseline": "is no better than the mean"}
    with RunWriter(tmp_path, plan) as writer:
        for index, bag in enumerate(([1], [0], [])):
            verdict = judged(0.5, warnings=warnings if index == 1 else {})
            row = MetricRow(t=4, index=index, verdict=verdict, bag_size=len(bag))
            writer.append(row, TopologyRow(t=4, index=index, bag=bag))
        writer.write_summary(wall_s=1.0)
    counts = read_json(tmp_path / SUMMARY)["verdicts"]
    assert (counts["gain"], counts["warned"], counts["federation"]["outcome"]) == (2, 1, "gain")
    text, figures = (
        CliRunner().invoke(app, ["status", str(tmp_path), *more]) for more in ([], ["--json"])
    )
    assert json.loads(figures.stdout)["verdicts"] == counts
    assert (
        "Verdict of the federation: gain; relative squared error 0.333 against 0.500" in text.stdout
    )
    assert "Warning for peer 1 (b): the model is no better than the mean" in text.stdout


def test_only_a_gain_at_most_sites_has_won():
    def counts(*errors):
        return count_verdicts(map(judged, errors))["verdicts"]

    assert not any(map(has_won, [counts(2, 2, 1), counts(1, 1), counts(0, 1.2, 1.2)]))
    assert has_won(counts(0.7, 0.7))


async def test_the_newest_round_and_verdict_are_logged_before_a_pause(caplog, monkeypatch):
    monkeypatch.setattr(terminal, "PAUSE_SECONDS", 0.01)
    caplog.set_level(logging.INFO)
    plan, logs = site_plan(until="open"), (terminal.RoundLog(), Renewals("text"))
    for t, own in itertools.product((50, 60, 80), logs):
        own.update(plan, MetricRow(t=t, index=0, verdict=judged()))
    await asyncio.sleep(0.1)
    assert [line[:8] for line in caplog.messages if "verdict" in line] == ["round 50", "round 80"]
    assert any("round 80  " in line for line in caplog.messages)


@pytest.mark.parametrize("federated", [0.93, 0.999, 1.0, 1.05])
def test_no_rows_are_estimated_for_a_difference_near_zero(federated):
    assert judged(federated).rows_needed is None
    assert "would tell" not in "".join(lines(site_plan(), told([judged(federated)] * 2)))
