"""When the default rule of CFL postpones its first split, on updates whose angles are known."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from bootstrap.methods.cfl.server import Attempt, ClusteredServer
from bootstrap.methods.cfl.split import deadline
from bootstrap.methods.cfl.tree import ParameterTree
from bootstrap.methods.cfl.tree_store import INDEX, TreeStore
from bootstrap.methods.exchanges import ClusterRounds
from peer.base.files import formats
from peer.base.files.checksummed import read_fields, write_fields
from peer.learning.learner import Vector
from peer.plan import CflPlan, Plan
from tests.support.parameter_trees import leaves_of, members_at

N, SIZE = 10, 12
EVEN, ODD = [0, 2, 4, 6, 8], [1, 3, 5, 7, 9]
CONFIRMED = 4
"""The first round has the largest mean update, and the next three agree on the cut."""

Updates = dict[int, Vector]


def updates(
    t: int,
    common: float = 0.5,
    side: float = 1.0,
    own: float = 1.2,
    peers: Iterable[int] = range(N),
) -> Updates:
    """Return updates of three orthogonal parts: that of all, of a peer's cluster, and its own."""
    vectors = np.zeros((N, SIZE), dtype=np.float32)
    vectors[:, 0] = 2.0 if t == 1 else common
    vectors[EVEN, 1], vectors[ODD, 1] = side, -side
    vectors[:, 2:] = own * np.eye(N)
    return {i: vectors[i] for i in peers}


def server(tree: ParameterTree | None = None, **keys: Any) -> ClusteredServer:
    plan = Plan.model_validate({"n": N, "method": "cfl", "rounds": 60} | keys)
    tree = tree or ParameterTree.planted(SIZE, SIZE)
    for i in range(N):
        tree.admit(i)
    return ClusterRounds(plan, tree).server


def until_split(cfl: ClusteredServer, of_round: Callable[[int], Updates]) -> list[Attempt]:
    attempts: list[Attempt] = []
    for t in range(1, 200):
        attempts += cfl.step(t, of_round(t))
        if attempts[-1].children:
            assert sorted(members_at(cfl.tree, v) for v in (1, 2)) == [EVEN, ODD]
            return attempts
    raise AssertionError("there was no split")


@pytest.mark.parametrize(("rounds", "last"), [(15, 0), (40, 0), (60, 20), (150, 110), (400, 300)])
def test_the_clusters_keep_forty_rounds_and_a_quarter(rounds: int, last: int) -> None:
    assert deadline(CflPlan(), rounds) == last
    assert deadline(CflPlan(rule="paper"), rounds) == 0


@pytest.mark.parametrize(
    ("keys", "t"),
    [
        ({}, 21),
        ({"until": "open"}, 21),
        ({"until": 500}, 21),
        ({"rounds": 15}, CONFIRMED),
        ({"cfl": {"eps1": 0.6}}, CONFIRMED),
    ],
)
def test_a_model_that_learns_on_is_split_after_the_deadline(keys: dict[str, Any], t: int) -> None:
    attempts = until_split(server(**keys), updates)
    assert len(attempts) == t
    waiting = [attempt.why_not for attempt in attempts[CONFIRMED - 1 : -1]]
    assert waiting == ["the common model still learns"] * (t - CONFIRMED)


@pytest.mark.parametrize(
    "change",
    [{"common": -0.5}, {"common": 0.2, "side": 0.4, "own": 0.5}, {"own": 0.5}],
    ids=["turns back", "has no strength", "members agree"],
)
def test_the_wait_ends_in_the_round_in_which_its_reason_does(change: dict[str, Any]) -> None:
    attempts = until_split(server(), lambda t: updates(t) if t < 9 else updates(t, **change))
    assert len(attempts) == 9


def test_members_that_agree_wait_only_while_the_mean_is_large() -> None:
    assert len(until_split(server(), lambda t: updates(t, own=0.1))) == CONFIRMED
    fast = until_split(server(), lambda t: updates(t, 1.5 if t < 9 else 0.5, side=5, own=0.1))
    assert len(fast) == 9


def test_a_cut_holds_though_its_contrast_has_faded() -> None:
    attempts = until_split(server(), lambda t: updates(t, side=1.0 if t < 9 else 0.0))
    assert len(attempts) == 21
    assert attempts[-1].evidence is not None
    assert attempts[-1].evidence.within[0] == pytest.approx(attempts[-1].evidence.across)


@pytest.mark.parametrize(("rounds", "clusters"), [(60, 3), (40, 2)])
def test_only_after_a_wait_one_certain_half_needs_less_contrast(rounds: int, clusters: int) -> None:
    cfl = server(rounds=rounds)
    t = len(until_split(cfl, updates))
    # Peers 0, 2 and 4 have a cosine of 0.35, which is a contrast of 0.6; 6 and 8 have one of 0.2.
    vectors = np.eye(N, SIZE, 2, dtype=np.float32)
    vectors[[0, 2, 4], 0] = np.sqrt(0.35 / 0.65)
    vectors[[6, 8], 1] = 0.5
    vectors[8, 0] = 0.005  # so that only the first half is certain
    for later in range(t + 1, t + 4):
        cfl.step(later, {i: vectors[i] for i in EVEN})
    assert len(leaves_of(cfl.tree)) == clusters


def test_who_came_during_the_wait_joins_the_half_that_it_resembles() -> None:
    *_, split = until_split(server(), lambda t: updates(t, peers=range(8 if t < 9 else N)))
    assert split.evidence is not None
    assert (split.t, split.evidence.outliers) == (21, ((8,), (9,)))


def test_a_cut_without_one_of_its_halves_is_sought_anew() -> None:
    attempts = until_split(server(), lambda t: updates(t, peers=EVEN if t == 21 else range(N)))
    assert attempts[20].why_not == "a half of the postponed cut is absent"
    assert len(attempts) == 24


def test_a_restart_changes_no_wait(tmp_path: Path) -> None:
    def of_round(t: int) -> Updates:
        return updates(t, common=0.5 if t < 9 else -0.5, side=1.0 if t < 6 else 0.0)

    cfl = server()
    for expected in until_split(server(), of_round):
        assert cfl.step(expected.t, of_round(expected.t)) == [expected]
        TreeStore(tmp_path, "plan").save(cfl.tree, expected.t)
        loaded = TreeStore(tmp_path, "plan").load(SIZE, SIZE)
        assert loaded is not None
        cfl = server(loaded[0])
    assert expected.t == 9
    assert all(node.last_mean is None for node in cfl.tree.nodes)


def test_a_tree_of_the_first_format_goes_on(tmp_path: Path) -> None:
    cfl = server()
    cfl.step(1, updates(1))
    TreeStore(tmp_path, "plan").save(cfl.tree, 1)
    fields = read_fields(tmp_path / INDEX, formats.TREE)
    del fields["nodes"][0]["postponed"], fields["nodes"][0]["last_mean"]
    write_fields(tmp_path / INDEX, formats.TREE, fields | {"version": 1})
    loaded = TreeStore(tmp_path, "plan").load(SIZE, SIZE)
    assert loaded is not None
    assert len(until_split(server(loaded[0]), lambda t: updates(t + 1))) == 21
