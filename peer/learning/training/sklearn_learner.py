"""Local training of a scikit-learn estimator, which shows that a learner need not be torch's."""

from __future__ import annotations

import copy
import math
from collections.abc import Iterable
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Self

import numpy as np
import numpy.typing as npt

from peer.base.progress import counted_training
from peer.base.rng import Purpose, generator
from peer.base.user_code import user_code_errors
from peer.data.dataset.partition import LabelledSamples, PeerData
from peer.errors import UserError
from peer.learning.learner import UNTESTED, Entry, Manifest, Scores, Vector
from peer.learning.training.schedule import (
    ADAM_BETA2,
    adam_eps,
    batches,
    damping,
    epoch_orders,
    held_out,
    judging,
    learning_rate,
    loss_sample,
    mean_square,
    validation,
)
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.tasks import HUBER, REGRESSION, Task, task_for
from peer.learning.training.validation_samples import validation_samples
from peer.learning.trial import SCALE_HINT
from peer.plan import Plan
from peer.plan.catalog import ESTIMATORS, HEAD

HIDDEN = 200


class EstimatorLearner:
    """A `peer.learning.learner.Learner` of a scikit-learn estimator with `partial_fit`.

    The vector holds the fitted arrays: `coef_` and `intercept_`, or those of every layer. Inputs
    are flattened. The plan's batch order is used; scikit-learn's own shuffling is off.
    """

    def __init__(
        self, kind: str, data: PeerData, plan: Plan, index: int, *, task: Task | None = None
    ) -> None:
        """Raises UserError when `kind` is no model of scikit-learn in the catalogue."""
        if kind not in ESTIMATORS:
            raise UserError(f"there is no estimator {kind!r}", f"there are {', '.join(ESTIMATORS)}")
        self._kind = kind
        # scikit-learn takes arrays only.
        self._data = data = replace(
            data, train_x=np.asarray(data.train_x), test_x=np.asarray(data.test_x)
        )
        self._plan = plan
        self._index = index
        self._ties = data.ties
        self._train_x = data.train_x.reshape(len(data.train_y), -1)
        self._scorer = Scorer(plan, task or task_for(plan), data.classes, data.target)
        self._regression = self._scorer.task is REGRESSION
        self._weights = class_weights(plan, data)
        self._set_optimiser(plan)
        self.manifest = Manifest(tuple(Entry(n, s) for n, s in self._shapes().items()))
        """The layout of the vector; everything is trained."""
        self._start: Vector | None = None

    def _set_optimiser(self, plan: Plan) -> None:
        self._adamw = plan.training.optimiser != "sgd"
        self._damping = damping(plan, self._train_x)
        if self._regression and self._kind == "sklearn-sgd":
            # It steps after every sample, so it takes normalised least mean squares.
            self._damping = 1 / (1 + mean_square(self._train_x))
        left_out = (
            draw(plan, self._index, self.samples, self._ties) for draw in (held_out, validation)
        )
        self._batch = min(plan.training.batch, max(1, self.samples - sum(map(len, left_out))))

    @property
    def samples(self) -> int:
        """Number of training samples."""
        return len(self._data.train_y)

    def validation_samples(self, t: int) -> LabelledSamples | None:
        """See `peer.learning.training.validation_samples`."""
        samples = validation_samples(self._data, self._plan, self._index, t)
        return samples and samples._replace(x=np.asarray(samples.x))

    def groups(self) -> dict[str, list[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return {HEAD: [entry.name for entry in self.manifest.entries[-2:]]}

    def start_from(self, model: Vector) -> None:
        """Make `model` [e] this learner's w_0."""
        self._start = model

    def initial(self) -> Vector:
        """Return w_0 [e]: zeros, or for the hidden layers Glorot's uniform draw."""
        if self._start is not None:
            return self._start.copy()
        vector = np.zeros(self.manifest.size, dtype=np.float32)
        if self._kind == "sklearn-mlp":
            rng = generator(self._plan.seed, Purpose.INITIAL_WEIGHTS)
            for name, view in self.manifest.unflatten(vector).items():
                if name.startswith("coefs"):
                    bound = math.sqrt(6 / sum(view.shape))
                    view[...] = rng.uniform(-bound, bound, view.shape)
        return vector

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, with a fresh optimiser.

        NaN where training diverges, which scikit-learn takes for a mistake: it raises ValueError.
        """
        estimator = self._estimator(model, t)
        try:
            with counted_training(self._index), np.errstate(all="ignore"):
                for order in epoch_orders(self._plan, self._index, t, self.samples, self._ties):
                    self._train(estimator, order)
                return self.manifest.flatten(self._arrays(estimator))
        except ValueError:
            return np.full(self.manifest.size, np.nan, dtype=np.float32)

    def following(self, plan: Plan) -> Self:
        """Return a learner of the same data that trains by another plan's schedule."""
        other = copy.copy(self)
        other._plan = plan
        if self._plan.adjusted_keys and not plan.adjusted_keys:
            other._set_optimiser(self._plan.founding)
        vars(other).pop("_primed_sgd", None)  # it has this plan's weight decay
        return other

    def _train(self, estimator: Any, order: npt.NDArray[np.int64]) -> None:
        """Train on the samples `order`. scikit-learn's network has neither Huber's loss nor
        decoupled weight decay: these are added batch by batch."""
        if self._kind == "sklearn-sgd" or not (self._regression or self._adamw):
            self._partial_fit(estimator, self._train_x[order], self._data.train_y[order])
            return
        decay = estimator.learning_rate_init * self._plan.training.weight_decay
        decayed = self._arrays(estimator).values() if self._adamw and decay else ()
        for batch in batches(order, self._batch):
            x, y = self._train_x[batch], self._data.train_y[batch]
            if self._regression:  # the squared error of these labels has Huber's gradient
                predicted = estimator.predict(x)
                y = np.clip(y, predicted - HUBER, predicted + HUBER)
            shrinkage = [decay * array for array in decayed]
            estimator.batch_size = len(batch)
            self._partial_fit(estimator, x, y)
            for array, amount in zip(decayed, shrinkage, strict=True):
                array -= amount  # noqa: PLW2901

    def _partial_fit(self, estimator: Any, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> None:
        weighted = {} if self._weights is None else {"sample_weight": self._weights[y]}
        estimator.partial_fit(x, y, **weighted)

    def try_step(self, others: Iterable[int] = ()) -> None:  # noqa: ARG002
        """Train on one batch for nothing. Raises UserError when that cannot be."""
        order = next(epoch_orders(self._plan, self._index, 1, self.samples, self._ties))[
            : self._batch
        ]
        what = f"the model {self._kind} cannot be trained"
        with user_code_errors(what, SCALE_HINT), np.errstate(all="ignore"):
            estimator = self._estimator(self.initial(), 1)
            self._train(estimator, order)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return each model's mean loss on round t's draw of training samples."""
        chosen = loss_sample(self._plan, self._index, t, self.samples)
        return self._losses(models, chosen)

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return each model's mean loss on the samples held out."""
        held = judging(self._plan, self._index, self.samples, self._ties)
        if not len(held):
            raise ValueError("no samples are held out")
        return self._losses(models, held)

    def _losses(self, models: list[Vector], samples: npt.NDArray[np.int64]) -> list[float]:
        x, y = self._data.train_x[samples], self._data.train_y[samples]
        weights = None if self._weights is None else self._weights[y]
        each = (self._sample_losses(self.outputs(model, x), y) for model in models)
        losses = [float(np.average(values, weights=weights)) for values in each]
        return [loss if math.isfinite(loss) else math.inf for loss in losses]

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set."""
        return self.evaluate_on(model, self._data.test_x, self._data.test_y)

    def evaluate_on(self, model: Vector, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> Scores:
        """Return the scores of `model` [e] on inputs [m, *shape] with labels [m, ...]."""
        if not len(y):
            return UNTESTED
        outputs = self.outputs(model, x)
        loss = float(self._sample_losses(outputs, y).mean())
        return self._scorer.scores(y, self._scorer.reduce(outputs), loss)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the class, or the number in the label's unit, [m] of each input [m, *shape].

        Raises ValueError on another shape.
        """
        return self._scorer.predict(self.outputs(model, inputs))

    def outputs(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[np.float64]:
        """Return log-probabilities [m, classes], or standardised numbers [m, 1], of inputs
        [m, *shape]. Raises ValueError on another shape."""
        if inputs.shape[1:] != self._data.shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {self._data.shape}")
        if not len(inputs):
            return np.empty((0, self._scorer.task.outputs(self._data.classes)))
        x = np.asarray(inputs, dtype=np.float32).reshape(len(inputs), -1)
        with np.errstate(all="ignore"):
            estimator = self._estimator(model, 1)
            if self._regression:
                return np.asarray(estimator.predict(x), dtype=np.float64)[:, None]
            probabilities = np.asarray(estimator.predict_proba(x), dtype=np.float64)
            return np.log(np.maximum(probabilities, np.finfo(np.float32).tiny))

    def _sample_losses(self, outputs: npt.NDArray[Any], y: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the built-in task's loss [m], without torch."""
        from scipy.special import huber

        if self._regression:
            return np.asarray(huber(HUBER, outputs[:, 0] - y))
        return -np.take_along_axis(outputs, y[:, None], axis=1)[:, 0]

    def _shapes(self) -> dict[str, tuple[int, ...]]:
        """Return the fitted arrays' shapes; two classes need one output."""
        inputs = self._train_x.shape[1]
        outputs = self._data.classes if self._data.classes > 2 else 1
        if self._kind == "sklearn-sgd":
            return {"coef": (outputs, inputs), "intercept": (outputs,)}
        return {
            "coefs.0": (inputs, HIDDEN),
            "intercepts.0": (HIDDEN,),
            "coefs.1": (HIDDEN, outputs),
            "intercepts.1": (outputs,),
        }

    def _estimator(self, model: Vector, t: int) -> Any:
        """Return an estimator that has the weights of `model` [e], ready for round t."""
        arrays = self.manifest.unflatten(model)
        if self._kind == "sklearn-sgd":
            estimator = copy.deepcopy(self._primed_sgd)
            estimator.eta0 = self._sgd(t).eta0
        else:
            estimator = self._primed(self._mlp(t))
        for name, array in self._arrays(estimator).items():
            array[...] = arrays[name]
        return estimator

    @cached_property
    def _primed_sgd(self) -> Any:
        """Copying it is much faster than priming another, and every loss needs one."""
        return self._primed(self._sgd(1))

    def _primed(self, estimator: Any) -> Any:
        # One step on a blank batch makes scikit-learn create its arrays; then ours replace them.
        blank = np.zeros((self._batch, self._train_x.shape[1]), dtype=np.float32)
        classes = {} if self._regression else {"classes": np.arange(self._data.classes)}
        estimator.partial_fit(blank, np.zeros(self._batch, self._data.train_y.dtype), **classes)
        # The blank step's momentum goes with the optimiser; partial_fit makes a new one.
        vars(estimator).pop("_optimizer", None)
        return estimator

    def _arrays(self, estimator: Any) -> dict[str, npt.NDArray[Any]]:
        if self._kind == "sklearn-sgd":
            return {"coef": np.atleast_2d(estimator.coef_), "intercept": estimator.intercept_}
        layers = enumerate(zip(estimator.coefs_, estimator.intercepts_, strict=True))
        return {
            name: array
            for i, (coef, intercept) in layers
            for name, array in ((f"coefs.{i}", coef), (f"intercepts.{i}", intercept))
        }

    def _sgd(self, t: int) -> Any:
        from sklearn.linear_model import SGDClassifier, SGDRegressor

        estimator = partial(SGDClassifier, loss="log_loss")
        if self._regression:
            estimator = partial(SGDRegressor, loss="huber", epsilon=HUBER)
        return estimator(
            alpha=self._plan.training.weight_decay,
            learning_rate="constant",
            eta0=learning_rate(self._plan, t) * self._damping,
            shuffle=False,
        )

    def _mlp(self, t: int) -> Any:
        from sklearn.neural_network import MLPClassifier, MLPRegressor

        training = self._plan.training
        penalty = 0.0 if self._adamw else training.weight_decay
        return (MLPRegressor if self._regression else MLPClassifier)(
            hidden_layer_sizes=(HIDDEN,),
            solver="adam" if self._adamw else "sgd",
            beta_1=training.momentum,
            beta_2=ADAM_BETA2,
            # scikit-learn adds it before the bias correction: this equals torch's first step.
            epsilon=adam_eps(self._plan) * math.sqrt(1 - ADAM_BETA2),
            alpha=penalty * self._batch,  # scikit-learn divides it by the batch
            batch_size=self._batch,
            learning_rate_init=learning_rate(self._plan, t) * self._damping,
            momentum=training.momentum,
            nesterovs_momentum=False,
            shuffle=False,
            random_state=0,  # of weights that are replaced
        )
