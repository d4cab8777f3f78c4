"""The validation rows, the gate's rows and the folds keep units whole, and follow time."""

import numpy as np
import pytest

from peer.data.dataset.partition import PeerData, Ties
from peer.learning.training.folds import folds
from peer.learning.training.schedule import epoch_orders, held_out, judging, validation
from peer.plan import Plan

PLAN = Plan(n=3, method="auto", rounds=4, defence={"gate": True})


def data_of(samples, unit=None, *, in_time=False):
    x, y = np.zeros((samples, 1), np.float32), np.zeros(samples, np.int64)
    return PeerData(x, y, x[:0], y[:0], 2, (1,), train_unit=unit, in_time=in_time)


@pytest.mark.parametrize("in_time", [False, True])
@pytest.mark.parametrize(
    "sizes", [[6] * 50, [50, 50], [90, 5, 5], [1] * 40 + [30], [2, 3], [9] * 3]
)
def test_no_unit_is_cut(sizes, in_time):
    unit = np.random.default_rng(0).permutation(np.repeat(np.arange(len(sizes)), sizes))
    given = len(unit), Ties(unit, in_time)
    trained = np.concatenate([*epoch_orders(PLAN, 0, 1, *given)])
    for draw in (validation, held_out, judging):
        held = draw(PLAN, 0, *given)
        assert len(held)
        assert len(trained)
        assert not set(unit[held]) & set(unit[trained])
    for most in (1000, 60):
        pairs = folds(PLAN, 0, data_of(len(unit), unit, in_time=in_time), 3, most)
        assert pairs or len(unit) < 6 or (in_time and most < len(unit))
        for fitted, scored in pairs:
            assert 0 < len(fitted) < len(fitted) + len(scored) <= most
            assert not set(unit[fitted]) & set(unit[scored])


def test_units_give_about_the_planned_number_of_rows():
    assert len(validation(PLAN, 0, 300, Ties(np.arange(300) // 6))) == 60


def test_samples_that_stand_for_themselves_are_drawn_as_without_units():
    for draw in (validation, held_out, judging):
        assert np.array_equal(draw(PLAN, 1, 90, Ties(np.arange(90))), draw(PLAN, 1, 90))


def test_samples_in_time_are_scored_after_those_that_are_fitted():
    assert validation(PLAN, 0, 100, Ties(in_time=True)).tolist() == [*range(80, 100)]
    pairs = folds(PLAN, 0, data_of(100, in_time=True), 3, 60)
    assert [(a[0], a[-1], b[0], b[-1]) for a, b in pairs] == [
        (40, 69, 70, 79),
        (40, 79, 80, 89),
        (40, 89, 90, 99),
    ]
