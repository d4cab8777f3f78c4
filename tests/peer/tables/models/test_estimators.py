"""Linear models and trees as arrays predict what scikit-learn's do."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from sklearn.ensemble import ExtraTreesClassifier, ExtraTreesRegressor
from sklearn.linear_model import LogisticRegression, RidgeCV

from peer import Plan
from peer.base.rng import Purpose, integer_seed
from peer.learning.blend.estimator import scores_of
from peer.tables.models.estimators import RECIPES
from tests.peer.learning.blend.made_up import site

PLAN = Plan(n=2)
SEED = integer_seed(0, Purpose.ESTIMATOR, index=1)


@pytest.mark.parametrize("classes", [0, 2, 3])
@pytest.mark.parametrize("kind", ["linear", "trees"])
def test_they_predict_as_scikit_learn(kind, classes):
    data = site(1, classes=classes)
    theirs = {
        ("linear", True): LogisticRegression(max_iter=300),
        ("linear", False): RidgeCV(np.logspace(-2, 4, 13)),
        ("trees", True): ExtraTreesClassifier(random_state=SEED),
        ("trees", False): ExtraTreesRegressor(random_state=SEED),
    }[kind, bool(classes)].fit(data.train_x, data.train_y)
    x = np.concatenate([data.test_x, data.train_x])
    expected = theirs.predict_proba(x) if classes else theirs.predict(x)[:, None]
    ours = RECIPES[kind].fit(PLAN, 1, data)
    np.testing.assert_allclose(scores_of(ours, x), expected, atol=1e-5)
    in_torch = type(ours)(*(torch.from_numpy(part) for part in ours))
    found = in_torch.scores(torch.from_numpy(x).double(), torch)
    np.testing.assert_allclose(found, expected, atol=1e-5)
    ours.check(4, classes or 1)
    assert scores_of(ours, x[:0]).shape == (0, classes or 1)


@pytest.mark.parametrize("kind", RECIPES)
@pytest.mark.parametrize("present", [[2], [1, 3], [0, 2, 3]])
def test_a_class_that_the_site_lacks_is_never_predicted(kind, present):
    data = site(2)
    data = replace(data, train_y=np.array(present)[data.train_y % len(present)], classes=5)
    scores = scores_of(RECIPES[kind].fit(PLAN, 0, data), data.test_x)
    np.testing.assert_allclose(scores[:, present].sum(axis=1), 1)


@pytest.mark.parametrize("name", ["roots", "feature", "left", "right", "leaf"])
@pytest.mark.parametrize("value", [-1, 10**6])
def test_trees_that_lead_nowhere_are_refused(name, value):
    trees = RECIPES["trees"].fit(PLAN, 0, site(3, train=10))
    getattr(trees, name)[0] = value
    with pytest.raises(ValueError, match=name):
        trees.check(4, 3)
