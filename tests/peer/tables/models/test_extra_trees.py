"""The trees are those of scikit-learn's ensemble, so devices of all releases fit the same."""

import numpy as np
import pytest
from sklearn.ensemble import ExtraTreesClassifier, ExtraTreesRegressor

from peer.tables.models.extra_trees import grow_trees

OPTIONS = [{}, {"max_features": 0.5}, {"min_samples_leaf": 3}, {"bootstrap": True}]


@pytest.mark.parametrize("options", OPTIONS, ids=str)
@pytest.mark.parametrize("seed", range(12))
def test_they_equal_the_ensemble_in_every_bit(seed, options):
    rng = np.random.default_rng(seed)
    rows = rng.integers(1, 80)
    x = rng.normal(size=(rows, rng.integers(1, 9))).round(1)
    if seed >= 10:
        x[::7, 0] = np.nan
    weights = rng.uniform(0.5, 2, rows).astype(np.float32) if seed % 3 else None
    if seed % 2:
        kind, y = ExtraTreesClassifier, rng.choice([1, 4, 5], rows)
    else:
        kind, y = ExtraTreesRegressor, rng.normal(size=rows).astype(np.float32)

    theirs = kind(5, random_state=seed, **options).fit(x, y, sample_weight=weights)
    ours = grow_trees(5, x, y, weights, seed=seed, **options)
    for tree, estimator in zip(ours, theirs.estimators_, strict=True):
        for name in ("children_left", "children_right", "feature", "threshold", "value"):
            np.testing.assert_array_equal(getattr(tree, name), getattr(estimator.tree_, name))
