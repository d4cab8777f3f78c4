"""The rule for a renewal that is worse than the model in use."""

import pytest

from peer.learning.ending.renewals import Standing
from peer.plan import Plan


def taken(setbacks, margin):
    """Return how many renewals in a row are taken, with a unit of 1."""
    standing = Standing(t=0)
    for count, setback in enumerate(setbacks):
        standing = standing.followed_by(Standing(t=count + 1), setback, 1.0, lambda: margin)
        if standing is None:
            return count
    return len(setbacks)


@pytest.mark.parametrize(
    ("setbacks", "margin", "count"),
    [
        ([0.3], 0.4, 1),
        ([0.3], 0.2, 0),
        ([0.04], 0.0, 1),
        ([0.02] * 10, 0.0, 2),
        ([0.04, -0.04] * 5, 0.0, 10),
        ([-1.0, 0.3], 0.2, 1),
        ([0.1, 0.1], None, 1),
    ],
)
def test_setbacks_count_from_the_best_model(setbacks, margin, count):
    assert taken(setbacks, margin) == count


def test_a_setback_that_may_be_chance_does_not_make_the_next_model_clearly_worse():
    standing = Standing(t=1).followed_by(Standing(t=2), 0.2, 1.0, lambda: 0.3)
    assert standing.followed_by(Standing(t=3), 0.001, 1.0, lambda: 0.001) is not None


def test_no_model_stays_against_privacy_or_against_rounds_that_forget():
    class OwnStep:
        has_own_step = True

    plan = Plan(n=2, rounds=10, until="open")
    private = Plan(n=2, rounds=10, until=50, privacy={"noise": 1.0})
    standing = Standing(t=10)
    assert standing.may_stay(plan, object(), 50)
    assert not standing.may_stay(plan, object(), 60)
    assert standing.may_stay(plan, OwnStep(), 1000)
    assert not standing.may_stay(private, object(), 20)
