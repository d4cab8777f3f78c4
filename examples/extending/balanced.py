import numpy as np

from panmesh import metric


@metric("balanced_accuracy")
def balanced_accuracy(labels, predicted):
    """The mean over classes of the share of a class that is predicted right."""
    return np.mean([np.mean(predicted[labels == c] == c) for c in np.unique(labels)])
