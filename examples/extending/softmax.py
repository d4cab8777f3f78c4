import numpy as np
from scipy.special import log_softmax
from sklearn.datasets import load_digits

from panmesh import Entry, Manifest, Plan, Scores, run


class Softmax:
    manifest = Manifest((Entry("weight", (64, 10)), Entry("bias", (10,))))

    def __init__(self, plan, index):
        x, y = load_digits(return_X_y=True)
        x, y = x[index :: plan.n] / 16, (y[index :: plan.n] + index % 2) % 10
        self.train, self.held, self.test = (x[:60], y[:60]), (x[60:80], y[60:80]), (x[80:], y[80:])
        self.samples, self.seed = 80, (plan.seed, index)

    def initial(self):  # the same at every peer
        return np.zeros(self.manifest.size, np.float32)

    def fit(self, model, t):  # depends on model and round alone, and changes no argument
        model, (x, y) = model.copy(), self.train
        tensors = self.manifest.unflatten(model)  # views
        for rows in np.random.default_rng((*self.seed, t)).permutation(len(y)).reshape(-1, 10):
            error = np.exp(self._log_p(model, x[rows])) - np.eye(10)[y[rows]]
            tensors["weight"] -= 0.05 * x[rows].T @ error
            tensors["bias"] -= 0.05 * error.sum(axis=0)
        return model

    def train_losses(self, models, t):  # noqa: ARG002
        return [self._loss(model, *self.train) for model in models]

    def held_losses(self, models):  # on samples that fit never sees
        return [self._loss(model, *self.held) for model in models]

    def evaluate(self, model):
        x, y = self.test
        return Scores(float(np.mean(self.predict(model, x) == y)), self._loss(model, x, y))

    def predict(self, model, inputs):
        return self._log_p(model, inputs).argmax(axis=1)

    def _log_p(self, model, x):
        tensors = self.manifest.unflatten(model)
        return log_softmax(x @ tensors["weight"] + tensors["bias"], axis=1)

    def _loss(self, model, x, y):
        return float(-self._log_p(model, x)[np.arange(len(y)), y].mean())


if __name__ == "__main__":
    plan = Plan(n=6, rounds=10, method="panm-loss", data="own", matching={"l": 4, "k": 2})
    for result in run(plan, make_learner=Softmax):
        print(result.index, sorted(result.bag), round(result.scores.accuracy, 2))
