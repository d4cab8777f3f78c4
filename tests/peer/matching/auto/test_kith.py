"""Corrected cosines, and the bag that they make."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import numpy.typing as npt
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.matching.auto.direction import corrected_cosines, direction_similarities
from peer.matching.auto.kith import ENTER, ENTER_SMALL, HEARD, Kith
from peer.matching.base import Choice, MatcherSettings
from peer.matching.panm.similarity import cosine
from peer.matching.panm.sketch import expand, shorten
from peer.matching.registry import create_matcher
from tests.support.pulled import pulled

SETTINGS = MatcherSettings(index=0, n=6, seed=3, l=3, k=2, t1=2, tau=1)


def rng() -> np.random.Generator:
    return np.random.default_rng(0)


def ways(
    clusters: list[int], reliable: npt.ArrayLike, *, between: float
) -> npt.NDArray[np.float32]:
    """Return vectors [m, .] whose clusters' ways have the cosine `between`, each with noise of its
    own in a direction of its own, so that its reliability is as given."""
    r, k, m = np.asarray(reliable), max(clusters) + 1, len(clusters)
    common = np.linalg.cholesky(np.full((k, k), between) + (1 - between) * np.eye(k))
    vectors = np.zeros((m, k + m), np.float32)
    vectors[:, :k] = r[:, None] * common[clusters]
    vectors[range(m), range(k, k + m)] = np.sqrt(1 - r**2)
    return vectors


def corrected(vectors: npt.NDArray[np.float32]) -> npt.NDArray[np.float64]:
    cosines = [[cosine(a, b) for b in vectors] for a in vectors]
    return corrected_cosines(cosines, np.linalg.norm(vectors, axis=1))


def test_the_correction_finds_the_cosines_of_the_clusters_ways() -> None:
    clusters, r = [0, 0, 0, 1, 1, 2, 2, 2], [0.9, 0.9, 0.9, 0.4, 0.4, 0.7, 0.7, 0.7]
    vectors = ways(clusters, r, between=0.6)
    cosines = [[cosine(a, b) for b in vectors] for a in vectors]
    expected = np.where(np.equal.outer(clusters, clusters), 1.0, 0.6)
    assert corrected_cosines(cosines, np.square(r)) == pytest.approx(expected, abs=0.01)
    assert cosines[3][4] < cosines[3][0]  # uncorrected, a stranger is nearer


def test_unequal_reliabilities_within_a_cluster_still_tell_strangers() -> None:
    clusters, r = [0] * 5 + [1] * 5, [0.6, 0.7, 0.75, 0.8, 0.9] * 2
    vectors = ways(clusters, r, between=0.6)
    found = corrected(vectors)
    same = np.equal.outer(clusters, clusters)
    assert found[same].min() > ENTER_SMALL
    assert found[~same].max() < 0.7


def test_short_sketches_tell_what_the_vectors_tell() -> None:
    vectors = ways([0, 0, 1, 1, 1], [0.5, 0.6, 0.7, 0.8, 0.9], between=0.2)
    found = direction_similarities(vectors)
    assert found == pytest.approx(corrected(vectors), abs=0.02)
    assert np.array_equal(found, direction_similarities(expand(shorten(vectors))))


def test_a_peer_that_is_alone_in_its_cluster_resembles_nobody() -> None:
    found = corrected(ways([0] + [1] * 7, [0.9] * 8, between=0.6))
    assert found[0, 1:] == pytest.approx(0.6, abs=0.01)


def test_copies_do_not_part_their_victims_from_the_cluster() -> None:
    honest = ways([0] * 8, [0.7] * 8, between=0.0)
    assert corrected(np.concatenate([honest, honest[:2]])).min() > 0.99


@given(seed=st.integers(0, 10_000), m=st.integers(1, 9))
def test_the_correction_does_not_depend_on_the_order(seed: int, m: int) -> None:
    draws = np.random.default_rng(seed)
    cosines = draws.uniform(-1, 1, (m, m))
    cosines = (cosines + cosines.T) / 2
    order = draws.permutation(m)
    lengths = draws.uniform(1, 3, m)
    found = corrected_cosines(cosines, lengths)
    assert np.array_equal(
        corrected_cosines(cosines[order][:, order], lengths[order]), found[order][:, order]
    )
    assert np.abs(found).max() <= 1
    assert np.diag(found).tolist() == pytest.approx([1.0] * m)


def test_peers_without_a_direction_resemble_nobody() -> None:
    assert corrected_cosines(np.zeros((3, 3)), np.zeros(3)) == pytest.approx(np.eye(3))


def test_who_is_alike_joins_and_leaves_after_some_rounds_of_being_different() -> None:
    peer = create_matcher("kith", SETTINGS)
    known = [1, 2, 3, 4, 5]
    assert peer.candidates(1, known, rng()) == known
    assert peer.settle(1, known, {1: 1.0, 2: ENTER, 3: 0.84, 4: 0.9, 5: -1.0}, rng()) != []
    assert peer.bag == {1, 2, 4}
    # Peer 1 differs for once, peer 2 is not heard, peer 4 is gone.
    assert peer.settle(2, [1, 2, 3, 5], {1: 0.4, 3: 0.84, 5: 0.7}, rng()) == [1, 2]
    assert peer.bag == {1, 2, 4}
    peer.settle(3, known, {1: 0.2, 3: 0.99}, rng())
    assert peer.bag == {2, 3, 4}


def test_of_many_peers_some_are_heard_and_some_of_them_are_of_the_bag() -> None:
    n = 10 * HEARD
    peer = create_matcher("kith", replace(SETTINGS, n=n))
    peer.restore(peer.state() | {"likeness": [[j, 0.9] for j in range(1, 100)]})
    asked = peer.candidates(5, range(1, n), rng())
    assert HEARD * 0.9 < len(asked) <= HEARD
    assert asked == sorted(set(asked))
    assert HEARD // 4 <= sum(j < 100 for j in asked) < HEARD // 2


KNOWN = [1, 2, 3, 4, 5]


def play(peer: Kith, t: int, losses: dict[int, float], refused: tuple[int, ...] = ()) -> Choice:
    """Run a round in which peers 1 and 2 are similar; models not in `losses` have a loss of 9."""
    heard = {j: float(j < 3) for j in peer.candidates(t, KNOWN, rng())}
    named = peer.settle(t, KNOWN, heard, rng())
    return peer.weigh(pulled({j: losses.get(j, 9.0) for j in named}, refused=refused), rng())


def settled(settings: MatcherSettings = SETTINGS) -> Kith:
    peer = Kith(settings)
    for t in range(1, 10):
        assert play(peer, t, {1: 0.3, 2: 0.4}) == Choice([1, 2])
    return peer


def test_a_settled_peer_reads_the_directory_in_every_fifth_round() -> None:
    assert [t for t in range(10, 21) if settled().candidates(t, KNOWN, rng())] == [10, 15, 20]


def test_a_member_whose_model_does_not_fit_is_left_out_and_is_a_warning() -> None:
    peer = settled()
    assert play(peer, 10, {1: 0.3, 2: 1.0}) == Choice([1])
    assert peer.candidates(11, KNOWN, rng()) == KNOWN


def test_after_a_jump_of_the_loss_a_far_better_model_is_taken_over_even_after_a_restart() -> None:
    before, peer = settled(), Kith(SETTINGS)
    assert play(before, 10, {1: 3.0, 2: 3.0}) == Choice([1, 2])
    peer.restore(before.state())
    assert play(peer, 11, {1: 3.0, 2: 3.0, 4: 2.0}) == Choice([1, 2])
    assert play(peer, 12, {1: 3.0, 2: 3.0, 4: 0.3}, refused=(4,)) == Choice([1, 2])
    assert play(peer, 13, {1: 3.0, 2: 3.0, 4: 0.3}) == Choice([4], take_over=True)
    assert (peer.bag, peer.notes) == ({4}, {"took_over": 4})


def test_with_privacy_no_loss_decides() -> None:
    peer = settled(replace(SETTINGS, private=True))
    for t in range(10, 14):
        assert play(peer, t, {1: 3.0, 2: 30.0, 4: 0.1}) == Choice([1, 2])


def test_a_peer_that_was_often_not_served_keeps_its_own_model_at_the_end() -> None:
    settings = replace(SETTINGS, rounds=12, merge="bag", merge_rounds=1)
    peer, merging = settled(settings), create_matcher("kith", settings)
    for t, expected in ((10, [1, 2]), (11, [])):
        play(peer, t, {1: 0.3, 2: 0.3}, refused=(1, 2))
        merging.restore(peer.state())
        assert merging.settle(12, KNOWN, {}, rng()) == expected


def test_with_a_robust_defence_no_model_is_taken_over() -> None:
    peer = settled(replace(SETTINGS, robust=True))
    for t in range(10, 14):
        assert play(peer, t, {1: 3.0, 2: 3.0, 4: 0.1}) == Choice([1, 2])


def test_a_member_with_somewhat_more_noise_is_not_taken_for_a_lone_peer() -> None:
    assert corrected(ways([0] * 10, [0.72] + [0.87] * 9, between=0.0)).min() > ENTER
