"""Fleets of tailored `auto` whose tiny networks learn in numpy, so that many runs cost little."""

from functools import cache

import numpy as np

from peer.base.contrast import Contrast
from peer.base.profile import profile_of
from peer.learning.learner import Entry, Manifest
from peer.learning.training.schedule import ADAM_BETA2, learning_rate, loss_sample
from peer.learning.training.tailoring import Sizes, tailored
from peer.matching.indices import Without, others
from peer.metrics.bag_groups import LastBag, groups_of_bags
from peer.plan import Plan
from peer.plan.module_settings import ROUNDS, module_training
from peer.rounds.blending import BLENDING, BlendFinisher
from peer.rounds.program import round_of
from simulations.populations.reference import ReferencePopulation
from simulations.running.run import changed

INPUTS, HIDDEN, CLASSES = 8, 12, 4
TASKS = ("classification", "regression")


def plan_of(n, seed=0, task="classification", **keys):
    """Return the plan that a trial has for a user's module."""
    plan = Plan(
        n=n, seed=seed, rounds=ROUNDS, method="auto", data="own", model="custom", tailored=True,
        task={"kind": task}, training=module_training({}), matching={"weighting": "samples"},
    )  # fmt: skip
    return changed(plan, keys)


def samples_of(plan, index, count, *, conflicts=False):
    """Return inputs and noisy labels, of a distribution that the plan's seed draws. Labels that
    conflict are those of the next class, or have the opposite sign."""
    common, own = np.random.default_rng(plan.seed), np.random.default_rng([plan.seed, index + 1])
    x = own.normal(size=(count, INPUTS))
    if plan.task.kind == "regression":
        y = np.tanh(x @ common.normal(size=(INPUTS, 3)) / 2).sum(1) + own.normal(0, 0.4, count)
        return np.float32(x), np.float32(-y if conflicts else y)
    y = own.integers(CLASSES, size=count)
    x += common.uniform(0.7, 1.2) * common.normal(size=(CLASSES, INPUTS))[y]
    return np.float32(x), (y + conflicts) % CLASSES


@cache
def manifest_of(outputs):
    shapes = (INPUTS, HIDDEN), (HIDDEN,), (outputs, HIDDEN), (outputs,)
    return Manifest(tuple(map(Entry, ("body", "body bias", "head", "head bias"), shapes)))


class TinyLearner:
    """One hidden layer, trained and validated as panmesh does it. Its `measure` is a function of
    the samples' losses. In the rounds that `faults` has, it only adds noise of that deviation."""

    def __init__(self, plan, index, x, y, measure=np.asarray):
        self.classifies = plan.task.kind == "classification"
        self.manifest = manifest_of(CLASSES if self.classifies else 1)
        self.plan = tailored(plan, Sizes(len(y), 32, has_step=False))
        self.index, self.x, self.y, self.measure = index, x, y, measure
        self.samples = len(y)
        self.validation = np.arange(len(y) - plan.validation(len(y)), len(y))
        self.faults = {}
        self.squares, self.steps = np.zeros(self.manifest.size, np.float32), 0
        self.first = np.random.default_rng(plan.seed).uniform(-0.3, 0.3, self.manifest.size)
        head = self.first[(INPUTS + 1) * HIDDEN :][: self.manifest.entries[2].size]
        head[:] = head.reshape(HIDDEN, -1).T.flatten()

    def initial(self):
        return np.float32(self.first)

    def fit(self, model, t):
        training = self.plan.training
        rng = np.random.default_rng([self.plan.seed, self.index, t])
        if t in self.faults:
            return np.float32(model + rng.normal(0, self.faults[t], model.size))
        trained = self.validation[0] if t <= self.plan.validated_until else self.samples
        batches = rng.integers(trained, size=(training.steps, training.batch))
        rate = learning_rate(self.plan, t)
        model, mean = model.copy(), np.zeros_like(model)
        layers = [*self.manifest.unflatten(model).values()]
        for step, rows in enumerate(batches, start=1):
            gradient = self.gradient(layers, self.x[rows], self.y[rows])
            self.steps += 1
            mean += (1 - training.momentum) * (gradient - mean)
            self.squares += (1 - ADAM_BETA2) * (gradient**2 - self.squares)
            scale = np.sqrt(self.squares / (1 - ADAM_BETA2**self.steps)) + 1e-8
            model *= 1 - rate * training.weight_decay
            model -= rate / (1 - training.momentum**step) * mean / scale
        return model

    def gradient(self, layers, x, y):
        hidden, errors = self.forward(layers, x)
        if self.classifies:
            errors = np.exp(errors)
            errors[np.arange(len(y)), y] -= 1
        else:
            errors -= y[:, None]
        inner = (errors @ layers[2]) * (hidden > 0)
        parts = x.T @ inner, inner.sum(0), errors.T @ hidden, errors.sum(0)
        return np.concatenate(parts, axis=None) / len(y)

    def forward(self, layers, x):
        """Return the hidden values, and the logarithms of the probabilities or the numbers."""
        hidden = np.maximum(x @ layers[0] + layers[1], 0)
        outputs = hidden @ layers[2].T + layers[3]
        if self.classifies:
            outputs -= np.logaddexp.reduce(outputs, axis=1, keepdims=True)
        return hidden, outputs

    def losses(self, models, t=None):
        """Return the measure [models, samples] of round t's samples, or else of the held ones."""
        rows = self.validation[-self.plan.matching.loss_samples :]
        rows = rows if t is None else loss_sample(self.plan, self.index, t, self.samples)
        x, y = self.x[rows], self.y[rows]
        found = np.float64(
            [self.forward([*self.manifest.unflatten(w).values()], x)[1] for w in models]
        )
        losses = (
            -found[:, np.arange(len(y)), y] if self.classifies else (found[..., 0] - y) ** 2 / 2
        )
        return self.measure(losses)

    def train_losses(self, models, t):
        return self.losses(models, t).mean(1).tolist()

    def held_losses(self, models):
        return self.train_losses(models, None)

    def contrast(self, model, rival, t, *, held):
        return Contrast.of_losses(self.losses([model, rival, self.initial()], None if held else t))


class TinyFinisher(BlendFinisher):
    def __init__(self, *, has_validation=True, sees_classes=False):
        self.has_validation, self.sees_classes = has_validation, sees_classes

    def classes(self, _learner):
        return CLASSES if self.sees_classes else 0

    def profile(self, learner):
        return profile_of([learner.x], learner.y, 0) if self.sees_classes else None

    def validates(self, _learner):
        return self.has_validation

    def head(self, _learner):
        body = (INPUTS + 1) * HIDDEN
        if self.sees_classes:
            return [slice(body, -CLASSES), slice(-CLASSES, None)]
        return [slice(body, None)]


class Fleet(ReferencePopulation):
    """Sites with so many samples each. The labels of those that are `conflicting` differ."""

    def __init__(self, counts, seed=0, task=TASKS[0], conflicting=(), measure=np.asarray, **keys):
        plan = plan_of(len(counts), seed, task, **keys)
        learners = [
            TinyLearner(plan, i, *samples_of(plan, i, count, conflicts=i in conflicting), measure)
            for i, count in enumerate(counts)
        ]
        super().__init__(plan, plan.method, learners=learners)
        for peer in self.peers:
            peer.finisher = TinyFinisher()

    def without_validation(self):
        """Let no site validate, as if each gave its step a pair of loaders. Return the fleet."""
        for peer in self.peers:
            peer.finisher = TinyFinisher(has_validation=False)
        return self

    def with_profiles(self):
        """Let panmesh see the sites' classes, as in a module that it calls. Return the fleet."""
        for peer in self.peers:
            peer.finisher = TinyFinisher(sees_classes=True)
        return self

    def rounds(self, count):
        """Run so many rounds, and return the rows of each."""
        return [self.step(evaluate=False) for _ in range(count)]

    def final_groups(self):
        """Run the rounds that are left, and return the groups that a user is told."""
        self.rounds(self.plan.rounds - self.t)
        bags = (
            LastBag(i, self.t, tuple(sorted(own.bag)), tuple(sorted(own.apart)))
            for i, own in enumerate(self.matchers)
        )
        return groups_of_bags(self.plan, bags).groups

    def _program(self, i):
        known = Without(others(self.plan.n, i), self.absent)
        return round_of(self.plan, i, self.matchers[i], self.t, known, finisher=BLENDING)

    def _epsilon(self, _i):
        return None
