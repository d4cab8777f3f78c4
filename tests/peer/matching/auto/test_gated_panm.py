"""Tailored `auto` leaves peers on evidence only, whatever the measure and the number of samples.

`pytest -s -m '' tests/peer/matching/auto/test_gated_panm.py -k false_groups` prints the rates.
"""

from dataclasses import replace

import numpy as np
import pytest

from peer.base.blocks import BLOCK
from peer.base.contrast import Contrast
from peer.matching.abilities import Networks
from peer.matching.auto.borders import Group
from peer.matching.auto.gated_panm import GatedPanm
from peer.matching.auto.geometry import STRAY, Geometry
from peer.matching.auto.harm import blown_up
from peer.matching.base import MatcherSettings, PulledModels
from peer.matching.indices import others
from peer.matching.panm.similarity import cosine
from tests.peer.matching.auto.small_fleet import TASKS, Fleet, plan_of

MOST_FALSE = 0.05
SIZES = {
    "4 of 20": [20] * 4,
    "8 of 40": [40] * 8,
    "8 of 500": [500] * 8,
    "4 of 20,000": [20_000] * 4,
    "32 of 40": [40] * 32,
    "100 of 20": [20] * 100,
    "one is 50 times as large": [60] * 4 + [3000],
}


def false_groups(counts, seeds, task):
    return sum(len(Fleet(counts, seed, task).final_groups()) > 1 for seed in seeds)


@pytest.mark.ci
@pytest.mark.parametrize("task", TASKS)
def test_sites_of_one_distribution_form_no_groups(task):
    assert not false_groups(SIZES["4 of 20"], [0], task)
    assert not false_groups([40, 60, 200, 500], [1], task)


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("sizes", SIZES)
def test_at_most_one_fleet_in_twenty_has_false_groups(sizes, task):
    runs = 20 if len(SIZES[sizes]) > 8 else 60
    count = false_groups(SIZES[sizes], range(runs), task)
    print(f"{sizes}, {task}: groups in {count} of {runs} runs")
    assert count <= MOST_FALSE * runs


@pytest.mark.ci
@pytest.mark.parametrize("task", TASKS)
def test_conflicting_labels_are_found_with_few_samples(task):
    assert Fleet([40] * 6, 0, task, conflicting={1, 2, 5}).final_groups() == ((0, 3, 4), (1, 2, 5))


@pytest.mark.ci("classification-0", "regression-0")
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("task", TASKS)
def test_a_site_that_is_like_nobody_leaves_all_others(task, seed):
    fleet = Fleet([40] * 6, seed, task, conflicting={4})
    assert fleet.final_groups() == ((0, 1, 2, 3, 5), (4,))
    assert fleet.matchers[4].apart == {0, 1, 2, 3, 5}


@pytest.mark.ci("none-classification", "conflict-regression")
@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize(
    ("conflicting", "bag"), [((), {1, 2, 3}), ((1, 2), {3})], ids=["none", "conflict"]
)
def test_many_samples_show_a_conflict_and_invent_none(task, conflicting, bag):
    fleet = Fleet([20_000] * 4, 0, task, conflicting)
    fleet.rounds(7)
    assert fleet.matchers[0].bag == bag


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("samples", [40, 20_000])
def test_nine_of_ten_conflicts_end_in_their_very_groups(samples, task):
    fleets = (Fleet([samples] * 8, seed, task, conflicting={1, 3, 5, 7}) for seed in range(10))
    assert sum(fleet.final_groups() == ((0, 2, 4, 6), (1, 3, 5, 7)) for fleet in fleets) >= 9


@pytest.mark.ci("classification")
@pytest.mark.parametrize("task", TASKS)
def test_the_unit_and_the_zero_of_the_measure_change_no_decision(task):
    def decisions(factor, shift):
        fleet = Fleet([30] * 5, 1, task, {1, 3}, lambda losses: factor * losses + shift)
        return [[(row["bag"], row["neighbours"]) for row in rows] for rows in fleet.rounds(7)]

    usual = decisions(1, 0)
    assert usual[-1][1][0] == [3]
    assert decisions(1e-6, 0) == decisions(1e4, -3e6) == usual


@pytest.mark.ci
@pytest.mark.parametrize(("t", "pulls"), [(1, 7), (12, 3)], ids=["round 1", "between searches"])
def test_nobody_averages_with_a_stray(t, pulls):
    fleet = Fleet([200] * 8)
    fleet.learners[7].faults = dict.fromkeys(range(t, t + 2), 2)
    rounds = [rows[:7] for rows in fleet.rounds(t + 1)[t - 1 :]]
    assert max(len(row["neighbours"]) for row in rounds[0]) <= pulls
    assert not any(7 in row["neighbours"] for rows in rounds for row in rows)
    assert sum(7 in matcher.apart for matcher in fleet.matchers) >= pulls


def blind_pull(models, **facts):
    """Return peer 0's answer to `Pull` where nothing measures a network."""
    networks = Networks(np.float32(models).__getitem__, contrast=lambda *_: Contrast(0, 0), **facts)

    def losses(compared):
        return [1.0] * len(compared)

    return PulledModels([*range(1, len(models))], [], networks, losses, losses)


@pytest.mark.parametrize("seed", range(3))
def test_the_cosines_are_those_of_the_updates_from_the_mean(seed):
    weights = BLOCK + 7
    models = np.float32(100 + np.random.default_rng(seed).normal(size=(6, weights + 5)))
    geometry = Geometry(dict(enumerate(models)), 2, weights)
    heard = np.float64(models[[2, 0, 4, 5], :weights])
    own, *updates = heard - heard.mean(axis=0)
    assert geometry.cosines([0, 4, 5]) == pytest.approx([cosine(own, other) for other in updates])


def test_nsmc_keeps_the_most_similar_peers_in_stage_1_also_after_a_restart():
    settings = MatcherSettings.from_plan(plan_of(40), 0)
    matcher, rng = GatedPanm(settings), np.random.default_rng(0)
    models = rng.normal(size=(40, 200))
    models[::4] += rng.normal(size=200)
    alike = {*range(4, 40, 4)}
    for t in range(1, 7):
        pulled = matcher.settle(t, others(40, 0), {}, rng)
        choice = matcher.weigh(blind_pull(models)._replace(accepted=pulled), rng)
        assert choice.neighbours == pulled  # being less similar is no evidence of harm
        state, matcher = matcher.state(), GatedPanm(settings)
        matcher.restore(state)
    assert len(alike.intersection(state["nearest"])) == settings.k
    assert {*state["nearest"]} <= {*matcher.settle(10, others(40, 0), {}, rng)}


@pytest.mark.parametrize("n", [2, 3, 8])
def test_a_network_that_has_blown_up_is_left_without_any_measure(n):
    matcher = GatedPanm(MatcherSettings.from_plan(plan_of(n), 0))
    rng = np.random.default_rng(n)
    models = rng.normal(size=(n, 50))
    models[1] *= 1000
    matcher.settle(1, others(n, 0), {}, rng)
    assert matcher.weigh(blind_pull(models), rng).neighbours == [*range(2, n)]
    assert matcher.apart == {1}


@pytest.mark.parametrize(("times_as_large", "reach"), [(1, STRAY), (5, 5 * STRAY), (50, 100)])
def test_a_stray_that_passes_its_test_moves_the_mean_no_more_than_its_size_explains(
    times_as_large, reach
):
    matcher, rng = GatedPanm(MatcherSettings.from_plan(plan_of(8), 0)), np.random.default_rng(0)
    models = 1000 + np.eye(8) / np.sqrt(2)  # each at a distance of 1 from the others
    models[7, 7] += 99.3
    samples = dict.fromkeys(range(7), 40) | {7: 40 * times_as_large}
    matcher.settle(1, others(8, 0), {}, rng)
    assert matcher.weigh(blind_pull(models, samples=samples), rng).neighbours == [*range(1, 8)]
    assert matcher.damping.keys() <= {7}
    assert 100 * matcher.damping.get(7, 1) == pytest.approx(reach, rel=0.01)


def test_the_only_peer_that_has_trained_keeps_its_weight():
    matcher, rng = GatedPanm(MatcherSettings.from_plan(plan_of(5), 0)), np.random.default_rng(0)
    models = np.ones((5, 10))
    models[4] += 0.1
    matcher.settle(1, others(5, 0), {}, rng)
    assert 4 in matcher.weigh(blind_pull(models), rng).neighbours
    assert not matcher.damping


def test_huge_statistics_count_only_where_the_measure_reads_them():
    models = [[1, 1, 1], [1, 2, 9], [2, 1, 1e6], [1, 1, 2]]
    assert blown_up(blind_pull(models, trainable=2, read_statistics=True), 0) == [2]
    assert blown_up(blind_pull(models, trainable=2), 0) == []
    assert blown_up(blind_pull([[0, 0], [1, 1]], read_statistics=True, trainable=2), 0) == []


@pytest.mark.ci
@pytest.mark.parametrize("n", [8, 9, 32, 100, 1000])
@pytest.mark.parametrize(("k", "more"), [(3, 6), (1, 1), (5, 2)])
def test_no_round_pulls_more_than_k_plus_l_networks(n, k, more):
    rng = np.random.default_rng([n, k])
    usual = replace(MatcherSettings.from_plan(plan_of(n), 0), k=k, l=more)
    for settings in (usual, replace(usual, merge_rounds=20)):
        for t in range(1, settings.rounds + 1):
            # Each other peer is in the bag, apart, a donor, or unknown. Some kinds may be missing.
            kinds = rng.choice(rng.choice(4, 3), n - 1)
            bag, apart, donors = ((1 + np.flatnonzero(kinds == kind)).tolist() for kind in range(3))
            state = {"bag": bag, "apart": apart + donors, "donors": donors, "refused": []}
            state["nearest"] = bag[:k] if rng.random() < 0.8 else []
            matcher = GatedPanm(settings)
            conference = matcher.state()["conference"]
            if apart and rng.random() < 0.5:  # they are beyond a border, which may be on trial
                group = Group({*apart}, int(rng.choice([0, t])), int(rng.choice([0, t])))
                state["apart"], conference["groups"] = donors, [group.state()]
            state |= {"alone": 0, "conference": conference}
            matcher.restore(state | {"unsettled": rng.random() < 0.2})
            pulled = matcher.settle(t, range(1, n), {}, rng)
            assert len({*pulled} - {0}) == len(pulled) <= k + more
