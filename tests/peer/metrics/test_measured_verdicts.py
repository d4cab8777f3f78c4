"""Verdicts that go by a user's `evaluate`, or by nothing."""

import math

import pytest
from scipy import stats

from peer.metrics import verdict_text
from peer.metrics.difference import Errors
from peer.metrics.headline import headline_of
from peer.metrics.remedy import remedy_lines
from peer.metrics.verdict import KEPT_MODEL, STEP_FAILS, Verdict
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts, federation_verdict
from peer.plan import Plan
from peer.views.web.intervals import comparison

PLAN = Plan(n=8, method="fedavg", task={"metric": "energy", "direction": "min"})
GUESSED = Errors(
    measure="loss", federated=1, alone=2, scale=1, units=99, standard_error=0.1, freedom=98,
    surprise=0, correlation=None,
)  # fmt: skip


def measured(difference, margin=None, **fields):
    """Return a verdict of a negative metric that is better low."""
    interval = None if margin is None else (difference - margin, difference + margin)
    usual = {"rows": 500, "alone": -10, "alone_model": "network", "maximise": False}
    usual |= {"federated": -10 + difference, "interval": interval, "measured_by": "evaluate"}
    return Verdict(**usual | fields)


def told(verdicts):
    return [PeerVerdict(index, verdict, (7,)) for index, verdict in enumerate(verdicts)]


def text_of(verdicts):
    return "\n".join(verdict_text.lines(PLAN, told(verdicts)))


@pytest.mark.parametrize(("maximise", "outcome"), [(False, "gain"), (True, "loss")])
def test_the_sites_together_tell_what_none_can(maximise, outcome):
    sites = [measured(-1, 1.5, maximise=maximise)] * 4
    found = federation_verdict(sites)
    assert (sites[0].outcome, found["outcome"]) == ("unclear", outcome)
    assert (found["federated"], found["alone"], found["interval"]) == (-11, -10, [-1.75, -0.25])


def test_the_words_have_the_users_metric_in_its_unit():
    sites = [measured(-1, 1.5)] * 4
    assert text_of(sites).startswith(
        "Verdict of the federation: gain; mean energy -11.00 against -10.00 alone: 1.000 better "
        "(95 % interval: 0.2500 to 1.750 better)"
    )
    page = comparison(PLAN, told(sites))
    assert page.count("<circle") == 5
    assert "← 2.500 better" in page


def test_a_loss_names_the_remedy_and_what_it_needs():
    (line,) = remedy_lines(PLAN, told([measured(1, 0.5)] * 2))
    assert "each site with a validation loader" in line
    assert not remedy_lines(PLAN, told([measured(-1, 0.5)] * 2))


def test_a_site_that_is_apart_counts_only_against_the_federation():
    sites = [measured(-6, 1, isolated=True), measured(3, 1, isolated=True)]
    sites.append(measured(0, parts={"network": 1.0}))
    found = federation_verdict(sites)
    assert found["interval"] == pytest.approx([1 - math.sqrt(2) / 3, 1 + math.sqrt(2) / 3])


@pytest.mark.parametrize("count", [3, 4, 8])
def test_without_intervals_the_spread_between_the_sites_gives_one(count):
    differences = [-1 - 0.1 * site for site in range(count)]
    found = federation_verdict([measured(differences[0], 0.5), *map(measured, differences[1:])])
    wanted = stats.ttest_1samp(differences, 0).confidence_interval()
    assert found["interval"] == pytest.approx(wanted, rel=0.01)


@pytest.mark.parametrize("differences", [(-1, -2), (-1, -1, -1)])
def test_a_missing_interval_is_not_blamed_on_the_rows(differences):
    sites = [*map(measured, differences)]
    assert federation_verdict(sites)["interval"] is None
    assert "evaluate gives no values of single samples" in text_of(sites)
    assert "too few test rows" not in text_of(sites)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    "fields", [{"error": GUESSED}, {"federated": None, "alone": None}, {"isolated": True}]
)
def test_a_guess_that_is_not_certain_decides_nothing(count, fields):
    sites = [measured(-5, 1, measured_by="nothing", **fields)] * count
    text = text_of(sites)
    assert "cannot tell (panmesh is not sure what to measure; give evaluate=" in text.split("\n")[0]
    assert not any(word in text + comparison(PLAN, told(sites)) for word in ("better", "no gain"))
    counts = count_verdicts(sites)["verdicts"]
    assert (counts["unclear"], counts["unmeasured"], counts["no_gain"]) == (count, count, 0)


@pytest.mark.parametrize(("kind", "words"), [(KEPT_MODEL, "renewal"), (STEP_FAILS, "step fails")])
def test_a_warning_of_the_training_says_nothing_of_constant_answers(kind, words):
    sites = [measured(-1, 0.5, warnings={kind: "is old"})] * 6
    counts = count_verdicts(sites)["verdicts"]
    assert counts["warned"] == 0
    for lines in (
        verdict_text.warning_lines(PLAN, told(sites)),
        verdict_text.summary_lines(headline_of(PLAN), counts),
    ):
        assert words in lines[-1]
        assert "constant" not in "".join(lines)


def test_the_chosen_network_has_words():
    assert "in an earlier round" in text_of([measured(-1, 0.5, parts={"stopped-early": 1.0})])
    assert "mean of the weights" in text_of([measured(-1, 0.5, parts={"tuned-mean": 1.0})])
