"""Whose model a peer with a user's module goes on from, if one of the others is faulty."""

import math

import numpy as np
import pytest

from peer import Plan
from peer.rounds import rules
from peer.rounds.adoption import most_suitable

ME = 9
INITIAL = np.zeros(4, np.float32)


def near(value, *peers):
    return {j: np.full(4, value + j / 100, np.float32) for j in peers}


@pytest.mark.parametrize("faulty", [0, 1, 2])
@pytest.mark.parametrize("value", [500.0, 0.0], ids=["blown up", "still at w_0"])
@pytest.mark.parametrize("loss", [1.0, math.inf, math.nan, None])
def test_where_losses_cannot_tell_the_model_is_like_the_others(faulty, value, loss):
    models = near(1, 0, 1, 2) | near(value, faulty) | {ME: INITIAL}
    losses = None if loss is None else lambda given: [loss] * len(given)
    assert most_suitable(models, ME, (), losses) not in (faulty, ME)


def test_between_two_the_own_model_tips_the_scale():
    assert most_suitable(near(500, 0) | near(1, 1) | {ME: INITIAL}, ME, (), None) == 1


def test_a_loss_that_is_no_number_never_wins():
    assert most_suitable(near(1, 0, 1, 2), ME, (), lambda _: [math.nan, 2.0, 1.0]) == 2


def test_only_a_loss_takes_a_peer_out_of_its_bag():
    models = near(-1, 0) | near(1, 1, 2)
    assert most_suitable(models, ME, {0}, None) == 0
    assert most_suitable(models, ME, {0}, lambda _: [3.0, 2.0, 1.0]) == 2


@pytest.mark.parametrize(("tailored", "count"), [(True, 3), (False, 1)])
def test_a_bag_of_one_is_not_the_only_source(tailored, count):
    plan = Plan(n=10, data="own", model="custom", tailored=tailored)
    sources = rules.catch_up_sources(plan, ME, 5, range(9), {4})
    assert 4 in sources
    assert len({*sources}) == count
