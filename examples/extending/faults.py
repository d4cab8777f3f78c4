from scipy.special import expit
from sklearn.metrics import f1_score
from torch.nn.functional import binary_cross_entropy_with_logits

from panmesh import Task


class Faults(Task):
    """One yes or no per label column."""

    def loss(self, outputs, labels):
        return binary_cross_entropy_with_logits(outputs, labels, reduction="none").mean(dim=1)

    def scores(self, outputs, target=None):  # noqa: ARG002
        return expit(outputs)

    def predict(self, scores):
        return (scores > 0.5).astype(int)

    def metrics(self, labels, scores):
        predicted = self.predict(scores)
        return {"micro_f1": f1_score(labels, predicted, average="micro", zero_division=0)}
