"""Methods with weights of their own, merging at the end, and who pushes to whom."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import product
from typing import Any

import numpy as np
import pytest

from peer.matching.base import Evidence, Matcher, MatcherSettings
from peer.matching.panm.similarity import GradientEvidence
from peer.matching.registry import create_matcher
from peer.matching.rivals.dac import TAU, temperature
from peer.matching.rivals.pfedgraph import LAMBDA, collaboration_weights, project
from peer.plan import Plan
from peer.rounds import rules
from simulations.engine.sharded import ShardedEngine
from simulations.populations.reference import ReferencePopulation
from simulations.running.run import changed
from tests.simulations.engine.test_sharded import LocalShards
from tests.support.pulled import pulled
from tests.support.stacked import Laboratory

SETTINGS = MatcherSettings(index=0, n=6, seed=3, l=3, k=2, t1=2, tau=1, rounds=10)


def rng() -> np.random.Generator:
    return np.random.default_rng(0)


def shares_of(matcher: Matcher, arrived: list[int]) -> Mapping[int, float] | None:
    return rules.choose(Plan(n=12), matcher, 0, 1, pulled(dict.fromkeys(arrived, 0.0))).weights


def test_the_projection_is_the_nearest_point_of_the_simplex() -> None:
    grid = [np.array(p) / 40 for p in product(range(41), repeat=3) if sum(p) == 40]
    for seed in range(20):
        point = np.random.default_rng(seed).normal(0, 1, 3)
        found = project(point)
        assert found.sum() == pytest.approx(1.0)
        assert found.min() >= 0
        best = min(float(np.sum((own - point) ** 2)) for own in grid)
        assert float(np.sum((found - point) ** 2)) <= best + 1e-12


def test_collaboration_weights_minimise_the_papers_objective() -> None:
    s = [0.9, 0.1]
    weights = collaboration_weights(s)

    def objective(w: np.ndarray[Any, Any]) -> float:
        return LAMBDA * float(np.sum((w - 1 / 3) ** 2)) - float(w @ np.array([1.0, *s]))

    grid = [np.array(p) / 60 for p in product(range(61), repeat=3) if sum(p) == 60]
    assert objective(weights) <= min(map(objective, grid)) + 1e-12
    assert weights[0] > weights[1] > weights[2]


def test_pfedgraph_leaves_strangers_out() -> None:
    peer = create_matcher("pfedgraph", SETTINGS)
    assert peer.candidates(1, [1, 2, 3, 4, 5], rng()) == [1, 2, 3, 4, 5]
    similarities = {1: 0.95, 2: 0.9, 3: -0.9, 4: -0.8, 5: -1.0}
    assert peer.settle(1, [1, 2, 3, 4, 5], similarities, rng()) == [1, 2] == sorted(peer.bag)
    shares = shares_of(peer, [1, 2])
    assert shares is not None
    assert sum(shares.values()) == pytest.approx(1.0)
    assert shares[rules.OWN_WEIGHT] == shares[1] > shares[2]  # 0.95 counts as 1, and 0.9 does not


def test_pfedgraph_panm_rounds_no_similarity() -> None:
    peer = create_matcher("pfedgraph-panm", SETTINGS)
    peer.settle(1, [1, 2], {1: 0.95, 2: 0.9}, rng())
    # 1 / 3 + (s - mean of s) / (2 lambda)
    expected = {rules.OWN_WEIGHT: 1 / 3 + 1 / 32, 1: 1 / 3, 2: 1 / 3 - 1 / 32}
    assert shares_of(peer, [1, 2]) == pytest.approx(expected)


@pytest.mark.parametrize("evidence", ["sketch", "exact"])
@pytest.mark.parametrize(("method", "expected"), [("pfedgraph", 0.6), ("pfedgraph-panm", -0.2)])
def test_pfedgraph_compares_h_alone(method: str, expected: float, evidence: str) -> None:
    x, y = np.array([[1, 0], [3, 4]], np.float32)
    own, other = GradientEvidence(g=x, h=x), GradientEvidence(g=-x, h=y)
    plan = make_plan(method, evidence=evidence)
    found = rules.similarities(plan, Evidence.GRADIENT, own, [(1, other)])
    assert found == {1: pytest.approx(expected)}


def test_pfedgraph_has_the_digests_and_states_of_release_5db6c07() -> None:
    plan = Plan(n=6, method="pfedgraph")
    assert plan.digest == "e5aba12b1e11df6fb2a79480e73c62e1"
    assert changed(plan, {"matching.alpha": 0.25}).digest == "e88188649595c41dab0e9a8e4d4c2e55"
    peer = create_matcher("pfedgraph", SETTINGS)
    peer.restore({"neighbours": [1, 4]})
    assert peer.bag == {1, 4}


def test_a_method_without_weights_has_no_shares() -> None:
    assert shares_of(create_matcher("random", SETTINGS), [1]) is None


@pytest.mark.parametrize(("merge", "whom"), [("bag", [1, 3, 4]), ("all", [1, 2, 3, 4, 5])])
def test_the_last_rounds_merge(merge: str, whom: list[int]) -> None:
    settings = replace(SETTINGS, merge=merge, merge_rounds=2)
    peer: Matcher = create_matcher("panm-grad", settings)
    peer.restore({"neighbours": [1, 3], "searches": 2, "bag": [1, 3, 4]})
    assert len(peer.settle(8, [1, 2, 3, 4, 5], {}, rng())) == 2
    assert peer.notes == {}
    for t in (9, 10):
        assert peer.settle(t, [1, 2, 3, 4, 5], {}, rng()) == whom
        assert peer.notes == {"merged": True}
    assert peer.settle(10, [2, 4], {}, rng()) == [j for j in whom if j in (2, 4)]
    assert peer.bag == {1, 3, 4}


def test_a_push_reaches_k_others_and_all_agree_on_whom() -> None:
    n, k = 12, 3
    peers = [
        create_matcher("epidemic", replace(SETTINGS, index=i, n=n, k=k, seed=5)) for i in range(n)
    ]
    for t in (1, 2):
        reached = [
            peer.settle(t, [j for j in range(n) if j != i], {}, rng())
            for i, peer in enumerate(peers)
        ]
        pushes = [sum(j in own for own in reached) for j in range(n)]
        assert pushes == [k] * n
    assert reached != [
        peer.settle(1, [j for j in range(n) if j != i], {}, rng()) for i, peer in enumerate(peers)
    ]


def test_the_graph_of_dpsgd_is_symmetric_and_its_weights_keep_the_mean() -> None:
    n, everybody = 12, set(range(12))
    peers = [
        create_matcher("dpsgd", replace(SETTINGS, index=i, n=n, k=4, seed=5)) for i in range(n)
    ]
    weights = np.zeros((n, n))
    for i, peer in enumerate(peers):
        assert peer.settle(1, sorted(everybody - {i}), {}, rng()) == sorted(peer.bag)
        for j, share in (getattr(peer, "weights", None) or {}).items():
            weights[i, j] = share
    assert weights == pytest.approx(weights.T)
    assert weights.sum(axis=1) == pytest.approx(np.ones(n))
    assert weights.min() >= 0
    assert 3 <= np.count_nonzero(weights) / n - 1 <= 5
    # A neighbour that is away leaves its weight to the peer itself.
    gone = min(peers[0].bag)
    peers[0].settle(2, sorted(everybody - {0, gone}), {}, rng())
    shares = shares_of(peers[0], sorted(peers[0].bag - {gone}))
    assert shares is not None
    assert shares[rules.OWN_WEIGHT] == pytest.approx(weights[0, 0] + weights[0, gone])


def test_dac_draws_by_similarity_the_more_strictly_the_later() -> None:
    assert temperature(1) == pytest.approx(1.0)
    assert temperature(100) == pytest.approx(TAU + 1)
    peer = create_matcher("dac", replace(SETTINGS, k=1))
    peer.restore({"neighbours": [], "met": [[1, 0.5], [2, 0.2], [3, 0.5], [4, 0.2], [5, 0.2]]})
    for t, strangers in ((1, (480, 620)), (60, (0, 1))):
        draws = [
            peer.candidates(t, [1, 2, 3, 4, 5], np.random.default_rng([t, draw]))[0]
            for draw in range(1000)
        ]
        # At first 3 exp(.2) / (3 exp(.2) + 2 exp(.5)) = .526 of the draws.
        assert strangers[0] <= sum(j in (2, 4, 5) for j in draws) <= strangers[1]
    assert peer.settle(60, [1, 2, 3], {2: 0.1}, rng()) == [2]


def make_plan(method: str, **matching: Any) -> Plan:
    return Plan.model_validate(
        {
            "n": 6,
            "rounds": 5,
            "method": method,
            "matching": {"l": 3, "k": 2, "t1": 2, "tau": 1, **matching},
            "partition": {
                "kind": "rotation", "clusters": 2, "train_per_peer": 24, "test_per_peer": 40,
            },
            "training": {"batch": 8},
        }
    )  # fmt: skip


@pytest.mark.ci("pfedgraph", "panm-grad-merge-outer_momentum", "dpsgd", "random-ema")
@pytest.mark.parametrize(
    "plan",
    [
        make_plan("pfedgraph"),
        make_plan("pfedgraph", merge="all", merge_rounds=1, evidence="exact"),
        make_plan("pfedgraph-panm"),
        make_plan("epidemic"),
        make_plan("panm-grad", merge="bag", merge_rounds=2, outer_momentum=0.5),
        changed(make_plan("kith"), {"network.quantisation": 0}),
        make_plan("dpsgd"),
        make_plan("dac"),
        make_plan("ditto"),
        make_plan("fedfomo"),
        make_plan("dpfl"),
        make_plan("random", ema=0.7),
    ],
    ids=lambda plan: "-".join([plan.method, *plan.options]),
)
def test_the_laboratory_and_shards_average_as_the_reference_does(plan: Plan) -> None:
    reference = ReferencePopulation(plan, plan.method)
    expected = list(reference.run())
    for exact in (True, False):
        calls = LocalShards(plan, (0, 2, 6), exact=exact)
        sharded = ShardedEngine(plan, calls, exact=exact)
        for engine in (sharded, None):
            with Laboratory(plan, plan.method, workers=0, exact=exact, engine=engine) as population:
                rows = list(population.run())
                assert [[row["neighbours"] for row in own] for own in rows] == [
                    [row["neighbours"] for row in own] for own in expected
                ]
                models = np.stack(list(population.exported))
                if exact:
                    assert rows == expected
                    assert np.array_equal(models, np.stack(reference.exported))
                else:
                    assert np.allclose(models, np.stack(reference.exported), atol=1e-3)
        sharded.close()


def test_plans_without_merging_keep_their_digest() -> None:
    plan = make_plan("panm-grad")
    assert plan.digest == make_plan("panm-grad", merge_rounds=7).digest
    assert plan.digest != make_plan("panm-grad", merge="bag").digest
