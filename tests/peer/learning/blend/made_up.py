"""Small tables whose rule has a linear part and a threshold, so that every candidate has a use."""

import numpy as np

from peer.data.dataset.partition import PeerData


def rows(rng, count, classes=3, width=4):
    """Return inputs and labels; without `classes`, numbers."""
    x = rng.normal(size=(count, width)).astype(np.float32)
    z = x[:, 0] - 0.5 * x[:, 1] + 1.5 * (np.abs(x[:, 2]) > 0.7) + 0.4 * rng.normal(size=count)
    if not classes:
        return x, (z - 0.7).astype(np.float32)
    return x, np.digitize(z, np.linspace(-1, 2.4, classes + 1)[1:-1])


def site(seed, train=60, test=40, classes=3):
    rng = np.random.default_rng(seed)
    return PeerData(*rows(rng, train, classes), *rows(rng, test, classes), classes or 1, (4,))
