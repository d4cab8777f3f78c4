"""The matcher of `auto`, on losses that the test gives it."""

import json
from dataclasses import replace

import numpy as np
import pytest

from peer import Plan
from peer.matching.base import MatcherSettings, PulledModels
from peer.matching.panm.matcher import PanmGrad
from peer.matching.registry import create_matcher


def settings_of(n, rounds=30):
    return MatcherSettings.from_plan(Plan(n=n, rounds=rounds, method="auto"), 0)


def play(matcher, n, loss, rounds, own=0.5):
    """Return the peers that peer 0 hears and averages with in each round; `loss(j, t)`."""
    known, heard, averaged = range(1, n), [], []
    for t in rounds:
        rng = np.random.default_rng(t)
        heard.append(matcher.candidates(t, known, rng))
        losses = {j: loss(j, t) * rng.uniform(0.95, 1.05) for j in heard[-1]} | {0: own}
        chosen = matcher.settle(t, known, {j: 1 / losses[j] for j in heard[-1]}, rng)
        pulled = PulledModels(chosen, [], losses.get, lambda _: [], list)
        averaged.append(matcher.weigh(pulled, rng).neighbours)
    return heard, averaged


@pytest.mark.parametrize(("n", "clusters"), [(2, 1), (4, 2), (8, 2), (40, 4), (40, 20)])
def test_the_bag_is_the_cluster_whatever_its_size(n, clusters):
    matcher = create_matcher("auto", settings_of(n))
    _, averaged = play(matcher, n, lambda j, _: 2.0 if j % clusters else 0.5, range(1, 31))
    cluster = set(range(clusters, n, clusters))
    assert matcher.bag == cluster
    assert set(averaged[-1]) == cluster  # it merges
    assert all(set(own) <= cluster for own in averaged)


def test_a_round_costs_no_more_among_a_thousand():
    matcher = create_matcher("auto", settings_of(1000))
    heard, _ = play(matcher, 1000, lambda j, _: 2.0 if j % 4 else 0.5, range(1, 28))
    assert max(map(len, heard)) == 6 + 3
    assert len(matcher.bag) > 15
    assert not any(j % 4 for j in matcher.bag)


def test_a_peer_unlike_all_stays_alone():
    matcher = create_matcher("auto", settings_of(8))
    _, averaged = play(matcher, 8, lambda *_: 2.0, range(1, 31))
    assert (any(averaged), matcher.bag, matcher.is_unlike_all) == (False, set(), True)


def test_a_member_that_turns_is_never_averaged_with_again():
    matcher = create_matcher("auto", settings_of(9))
    _, averaged = play(matcher, 9, lambda j, t: 5.0 if j == 3 and t >= 28 else 0.5, range(1, 31))
    assert any(3 in own for own in averaged[:27])
    assert not any(3 in own for own in averaged[27:])


def test_it_follows_drift():
    matcher = create_matcher("auto", settings_of(12, rounds=60))
    play(matcher, 12, lambda j, t: 0.5 if j % 2 == (t > 35) else 3.0, range(1, 61), own=0.6)
    assert matcher.bag == set(range(1, 12, 2))


def test_it_searches_only_once_the_losses_tell_something():
    matcher, known = create_matcher("auto", settings_of(24)), range(1, 24)
    for t in range(1, 22):
        rng = np.random.default_rng(t)
        heard = matcher.candidates(t, known, rng)
        matcher.settle(
            t, known, {j: 1 / (2.3 + j * (1e-4 if t < 21 else 0.01)) for j in heard}, rng
        )
        assert matcher.notes["stage"] == ("everybody" if t < 21 else "nsmc")


@pytest.mark.parametrize("t", [2, 8, 14, 25])
def test_it_goes_on_from_its_state(t):
    def loss(j, _):
        return 2.0 if j % 3 else 0.5

    first, second = (create_matcher("auto", settings_of(30)) for _ in range(2))
    play(first, 30, loss, range(1, t))
    second.restore(json.loads(json.dumps(first.state())))
    assert play(second, 30, loss, range(t, 31)) == play(first, 30, loss, range(t, 31))


def test_with_privacy_it_looks_at_no_loss():
    assert isinstance(
        create_matcher("auto", replace(settings_of(4), private=True, merge=None)), PanmGrad
    )
