import numpy as np

from panmesh import similarity


@similarity("panm-l2")
def closeness(own, other):
    """The nearer two models are, the more alike are their peers."""
    return -np.linalg.norm(own.drift_sketch - other.drift_sketch)
