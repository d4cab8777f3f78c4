"""scikit-learn's extra trees, without the costs that its ensemble has for each tree.

A blend fits hundreds of trees on a small table. Cloning an estimator and making a generator for
each takes longer than growing it.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from peer.data.dataset.dataset import Array


def grow_trees(
    count: int, x: Array, y: Array, weights: Array | None, *, seed: int, **options: Any
) -> list[Any]:
    """Return the `tree_` of each of `count` extra trees, as scikit-learn's ensemble grows them.

    The inputs x are [m, inputs]. The labels y [m] are numbers if they are floats, and else classes.
    `weights` [m] are those of the rows, or None. `seed` and `options` are the ensemble's
    `random_state` and its further arguments. Raises ValueError if an input is infinite.
    """
    from sklearn.tree import ExtraTreeClassifier, ExtraTreeRegressor

    classifies = y.dtype.kind != "f"
    x = np.asarray(x, dtype=np.float32)
    # Only the ensemble draws rows, and prepares inputs with gaps.
    if options.get("bootstrap") or not np.isfinite(x).all():
        from sklearn.ensemble import ExtraTreesClassifier, ExtraTreesRegressor

        kind = ExtraTreesClassifier if classifies else ExtraTreesRegressor
        ensemble = kind(count, random_state=seed, **options).fit(x, y, sample_weight=weights)
        return [estimator.tree_ for estimator in ensemble.estimators_]

    generator = np.random.RandomState(seed)
    tree_seeds = generator.randint(np.iinfo(np.int32).max, size=count)
    kind = ExtraTreeClassifier if classifies else ExtraTreeRegressor
    estimator = kind(random_state=generator, **options)
    trees = []
    for tree_seed in tree_seeds:
        generator.seed(tree_seed)
        estimator.fit(x, y, sample_weight=weights, check_input=False)
        trees.append(estimator.tree_)
    return trees
