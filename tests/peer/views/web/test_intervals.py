"""Alone against federated, as both pages and the terminal tell it."""

from __future__ import annotations

import random
import re
from typing import Any

import pytest

from peer.metrics.difference import Errors, Overall, of_site
from peer.metrics.rows import MetricRow
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import PeerVerdict
from peer.observing import federation_log, overview
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.plan import Plan
from peer.views.status_text import print_status
from peer.views.terminal import round_line
from peer.views.web import charts
from peer.views.web.intervals import PooledModel, comparison

NAMES = ("<script>alert(1)</script>", '$x$ "y"', "west")


def plan(**keys: Any) -> Plan:
    usual = {"data": "own", "method": "auto", "rounds": "open", "devices": NAMES}
    return Plan.model_validate(usual | keys)


def errors(federated: float) -> Errors:
    return Errors(
        measure="Brier score", federated=federated, alone=0.4, scale=1, units=100,
        standard_error=0.01, freedom=99, surprise=0, correlation=0.8,
    )  # fmt: skip


def verdict(error: float = 0.3, score: float = 0.9, **keys: Any) -> Verdict:
    usual = {"rows": 100, "federated": score, "alone": 0.7, "alone_model": "trees"}
    return Verdict.model_validate(usual | {"error": errors(error)} | keys)


def drawn(*verdicts: Verdict) -> list[str]:
    """Return the HTML of the lines of the drawing."""
    told = [PeerVerdict(index, own, ()) for index, own in enumerate(verdicts)]
    return comparison(plan(), told, link="peer/0/").partition("<tbody>")[2].split("<tr")[1:]


def test_each_interval_stands_where_its_figures_say() -> None:
    whole, gain, loss = drawn(verdict(0.3), verdict(0.44))
    assert "all sites" in whole
    assert gain.startswith(' class="gain"')
    assert loss.startswith(' class="loss"')
    # The axis reaches 50 % to either side, so a share of the error is one of the width.
    low, high = of_site(errors(0.3)).to_json()["change_interval"]
    assert f'x1="{50 + 100 * low:.1f}%" x2="{50 + 100 * high:.1f}%"' in gain
    assert re.findall('cx="(.*?)"', gain + loss) == ["25.0%", "60.0%"]


def test_a_large_loss_ends_at_the_edge_with_an_arrow() -> None:
    (line,) = drawn(verdict(4.0))
    assert 'cx="100.0%"' in line
    assert "<text" in line
    assert "900 % worse" in line


def test_names_of_sites_and_classes_stay_text() -> None:
    told = [PeerVerdict(i, verdict(positive="<script>"), (0,)) for i in range(2)]
    page = comparison(plan(task={"metric": "f1"}), told, link="peer/0/")
    assert "<script" not in page
    assert '<a href="peer/0/1">$x$ &quot;y&quot;</a>' in page
    assert "F1 for &lt;script&gt;" in page


def test_the_curve_has_the_usable_models_and_keeps_a_site_that_missed_a_renewal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(federation_log, "RENEWALS", 3)
    log = FederationLog(plan())
    for t in range(39, 72):
        for index, score in enumerate([0.8, 1.0][: 1 + (t < 55)]):
            told = None if t % 10 else verdict(score=score)
            log.add(MetricRow(t=t, index=index, accuracy=0.1, verdict=told))
    federated, alone = (own["data"] for own in charts.usable_options(log, [0, 1])["series"])
    assert federated[1:] == [[50, 0.9], [60, 0.9], [70, 0.9]]
    assert {score for _, score in alone} == {0.7}
    assert [*log.sighting(0).renewals] == [50, 60, 70]


def test_the_bare_networks_score_is_not_shown(capsys: pytest.CaptureFixture[str]) -> None:
    log, row = FederationLog(plan()), MetricRow(t=41, index=2, accuracy=0.123)
    log.add(MetricRow(t=40, index=2, accuracy=0.9, verdict=verdict()))
    log.add(row)
    log.see(2, Presence.ALIVE)
    print_status(log, as_json=False)
    text = capsys.readouterr().out + round_line(log.plan, row)
    assert "12.3" not in text
    assert all(part in text for part in ("1 device (1 running)", "90.0 %", "model after round 50"))
    assert log.summary()["peers"][0]["score"] == 0.123


def test_with_sums_only_the_federation_has_a_line() -> None:
    log = FederationLog(plan(share="sums"))
    assert overview.gain_lines(log)[0] == "The first usable models come after round 40"
    for t, error in ((40, 0.35), (50, 0.3)):
        log.add(MetricRow(t=t, index=0, overall=Overall(sites=3, errors=errors(error))))
    assert overview.gain_lines(log)[1:] == ["Each site's own scores and verdict stay on its device"]
    page = comparison(log.plan, [], overall=log.overall)
    assert page.count("<circle") == 1
    assert "<b>0.300</b><strong>federated" in page
    assert charts.usable_options(log, [0, 1])["series"][0]["data"] == [[40, 0.35], [50, 0.3]]


def test_with_epsilon_no_verdict_is_promised() -> None:
    log = FederationLog(plan().model_copy(update={"share": "sums", "epsilon": 4.0}))
    assert "no verdict over all sites" in overview.gain_lines(log)[-1]


@pytest.mark.parametrize(
    ("others", "t", "said"), [(2, 50, "needs 3 members"), (3, 50, "at the next fit"), (2, 0, "")]
)
def test_the_rows_of_a_revoked_member_are_told_of(others: int, t: int, said: str) -> None:
    log = FederationLog(plan(final={"sums": True}))
    for index in range(others + 1):
        log.see_round(index, t, None)
        log.see(index, Presence.REVOKED if index == 2 else Presence.ALIVE)
    lines = overview.past_member_lines(log)
    assert [said in line and "west" in line for line in lines] == [True] * bool(said)


@pytest.mark.parametrize("seed", range(20))
def test_numbers_dot_and_words_agree_whatever_the_accuracy(seed: int) -> None:
    rng = random.Random(seed)
    for line in drawn(*(verdict(rng.choice([0.2, 0.33, 0.5]), rng.random()) for _ in range(2))):
        alone, federated = map(float, re.findall("<td>(.*?)</td>", line))
        dot = float(re.findall('cx="(.*?)%"', line)[0])
        word = re.findall("% (better|worse)", line)[0]
        assert (federated < alone) == (dot < 50) == (word == "better")


def test_the_pooled_error_is_averaged_as_the_federated_one() -> None:
    small = errors(30).model_copy(update={"units": 5, "scale": 50})
    sites = [verdict(0.3), verdict().model_copy(update={"error": small})]
    told = [PeerVerdict(index, site, (2,)) for index, site in enumerate(sites)]
    page = comparison(plan(), told, pooled=PooledModel("a model", {}, {0: 0.3, 1: 30}))
    assert re.findall("<b>([^<]*)</b><strong>", page)[1:] == ["0.343", "0.343"]


def test_page_and_terminal_mark_a_site_of_one_class(capsys: pytest.CaptureFixture[str]) -> None:
    sites = [verdict(), verdict(), verdict(0.44, warnings={"one-class": "is untested"})]
    assert ["<mark>" in line for line in drawn(*sites)] == [False, False, False, True]
    log = FederationLog(plan())
    for index, site in enumerate(sites):
        log.add(MetricRow(t=40, index=index, verdict=site))
        log.see(index, Presence.ALIVE)
    print_status(log, as_json=False)
    text = " ".join(capsys.readouterr().out.split())
    assert "west* loss 0.400 0.440 10 % worse" in text
    assert "west* 70.0 % 90.0 %" in text
