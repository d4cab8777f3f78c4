"""The weights of a blend, and what false summaries can do to them."""

import numpy as np
import pytest

from peer.errors import ProtocolError
from peer.learning.blend.summary import BASIC, ErrorSummary, pool, summarise
from peer.learning.blend.weighing.weights import LEAST_WEIGHT, SUMS, best_of, blend_weights
from peer.network.wire.messages import Summary
from peer.rounds.summary_messages import from_wire, to_wire
from simulations.populations.attacks import false_summary

ALL = range(4)


def summary(rng, rows, spreads=(2.0, 2.0, 1.0, 0.3)):
    errors = [rng.normal(scale=spread, size=(rows, 1)) for spread in spreads]
    return summarise(dict(zip(BASIC, errors, strict=False)))


def test_independent_errors_are_weighed_by_their_precision():
    found = blend_weights(summary(np.random.default_rng(0), 2000, (9, 9, 1, 2)), None, ALL)
    np.testing.assert_allclose(found, [0, 0, 0.8, 0.2], atol=0.03)


@pytest.mark.parametrize("seed", range(30))
def test_weights_are_on_the_simplex_of_those_allowed(seed):
    rng = np.random.default_rng(seed)
    own = summary(rng, rng.integers(0, 8), rng.exponential(size=4))
    allowed = sorted(rng.choice(4, rng.integers(1, 5), replace=False))
    found = blend_weights(own, None, allowed)
    assert found[allowed].sum() == pytest.approx(1)
    assert all(weight == 0 or weight >= LEAST_WEIGHT for weight in found)


def test_without_evidence_the_federated_model_is_all():
    assert blend_weights(summary(np.random.default_rng(0), 0), None, ALL).tolist() == [1, 0, 0, 0]


def test_candidates_that_hardly_differ_yet_leave_it_to_the_federated_ones():
    rng = np.random.default_rng(0)
    common = rng.normal(size=(60, 1))
    own = summarise({name: common + 1e-3 * rng.normal(size=(60, 1)) for name in BASIC[:4]})
    np.testing.assert_allclose(blend_weights(own, None, ALL), [0.5, 0.5, 0, 0], atol=0.02)


def test_a_small_site_borrows_and_a_large_one_decides_itself():
    rng = np.random.default_rng(1)
    pooled, unusual = pool(summary(rng, 20) for _ in range(20)), (0.1, 2.0, 1.0, 0.6)
    assert best_of(summary(rng, 3, unusual), pooled, ALL) == 3
    assert best_of(summary(rng, 2000, unusual), pooled, ALL) == 0


@pytest.mark.parametrize(("extra", "low", "high"), [(0.0, 0.5, 1.0), (0.3, 0.0, 0.0)])
def test_weights_lean_to_the_sums_unless_a_network_is_clearly_better(extra, low, high):
    rng = np.random.default_rng(0)
    noise = rng.normal(scale=0.35, size=(400, 1))
    spreads = {"federated": 0.0, "network": 0.3, SUMS: extra}
    own = summarise({n: noise + rng.normal(scale=s, size=(400, 1)) for n, s in spreads.items()})
    found = blend_weights(own, None, range(3), wary=True)
    assert low <= found[2] <= high
    assert found[0] + found[2] == pytest.approx(1)


def test_a_sites_own_rows_have_a_veto():
    rng = np.random.default_rng(1)
    pooled, ruined = pool(summary(rng, 20) for _ in range(20)), summary(rng, 10, (2, 2, 0.2, 1.5))
    assert blend_weights(ruined, pooled, ALL)[2] > 0.8
    assert best_of(ruined, pooled, ALL) == 2


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("scale", [1e-3, 1, 1e6])
def test_a_fifth_of_liars_hardly_moves_the_weights(seed, scale):
    rng = np.random.default_rng(seed)
    honest = [summary(rng, 12) for _ in range(20)]
    lies = [false_summary(own) for own in honest[16:]]
    for lie in lies:
        lie.values[1:] *= scale
    expected = blend_weights(honest[0], pool(honest), ALL)
    found = blend_weights(honest[0], pool(honest[:16] + lies), ALL)
    assert found[3] >= min(0.6, expected[3])


def test_impossible_summaries_are_dropped():
    good = summary(np.random.default_rng(0), 5)
    assert np.array_equal(from_wire(Summary(**to_wire(good))).values, good.values)
    assert from_wire(Summary(**to_wire(None))) is None
    negative, askew, few = (good.values.copy() for _ in range(3))
    negative[1], askew[2], few[0] = -5, 7, 1
    for bad in (negative, askew, few, good.values[:-1], good.values * np.nan, good.values[:1]):
        assert pool([ErrorSummary(good.names, bad)]) is None
    sent = [to_wire(ErrorSummary(good.names, bad)) for bad in (negative, few, good.values * np.nan)]
    errors = to_wire(good)["errors_by_candidate"]
    too_short = errors | {good.names[-1]: errors[good.names[-1]][:-1]}
    sent += [{"rows": 5, "errors_by_candidate": bad} for bad in (too_short, {})]
    for fields in (*sent, {"errors_by_candidate": errors}):
        with pytest.raises(ProtocolError):
            from_wire(Summary.model_construct(**fields))
    smaller = summary(np.random.default_rng(0), 5, (1, 1))
    assert pool([good, smaller, good]).names == good.names


@pytest.mark.parametrize(("rows", "error"), [(1e30, 1.0), (10, 1e30)])
def test_a_summary_that_could_not_be_passed_on_is_refused(rows, error):
    # In float32, 1e30 is rounded to above the limit of a message.
    errors = {"federated": (error,), "tuned-lightly": (0.0, error)}
    with pytest.raises(ProtocolError):
        from_wire(Summary(rows=rows, errors_by_candidate=errors))
