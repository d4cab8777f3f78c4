"""The pooled baselines of `simulate sites` are strong ones."""

from types import SimpleNamespace

import numpy as np
from sklearn.linear_model import LogisticRegression

from peer import Plan
from peer.data.dataset.dataset import Dataset
from simulations.experiments.sites.baselines import pooled


def test_the_linear_model_of_many_noisy_features_gets_a_stronger_penalty():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(1200, 100)).astype(np.float32)
    y = (x[:, 0] + rng.normal(size=1200) > 0).astype(np.int64)
    dataset = Dataset(x[:200], y[:200], x[200:], y[200:], 2, (100,), base=SimpleNamespace())
    untuned = LogisticRegression().fit(x[:200], y[:200]).predict_proba(x[200:])
    ours, theirs = (
        np.square(scores[:, 1] - y[200:]).mean() for scores in (pooled(Plan(n=2), dataset), untuned)
    )
    assert ours < 0.85 * theirs
