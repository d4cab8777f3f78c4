import numpy as np


def blobs():
    """Ten clouds of points in twenty dimensions."""
    rng = np.random.default_rng(0)
    y = np.arange(4000) % 10
    centres = rng.normal(size=(10, 20))
    x = centres[y] + rng.normal(size=(len(y), 20))
    return x.astype(np.float32), y
