"""A user's similarity: what it gets, what becomes of its faults, and how it is registered."""

from __future__ import annotations

import json
import math
import subprocess
import sys

import cloudpickle
import numpy as np
import pytest

from panmesh import Plan, UserError, similarity
from peer.matching import registry
from peer.matching.base import Evidence, MatcherSettings
from peer.matching.panm.naem import fit_two_gaussians
from peer.matching.panm.similarity import GradientEvidence
from peer.rounds import rules
from peer.runtime.start.plan_check import check_plan
from simulations.reports.purity_theory import stage_one
from tests.support.registered import forgets_own_methods  # noqa: F401

INITIAL = np.array([10, 20], np.float32)
KNOWN = list(range(1, 9))


def told(g, h):
    return GradientEvidence(np.array(g, np.float32), np.array(h, np.float32))


def compare(function, others=None, evidence="sketch"):
    """Return what a round makes of a function, at a peer with g = (1, 0) and h = (3, 4)."""
    similarity("mine")(function)
    plan = Plan(n=9, method="mine", matching={"evidence": evidence})
    others = others or {1: told([0, 2], [6, 8])}
    own = told([1, 0], [3, 4])
    return rules.similarities(plan, Evidence.GRADIENT, own, others.items(), initial=INITIAL)


def matcher_with_bag(bag):
    settings = MatcherSettings(index=0, n=9, seed=0, l=4, k=2, t1=1, tau=1)
    matcher = registry.create_matcher("mine", settings)
    matcher.restore({"neighbours": [], "searches": 0, "bag": bag})
    return matcher


def settle(matcher, similarities, t=2):
    return matcher.settle(t, KNOWN, similarities, np.random.default_rng(0))


@pytest.mark.parametrize(
    ("attribute", "expected"),
    [
        ("update", [[1, 0], [0, 2]]),
        ("drift", [[3, 4], [6, 8]]),
        ("model", [[13, 24], [16, 28]]),
        ("update_sketch", [[1, 0], [0, 2]]),
        ("drift_sketch", [[3, 4], [6, 8]]),
    ],
)
def test_exact_evidence_gives_every_array_read_only(attribute, expected):
    seen = []

    def record(own, other):
        seen[:] = getattr(own, attribute), getattr(other, attribute)
        return 7

    assert compare(record, evidence="exact") == {1: 7.0}
    assert [array.tolist() for array in seen] == expected
    assert not any(array.flags.writeable for array in seen)


@pytest.mark.parametrize("attribute", ["update", "drift", "model"])
def test_a_sketch_never_passes_for_its_vector(attribute):
    with pytest.raises(UserError, match=f"reads {attribute}, but only sketches") as refused:
        compare(lambda own, other: getattr(other, attribute, own.drift_sketch).sum())
    assert 'matching.evidence = "exact"' in refused.value.hint


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda own, other: {}["key"], r"similarity mine: KeyError.*similarity.py, line \d+"),
        (lambda own, other: sys.exit(), "SystemExit"),
        (lambda own, other: own.gradient, "no attribute 'gradient'"),
        (lambda own, other: own.drift_sketch.sort(), "read-only"),
        (lambda own, other: other.loss, "a loss that was not computed"),
        (lambda own, other: None, "returned NoneType instead of a number"),
        (lambda own, other: "0.5", "returned str instead"),
        (lambda own, other: 1j, "returned complex instead"),
        (lambda own, other: own.drift_sketch * other.drift_sketch, "returned ndarray instead"),
        (lambda own, other: np.log(-own.drift_sketch[0]), "returned nan"),
        (lambda own, other: math.inf, "returned inf"),
    ],
)
def test_a_faulty_function_ends_the_run_with_one_line(function, message):
    with pytest.raises(UserError, match=message) as refused:
        compare(function)
    assert "\n" not in refused.value.message and refused.value.hint


def _distance(own, other):
    return np.linalg.norm(own.drift_sketch - other.drift_sketch)


@pytest.mark.parametrize(
    ("function", "drift", "warning"),
    [
        (lambda own, other: 1 / float(_distance(own, other)), [3, 4], "raised ZeroDivisionError"),
        (lambda own, other: 1 / _distance(own, other), [3, 4], "returned inf"),
        (lambda own, other: -math.exp(_distance(own, other)), [1e5, 0], "raised OverflowError"),
        (lambda own, other: np.log(other.drift_sketch[0]), [-1, 0], "returned nan"),
        (lambda own, other: other.drift_sketch[0] > 0 or other.model, [0, 0], "reads model"),
    ],
)
def test_no_values_of_a_peer_end_the_run(function, drift, warning, caplog):
    odd = told([0, 0], drift)
    found = compare(function, {1: odd, 2: odd, 3: told([0, 2], [6, 8])})
    assert [math.isnan(found[j]) for j in (1, 2, 3)] == [True, True, False]
    assert caplog.text.count(warning) == 1


def test_a_peer_that_cannot_be_compared_is_a_stranger():
    similarity("mine")(_distance)
    matcher = matcher_with_bag([1, 2, 3])
    assert settle(matcher, {1: math.nan, 2: -5.0, 3: -5.0, 4: math.nan}) == [2, 3]
    assert matcher.bag == {2, 3}
    assert json.loads(json.dumps(matcher.notes, allow_nan=False))["incomparable"] == [1, 4]
    assert settle(matcher_with_bag(None), {1: math.nan, 2: -5.0}, t=1) == [2]


def test_the_bag_stays_when_nobody_can_be_compared():
    similarity("mine")(_distance)
    matcher = matcher_with_bag([1, 2])
    assert settle(matcher, dict.fromkeys(KNOWN, math.nan)) == [1, 2]


@pytest.mark.parametrize("origin", [0, -10])
@pytest.mark.parametrize("scale", [1e-300, 1e-7, 1, 1e7, 1e307])
def test_naem_and_its_notes_hold_at_any_scale_and_sign(scale, origin):
    similarity("mine")(_distance)
    values = (np.array([8.0, 9, 10, 9, 0, 1, 2, 1]) + origin) * scale
    matcher = matcher_with_bag([1, 2, 5])
    settle(matcher, dict(zip(KNOWN, values.tolist(), strict=True)))
    assert matcher.bag == {1, 2, 3, 4}
    notes = matcher.notes
    np.testing.assert_allclose([*notes["similarities"].values()], values, rtol=1e-3)
    expected = [[(mean + origin) * scale, math.sqrt(0.5) * scale, 0.5] for mean in (9, 1)]
    np.testing.assert_allclose(notes["gaussians"], expected, rtol=1e-2)


def test_naem_takes_the_largest_numbers_of_both_signs():
    most = sys.float_info.max
    found = fit_two_gaussians([most] * 3 + [-most] * 3, [True, False, False] * 2)
    assert np.isfinite([found.means, found.sigmas]).all()


def test_a_similarity_by_loss_gets_the_loss_and_nothing_else():
    similarity("mine", by_loss=True)(lambda own, other: -other.loss)
    matcher = matcher_with_bag([1])
    settle(matcher, {1: 4.0, 2: 0.5, 3: 0.0})  # as the round gives them: 1 / loss
    assert matcher.notes["similarities"] == {"1": -0.25, "2": -2.0}
    assert matcher.notes["incomparable"] == [3]
    registry._methods.pop("mine")
    similarity("mine", by_loss=True)(_distance)
    with pytest.raises(UserError, match=r"with by_loss it gets only other\.loss"):
        settle(matcher_with_bag([1]), {1: 4.0})


def test_privacy_refuses_losses_by_name_and_allows_updates():
    similarity("of-updates")(_distance)
    similarity("of-losses", by_loss=True)(lambda own, other: -other.loss)
    check_plan(Plan(n=8, method="of-updates", privacy={"noise": 1.0}))
    with pytest.raises(UserError, match="privacy: of-losses chooses by losses"):
        check_plan(Plan(n=8, method="of-losses", privacy={"noise": 1.0}))


@pytest.mark.parametrize("by_loss", [False, True])
@pytest.mark.parametrize("matching", [{}, {"ema": 0.5, "merge": "bag"}, {"proximal": 0.1}])
def test_reports_know_the_stages_and_the_digest_stays(by_loss, matching):
    table = {"n": 20, "matching": matching, "partition": {"kind": "rotation", "clusters": 2}}
    plan = Plan(method="mine", **table)
    digest = plan.digest
    assert stage_one(plan) is None
    similarity("mine", by_loss=by_loss)(_distance)
    assert plan.digest == Plan(method="mine", **table).digest == digest
    assert stage_one(plan) == stage_one(Plan(method="panm-grad", **table)) is not None


@pytest.mark.parametrize(
    ("name", "function", "message"),
    [
        (_distance, _distance, "needs the name of its method"),
        ("cfl", _distance, "cfl is a built-in method"),
        ("taken", _distance, "there is a method taken already"),
        ("mine", lambda own: 1.0, "no function of two peers"),
    ],
)
def test_what_cannot_be_registered(name, function, message):
    similarity("taken")(lambda own, other: 1.0)
    with pytest.raises(UserError, match=message):
        similarity(name)(function)


CELL = """
@similarity("mine")
def closeness(own, other):
    return {}
"""
ADOPT = """
import pickle, sys
import numpy as np
from peer.matching.base import Evidence
from peer.matching.registry import adopt_methods
from peer.plan import Plan
adopt_methods(pickle.loads(sys.stdin.buffer.read()))
from peer.rounds import rules
plan, told = Plan(n=2, method="mine"), rules.GradientEvidence(*np.ones((2, 4), np.float32))
print(plan.traits.search, rules.similarities(plan, Evidence.GRADIENT, told, [(1, told)]))
"""


@pytest.mark.ci
def test_a_cell_may_run_again_and_its_last_function_reaches_another_process():
    notebook = {"__name__": "__main__", "similarity": similarity}
    for value in (1, 2):
        exec(CELL.format(value), notebook)
    sent = cloudpickle.dumps({"mine": registry.own_methods()["mine"]})
    command = [sys.executable, "-c", ADOPT]
    done = subprocess.run(command, input=sent, capture_output=True, timeout=120, check=False)
    assert done.stdout.decode().strip() == "nsmc {1: 2.0}", done.stderr.decode()
