"""Intervals whose width follows the row, the bounds of labels, and the limits that are told."""

from types import SimpleNamespace

import numpy as np
import pytest

from peer.base.logs import collected_warnings
from peer.learning.blend.bounds import bounds_of
from peer.learning.blend.margins import Margins
from peer.learning.blend.registry import tell_of_limits
from peer.plan.tables.data import Scale
from peer.tables.models.intervals import fitted_margins
from tests.support.summed import summed_plan

AT_90 = 40
SPREADS = {
    "even": lambda x: np.ones(len(x)),
    "by prediction": lambda x: np.exp(x[:, 0]),
    "by another column": lambda x: np.exp(0.6 * x[:, 1]),
    "by a category": lambda x: 1 + 3 * x[:, 2],
}


def rows(rng, count, kind):
    x = rng.normal(size=(count, 4))
    x[:, 2] = x[:, 2] > 0.5
    spread = SPREADS[kind](x)
    return spread * rng.normal(size=count), np.exp(x[:, 0]), x, spread


@pytest.mark.parametrize("kind", SPREADS)
def test_the_hardest_and_the_easiest_rows_are_both_covered(kind):
    shares = []
    for rng in map(np.random.default_rng, range(30)):
        margins = fitted_margins(*rows(rng, 240, kind)[:3])
        margins = Margins.of(margins.tensors(), (4,))
        errors, predicted, x, spread = rows(rng, 1000, kind)
        covered = (np.abs(errors) <= margins.at(AT_90, predicted, x))[spread.argsort()]
        shares.append([covered.mean(), covered[:100].mean(), covered[-100:].mean()])
        assert kind != "even" or margins.slopes is None
    overall, easiest, hardest = np.mean(shares, axis=0)
    assert 0.88 < overall < 0.92 and hardest > 0.85 and 0.85 < easiest < 0.98


@pytest.mark.parametrize(
    ("low", "high", "expected"),
    [
        (-np.inf, np.inf, (-np.inf, np.inf)),
        (-np.inf, 100, (0, 100)),
        (-np.inf, 108, (-np.inf, 108)),
        (85, 97.5, (85, 97.5)),
    ],
)
def test_a_bound_is_where_the_labels_pile_up(low, high, expected):
    labels = np.random.default_rng(0).normal(92, 8, 300).clip(low, high)
    target = Scale(centre=91.3, scale=7.1)
    y = ((labels - target.centre) / target.scale).astype(np.float32)
    assert bounds_of(y, target).in_unit(target) == expected


def test_a_rating_ends_at_both_ends_of_its_scale_and_a_loss_at_0():
    ratings = np.repeat([1.0, 2, 3, 4, 5], [6, 30, 60, 70, 20])
    assert bounds_of(ratings, Scale()).in_unit(Scale()) == (1, 5)
    losses = -np.random.default_rng(0).lognormal(3, 1, 200)
    assert bounds_of(losses, Scale()).in_unit(Scale()) == (-np.inf, 0)


@pytest.mark.parametrize(
    ("inputs", "classes", "keys", "told"),
    [
        (2100, 1, {}, "over the limit of 2,000"),
        (1000, 200, {}, "over the limit of 100,000"),
        (10, 24, {}, "over the limit of 20 for the common trees"),
        (10, 60, {"adaptive": True}, "over the limit of 50 for the common trees"),
        (10, 24, {"adaptive": True}, None),
    ],
)
def test_a_limit_that_switches_a_model_off_gets_one_note(inputs, classes, keys, told):
    table = SimpleNamespace(base=None, features=("x",), shape=(inputs,), classes=classes)
    task = "regression" if classes == 1 else "classification"
    with collected_warnings() as notes:
        tell_of_limits(summed_plan(**keys), table, 100, task)
    assert [told in note for note in notes] == ([True] if told else [])
