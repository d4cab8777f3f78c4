"""What a site's report says of the site among the others."""

import numpy as np
import pytest

from peer.metrics.rows import MetricRow
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.plan.tables.data import Scale
from peer.views.report import records
from peer.views.report.tables import differences
from tests.peer.views.web.test_intervals import plan, verdict


def log_of(sites, **keys):
    log = FederationLog(plan(**keys))
    for index in range(sites):
        log.add(MetricRow(t=40, index=index, verdict=verdict()))
        log.see(index, Presence.ALIVE)
    return log


def test_the_verdict_over_all_sites_is_of_the_same_plan():
    said = records.gain(log_of(1), log_of(3))["overall"]
    assert said[0].startswith("Verdict of the federation: gain; Brier score 0.300 against 0.400")
    for unknown in (None, log_of(1), log_of(3, seed=7)):
        assert not records.gain(log_of(1), unknown)["overall"]


@pytest.mark.parametrize("ones", [1, 4, 43])
def test_the_mean_here_has_the_rare_values_that_a_summary_hides(ones):
    values = np.append(np.arange(46) < ones, np.nan)
    found = differences._mean("sex", values, Scale(centre=0.5, scale=0.5), is_measured=True)
    assert found["ours"] == pytest.approx(ones / 46)
