"""A gain comes of the others' data. `tests.support.verdict_study` has the whole study."""

import pytest

from peer.metrics.difference import Errors
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import federation_verdict
from tests.support.verdict_study import Federation, verdict_of

pytestmark = pytest.mark.filterwarnings("ignore")
USUAL = Federation(
    seed=0, kind="module", validates=False, is_pretrained=False, has_end=True, shuffles=True,
    sites=4, samples=40, rounds=5, lr=0.01, metric="loss", shares_tests=True,
)  # fmt: skip
FEDERATIONS = {
    "a high rate": USUAL._replace(lr=0.05, validates=True),
    "a step": USUAL._replace(kind="step", lr=0.05, rounds=12, shares_tests=False),
    "pretrained": USUAL._replace(kind="evaluate", validates=True, is_pretrained=True, samples=80),
    "a loop without end": USUAL._replace(kind="loop", has_end=False, validates=True, samples=80),
}


@pytest.mark.ci("a step", "pretrained")
@pytest.mark.parametrize("name", FEDERATIONS)
def test_only_sites_with_other_samples_gain(name):
    assert verdict_of(FEDERATIONS[name], "copies")["outcome"] != "gain"
    assert verdict_of(FEDERATIONS[name], "independent")["outcome"] == "gain"


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["step", "loop"])
def test_without_an_end_the_model_alone_keeps_up_with_a_slow_loop(kind):
    slow = USUAL._replace(kind=kind, has_end=False, shuffles=False, sites=2, lr=0.005)
    verdict = verdict_of(slow, "copies")
    assert verdict["outcome"] != "gain"
    assert verdict["alone"] < 0.9 * verdict_of(slow._replace(has_end=True), "copies")["alone"]


@pytest.mark.parametrize("measure", ["task", "evaluate"])
def test_the_same_test_samples_count_once(measure):
    errors = Errors(
        measure="loss", federated=0.9, alone=1.0, scale=1, units=100, standard_error=0.06,
        freedom=99, surprise=0, correlation=None,
    )  # fmt: skip
    figures = {"error": errors} if measure == "task" else {"measured_by": "evaluate"}
    scores = {"federated": 0.9, "alone": 1.0, "interval": (-0.22, 0.02), "maximise": False}

    def outcome(*probes):
        keys = {"rows": 100, "alone_model": "network"} | scores | figures
        return federation_verdict([Verdict(**keys, probes=(one,)) for one in probes])["outcome"]

    assert outcome(2.1, 2.2, 2.3, 2.4) == outcome(2.1, 2.1, 2.3, 2.4) == "gain"
    assert outcome(2.1, 2.1, 2.1000001, 2.4) == "unclear"
