"""How often a site is called at chance, and what is said then. `pytest -s` prints the rates."""

import numpy as np
import pytest
from scipy.special import log_softmax

from peer import Plan
from peer.data.dataset.partition import PeerData
from peer.learning.blend.chance import with_chance
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import task_for
from peer.metrics import verdict_text
from peer.metrics.verdict import KEPT_MODEL, STEP_FAILS, Verdict
from peer.metrics.verdict_figures import PeerVerdict

GAIN = Verdict(rows=99, federated=0.4, alone=0.2, alone_model="network", interval=(0.1, 0.3))
DRAWS = 200
SHARES = {"two classes": [0.5] * 2, "ten classes": [0.1] * 10, "a rare class": [0.95, 0.05]}
WEAK = {"two classes": 0.5, "ten classes": 1.0, "a rare class": 1.05, "numbers": 0.35}
"""The signals at which the best model saves a little over a tenth of the constant's error."""


def site(rng, kind, rows, signal, sureness=1.0):
    """Return training labels, test labels and outputs of a model that sees a `signal`."""
    if kind == "numbers":
        seen, noise = rng.normal(size=(2, rows))
        outputs = sureness * (signal or 0.3) * seen[:, None]
        return rng.normal(size=max(60, rows)), signal * seen + noise, outputs
    shares = SHARES[kind]
    train, labels = (rng.choice(len(shares), count, p=shares) for count in (max(60, rows), rows))
    seen = rng.normal(size=(rows, len(shares))) + signal * np.eye(len(shares))[labels]
    return train, labels, log_softmax(sureness * (signal or 0.3) * seen + np.log(shares), axis=1)


def judge(kind, *, tailored=True):
    task = {"kind": "regression" if kind == "numbers" else "classification"}
    plan = Plan(n=2, data="own", model="custom", tailored=tailored, task=task)
    classes = len(SHARES.get(kind, [0]))
    scorer = Scorer(plan, task_for(plan), classes)

    def is_named(train, labels, outputs):
        data = PeerData(train[:, None], train, labels[:, None], labels, classes, (1,))
        return with_chance(GAIN, scorer, data, outputs).is_at_chance

    return is_named


def share_named(kind, rows, signal, sureness=1.0):
    rng, is_named = np.random.default_rng(0), judge(kind)
    share = np.mean([is_named(*site(rng, kind, rows, signal, sureness)) for _ in range(DRAWS)])
    print(f"{kind}, {rows} samples, signal {signal:.2f}, sureness {sureness}: {share:.1%}")
    return share


@pytest.mark.ci
@pytest.mark.parametrize("kind", WEAK)
def test_a_weak_but_sound_site_is_seldom_named_at_any_size(kind):
    for rows in (12, 25, 50, 100, 400):
        assert share_named(kind, rows, WEAK[kind]) <= 0.025


@pytest.mark.ci
@pytest.mark.parametrize("kind", WEAK)
def test_a_model_that_is_only_too_sure_of_itself_is_seldom_named(kind):
    """Its error may be above that of the constant answer, but its sensor is sound."""
    assert share_named(kind, 25, 2 * WEAK[kind], sureness=3) <= 0.1
    assert share_named(kind, 100, 2 * WEAK[kind], sureness=3) <= 0.025


@pytest.mark.ci(*(f"1-{kind}" for kind in WEAK))
@pytest.mark.parametrize("kind", WEAK)
@pytest.mark.parametrize("sureness", [0.2, 1, 5])
def test_a_blind_model_is_named_once_there_are_enough_samples(kind, sureness):
    assert share_named(kind, 400, 0, sureness) >= 0.9
    if kind != "a rare class":
        assert share_named(kind, 100, 0, sureness) >= 0.7


def test_a_model_that_is_always_wrong_is_named_but_not_by_the_general_rules():
    labels = np.arange(40) % 2
    wrong = np.log(0.1 + 0.8 * np.eye(2)[1 - labels])
    assert judge("two classes")(labels, labels, wrong)
    assert not judge("two classes", tailored=False)(labels, labels, wrong)


@pytest.mark.parametrize(("rare", "is_named"), [(0, False), (9, False), (10, True)])
def test_it_takes_ten_samples_beside_the_most_frequent_label(rare, is_named):
    labels = (np.arange(300) < rare).astype(int)
    assert judge("two classes")(labels, labels, np.zeros((300, 2))) == is_named


def test_its_verdict_is_no_gain_and_has_room_for_the_other_warnings():
    kinds = ("constant", "baseline", KEPT_MODEL, STEP_FAILS)
    verdict = GAIN.model_copy(update={"warnings": dict.fromkeys(kinds, "is odd")})
    named = Verdict.model_validate_json(verdict.at_chance("it guesses").model_dump_json())
    assert (verdict.outcome, named.outcome) == ("gain", "unclear")
    assert verdict_text.outcome_text(named) == "cannot tell (the model is at chance)"
    assert [*named.warnings] == [KEPT_MODEL, STEP_FAILS, "at-chance"]


def lines_where(at_chance):
    weak = GAIN.model_copy(update={"warnings": {"baseline": "is no better than the mean"}})
    verdicts = [weak.at_chance("it guesses") if i in at_chance else weak for i in range(8)]
    told = [PeerVerdict(index, verdict, ()) for index, verdict in enumerate(verdicts)]
    return verdict_text.warning_lines(Plan(n=8), told)


def test_devices_at_chance_are_named_first_unless_most_are():
    assert lines_where({6, 7})[0].startswith(
        "Warning for peers 6, 7: the model is at chance, as it guesses; check the site's sensor"
    )
    (line,) = lines_where(range(8))
    assert line.startswith("Warning for 8 of 8 peers: the models are at chance")
    assert "sensor" not in line
