"""The learner protocol: flat parameters in, flat parameters out.

Everything outside `peer.learning` sees a model as one float32 vector and a `Manifest`; which
library trains it is the learner's own affair. `TorchLearner` and `EstimatorLearner` implement this.
"""

from __future__ import annotations

import hashlib
import json
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol, Self, TypeVar, cast, runtime_checkable

import numpy as np
import numpy.typing as npt

from peer.base.contrast import Contrast
from peer.base.user_code import user_code_errors
from peer.errors import UserError
from peer.metrics.rows import METRICS, ByApp
from peer.metrics.verdict import Verdict
from peer.plan import DefencePlan

Item = TypeVar("Item")

Vector = npt.NDArray[np.float32]
"""A model as one flat float32 vector, shape [e]."""

LocalState = dict[str, npt.NDArray[Any]]
"""What a learner keeps from round to round beside the vector, by name: integer buffers, say."""

FINAL = "final/"
"""Prefix of the tensors of a `LocalState` that panmesh adds to a model: prior and blend."""
MAKING = "making/"
"""Prefix of those that a blend and a verdict are made of, and that are no part of a model."""
FEDERATED_PART = "federated/"
"""Prefix within `MAKING` of the federated network's state, while another network is in use."""
STEP = "step/"
"""Prefix of the state of the optimisers that a user's training step keeps."""
ATTRIBUTES = f"{STEP}attributes"
"""The bytes of what that step has set on the module beside its tensors."""
ANSWERS = f"{STEP}answers"
"""The bytes by which other code is noticed; see `peer.learning.opaque.answers`."""
READ = f"{STEP}read"
"""The names of attributes and buffers that `evaluate` has read, as a JSON list."""
RECORDS = (ATTRIBUTES, ANSWERS, READ)
"""What a model has beside its tensors."""
APP_CONTEXT = f"{STEP}flower.context"
"""The tensor that has a Flower app's `context.state`, as Flower's protobuf."""
TRAINED_TWICE = 1 << 22
"""[choice] Values of the largest model that is trained alone, too, without being asked for."""
THAWED = f"{STEP}thawed/"
"""Prefix of the frozen tensors that a step has changed after all, such as a moving average."""


@dataclass(frozen=True)
class Entry:
    """One tensor of a model: name, shape, and whether it is trained or a float buffer (such as
    BatchNorm's running mean)."""

    name: str
    shape: tuple[int, ...]
    trainable: bool = True

    @property
    def size(self) -> int:
        """Number of values."""
        return int(math.prod(self.shape))


@dataclass(frozen=True)
class Manifest:
    """The layout of a flat model: trainable entries first, float buffers after them, in order.

    The entries are the shared tensors. Only the first `trainable` values enter g and h (the cosines
    of PANM-Grad and CFL). The rest of the model never leaves the peer. The learner's local state
    has the tensors named `local` (integers, which all peers begin with alike) and `personal` (which
    may differ in every way). `frozen` ones never change, and have the digest `frozen_digest`.
    """

    entries: tuple[Entry, ...]
    local: tuple[str, ...] = ()
    personal: tuple[str, ...] = ()
    frozen: tuple[Entry, ...] = ()
    frozen_digest: str = ""

    def __post_init__(self) -> None:
        flags = [entry.trainable for entry in self.entries]
        if flags != sorted(flags, reverse=True):
            raise ValueError("trainable entries come before buffers")

    @cached_property
    def size(self) -> int:
        """e, the number of values of a model."""
        return sum(entry.size for entry in self.entries)

    @cached_property
    def trainable(self) -> int:
        """The number of values that are trained."""
        return sum(entry.size for entry in self.entries if entry.trainable)

    @property
    def whole_size(self) -> int:
        """The number of values of a model and of the frozen tensors together."""
        return self.size + sum(entry.size for entry in self.frozen)

    @property
    def whole_bytes(self) -> int:
        """The bytes of these, in float32."""
        return 4 * self.whole_size

    def unflatten(self, vector: Vector) -> dict[str, Vector]:
        """Return {name: view of `vector` [e] in the entry's shape}.

        Raises ValueError on another size.
        """
        if vector.shape != (self.size,):
            raise ValueError(f"a model of this manifest has {self.size} values, not {vector.shape}")
        views, start = {}, 0
        for entry in self.entries:
            views[entry.name] = vector[start : start + entry.size].reshape(entry.shape)
            start += entry.size
        return views

    def flatten(self, arrays: Mapping[str, npt.ArrayLike]) -> Vector:
        """Return the flat vector [e] of named arrays.

        Raises ValueError on missing names or other shapes.
        """
        vector = np.empty(self.size, dtype=np.float32)
        for name, view in self.unflatten(vector).items():
            if name not in arrays or np.shape(arrays[name]) != view.shape:
                raise ValueError(f"no array {name!r} of shape {view.shape}")
            view[...] = arrays[name]
        return vector

    def named(self, vector: Vector, state: LocalState) -> LocalState:
        """Return a model's tensors by name: those of `vector` [e], the local, personal and `FINAL`
        ones, and what a step has changed beside them: `ATTRIBUTES` and `THAWED`."""
        added = filter(_is_added, state)
        kept = (name for name in (*self.local, *self.personal, *added) if name in state)
        return self.unflatten(vector) | {name: state[name] for name in kept}

    def digest(self, initial: Vector, state: LocalState | None = None) -> str:
        """Return 32 hex digits of the layout, w_0 [e], the frozen and the initial local tensors;
        without a `state`, it leaves the local tensors out."""
        layout = json.dumps([[e.name, list(e.shape), e.trainable] for e in self.entries])
        sha = hashlib.sha256(layout.encode())
        sha.update(np.ascontiguousarray(initial, dtype="<f4").data)
        for name, tensor in [] if state is None else [(name, state[name]) for name in self.local]:
            value = tensor.astype(tensor.dtype.newbyteorder("<"))
            sha.update(json.dumps([name, value.dtype.str, value.shape]).encode())
            sha.update(value.tobytes())
        sha.update(self.frozen_digest.encode())
        return sha.hexdigest()[:32]


def _is_added(name: str) -> bool:
    """Tell whether a name of the local state belongs to the model, although no manifest has it."""
    return name in RECORDS or name.startswith((FINAL, THAWED))


class _ScoreFields(NamedTuple):
    accuracy: float | None
    loss: float
    own: tuple[float, ...] = ()


class Scores(_ScoreFields):
    """Result of an evaluation, a tuple of three: `accuracy` in [0, 1] (None if the task has none),
    the task's mean `loss` (nats in classification), and `own` metrics in the order of `METRICS`.

    `named` are the task's other metrics. Without test samples, accuracy is None and loss is NaN.
    `verdict` compares a peer's final model with its best one alone, if it has trained alone, too.
    `by_app` is as in `MetricRow`. `samples` is the number of test samples, where the scores are
    known to count each of them once.
    """

    named: Mapping[str, float | None] = MappingProxyType({})
    verdict: Verdict | None = None
    by_app: ByApp | None = None
    samples: int | None = None

    def __new__(
        cls,
        accuracy: float | None,
        loss: float,
        own: tuple[float, ...] = (),
        named: Mapping[str, float | None] | None = None,
        verdict: Verdict | None = None,
        *,
        samples: int | None = None,
    ) -> Self:
        """Keep all that follows `own` beside the tuple: programs unpack three fields."""
        scores = super().__new__(cls, accuracy, loss, own)
        if named:
            scores.named = dict(named)
        if verdict is not None:
            scores.verdict = verdict
        if samples is not None:
            scores.samples = samples
        return scores

    @property
    def metrics(self) -> dict[str, float | None]:
        """All metrics by name, None where undefined. An `own` one replaces the task's."""
        accuracy = {} if self.accuracy is None else {"accuracy": self.accuracy}
        return {**accuracy, **self.named, **dict(zip(METRICS, self.own, strict=False))}


UNTESTED = Scores(None, math.nan)
"""The scores of a peer without test samples."""


def own_figures(labels: npt.NDArray[Any], predicted: npt.NDArray[Any]) -> tuple[float, ...]:
    """Return what the metrics of one's own make of predictions [m] beside the labels [m].

    Raises UserError when one of them fails.
    """
    figures = []
    for name, function in METRICS.items():
        with user_code_errors(f"the metric {name} failed"):
            figures.append(float(function(labels, predicted)))
    return tuple(figures)


def columns_of(scores: Scores | None) -> dict[str, Any]:
    """Return the columns of a row that scores fill; None in a round that was not evaluated."""
    if scores is None:
        return {"accuracy": None, "loss": None}
    metrics = scores.metrics
    accuracy = metrics.pop("accuracy", None)
    loss = None if math.isnan(scores.loss) else scores.loss  # a user's `evaluate` may give none
    columns: dict[str, Any] = {"accuracy": accuracy, "loss": loss, "metrics": metrics}
    if scores.samples is not None:
        columns["scored_samples"] = scores.samples
    if scores.by_app is not None:
        loss = scores.loss if math.isfinite(scores.loss) else None
        columns |= {"loss": loss, "by_app": scores.by_app}
    return columns if scores.verdict is None else columns | {"verdict": scores.verdict}


class Learner(Protocol):
    """Trains and judges models on one peer's data.

    Every method is deterministic: randomness comes from (seed, index, t, purpose). No method
    changes a vector it is given. Vectors have shape [manifest.size]; another size raises
    ValueError. The methods may be called from a worker thread, one call at a time.

    Examples:
        A learner keeps its model in one vector. examples/extending/softmax.py is a whole learner.

        >>> import numpy as np
        >>> from panmesh import Entry, Manifest
        >>> manifest = Manifest((Entry("weight", (64, 10)), Entry("bias", (10,))))
        >>> model = np.zeros(manifest.size, np.float32)  # what `initial` returns
        >>> manifest.unflatten(model)["weight"].shape  # a view, for `fit` to train in a copy
        (64, 10)
    """

    @property
    def manifest(self) -> Manifest:
        """The layout of this learner's model."""
        ...

    @property
    def samples(self) -> int:
        """Number of training samples."""
        ...

    def initial(self) -> Vector:
        """Return w_0 [e]: the same at every peer of a federation."""
        ...

    def fit(self, model: Vector, t: int) -> Vector:
        """Return w^{t-1/2} [e]: `model` after the plan's local epochs of round t (1-based)."""
        ...

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return F_i of each model: mean loss on the round's draw of training samples."""
        ...

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return each model's mean loss on the samples that are held out for the gate.

        Raises ValueError when there are none.
        """
        ...

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` on the peer's own test set."""
        ...

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the prediction [m] of each input [m, ...] shaped like the training inputs."""
        ...


@runtime_checkable
class Stateful(Protocol):
    """A learner with more state than the vector.

    The state after a `fit` of round t is in the checkpoint of round t. A second `fit` of the same
    round begins with the same state as the first.
    """

    def local_state(self) -> LocalState:
        """Return a copy of the state, by name."""
        ...

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        ...


@runtime_checkable
class WithOutputs(Protocol):
    """A learner that gives what `Task.scores` takes. Both built-in learners do."""

    def outputs(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the raw outputs [m, k] of inputs [m, ...] shaped like the training inputs."""
        ...


class WithOtherTests(Protocol):
    """A learner that can be tested on other samples than its own. Both built-in learners can."""

    def evaluate_on(self, model: Vector, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> Scores:
        """Return the scores of `model` [e] on inputs [m, *shape] with labels [m, ...]."""
        ...


@runtime_checkable
class Proximal(Protocol):
    """A learner that can train with a proximal term, as Ditto needs it."""

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return what `fit` does with lambda / 2 ||w - anchor||^2 in the loss; all are [e]."""
        ...


class AppLearner(ABC):
    """A learner that runs an app of another framework, which has its own rounds and types.

    `defence` is how its peer combines the neighbours' models: the plan's, or the app's robust rule.
    """

    defence: DefencePlan

    @abstractmethod
    def enter_round(self, t: int) -> None:
        """Let the next evaluation be that of round t, in which it may not have trained."""

    @abstractmethod
    def scores_of(self, tensors: LocalState, t: int) -> tuple[Scores, float] | None:
        """Return the scores of another peer's `exported` tensors and the number of examples, if
        these tensors are a whole model."""

    @abstractmethod
    def exported(self, model: Vector, state: LocalState, *, with_state: bool) -> LocalState:
        """Return the tensors of a `model` [e] and a local `state`, as the app has them. What the
        app keeps beside its model is among them only `with_state`."""

    @abstractmethod
    def settle_training(self) -> LocalState:
        """Let the last training count for good, since its model is about to leave. Return what must
        be stored before that, which may be nothing."""

    @abstractmethod
    def resume_training(self, settled: LocalState) -> None:
        """Go on from what `settle_training` has returned since the last checkpoint, if anything."""


@runtime_checkable
class Opaque(Protocol):
    """A learner that leaves a module as its user made it. Its complex numbers are pairs in the
    vector, and its step may change frozen tensors."""

    def for_state_dict(self, tensors: LocalState) -> LocalState:
        """Return a model's tensors as the module's `load_state_dict` takes them."""
        ...

    def rest(self) -> None:
        """Give back the memory of a large module, until the next `fit`."""
        ...


@runtime_checkable
class Proxy(Protocol):
    """A learner that stands for another one, which may be in another process."""

    def at_learner(self, function: Callable[..., Item], *arguments: Any) -> Item:
        """Return `function(learner, *arguments)` of that one."""
        ...


def innermost(learner: object) -> object:
    """Return a learner without all its wrappers."""
    while isinstance(learner, Wrapper):
        learner = learner.whole
    return learner


def has_own_step(learner: object) -> bool:
    """Tell whether the user's code trains a learner's model."""
    learner = innermost(learner)
    return isinstance(learner, AppLearner) or getattr(learner, "has_own_step", False)


def step_failure(learner: object) -> str:
    """Return why the user's step has not trained in the last round; empty if it has."""
    while isinstance(learner, Wrapper) and not hasattr(learner, "step_failure"):
        learner = learner.whole
    return getattr(learner, "step_failure", "")


def rest(learner: object) -> None:
    """Let a learner whose module serves only one network give back memory until its next `fit`."""
    if isinstance(learner, Opaque):
        learner.rest()


def after_mean(learner: object, mean: Vector, t: int) -> Vector:
    """Return a coordinator's `mean` [e] of round t after the learner's server optimiser, if any."""
    while isinstance(learner, Wrapper) and not hasattr(learner, "after_mean"):
        learner = learner.whole
    step = getattr(learner, "after_mean", None)
    return mean if step is None else step(mean, t)


def kept_from(learner: object) -> int | None:
    """Return the round of the model in use, if that has stayed at the last renewal."""
    while isinstance(learner, Wrapper) and not hasattr(learner, "kept_from"):
        learner = learner.whole
    return getattr(learner, "kept_from", None)


def has_own_measure(learner: object) -> bool:
    """Tell whether a learner's losses are made of the user's `evaluate`, and so are not in nats."""
    while isinstance(learner, Wrapper) and not hasattr(learner, "has_own_measure"):
        learner = learner.whole
    return getattr(learner, "has_own_measure", False)


def contrast_of(learner: Learner, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:
    """Compare a `model` [e] with a `rival` [e] on round t's draw of training samples, or on those
    that are `held` out. A learner without a method `contrast` gives no standard error."""
    if hasattr(learner, "contrast"):
        found: Contrast = learner.contrast(model, rival, t, held=held)
        return found
    return contrast_by_losses(learner, model, rival, t, held=held)


def contrast_by_losses(
    learner: Learner, model: Vector, rival: Vector, t: int, *, held: bool
) -> Contrast:
    """Return the `contrast_of` two models [e] by a learner's mean losses alone."""
    models = [model, rival, learner.initial()]
    losses = learner.held_losses(models) if held else learner.train_losses(models, t)
    return Contrast.of_losses(np.array(losses)[:, None])


def app_in(learner: object) -> AppLearner | None:
    """Return the `AppLearner` that a learner is or wraps, if any."""
    learner = innermost(learner)
    return learner if isinstance(learner, AppLearner) else None


def enter_round(learner: Learner, t: int) -> None:
    """Tell a learner that needs to know it which round it is about to evaluate."""
    if (app := app_in(learner)) is not None:
        app.enter_round(t)


def proximal(learner: Learner) -> Proximal:
    """Return the learner. Raises UserError when it cannot train with a proximal term."""
    if not isinstance(learner, Proximal):
        raise UserError(
            "the learner cannot train with a proximal term",
            "give it a method fit_near(model, anchor, t), or take another method",
        )
    return learner


def local_state(learner: Learner) -> LocalState:
    """Return what a learner keeps beside the vector: nothing, where it is not `Stateful`."""
    return learner.local_state() if isinstance(learner, Stateful) else {}


def restore(learner: Learner, state: LocalState) -> None:
    """Give a learner back what `local_state` returned. Raises ValueError when it is not its own."""
    if isinstance(learner, Stateful):
        learner.restore(state)
    elif state:
        raise ValueError("the learner keeps nothing beside the model")


def frozen_tensors(learner: Learner) -> LocalState:
    """Return the values of the manifest's `frozen` tensors, by a learner's method of this name."""
    return learner.frozen_tensors() if learner.manifest.frozen else {}  # type: ignore[attr-defined]


def tensors_of(learner: Learner, model: Vector) -> LocalState:
    """Return all tensors of a peer's model by name: those of `model` [e], and what it keeps."""
    if (app := app_in(learner)) is not None:
        return app.exported(model, local_state(learner), with_state=True)
    return model_tensors(learner, model, local_state(learner))


def model_tensors(learner: Learner, model: Vector, state: LocalState) -> LocalState:
    """Return the `tensors_of` a learner that has this local `state`. Frozen tensors have their own
    names there, also if a step has changed them."""
    named = learner.manifest.named(model, state)
    tensors = {name: own for name, own in named.items() if not name.startswith(THAWED)}
    tensors |= frozen_tensors(learner)
    whole = innermost(learner)
    return whole.for_state_dict(tensors) if isinstance(whole, Opaque) else tensors


def in_real_numbers(tensors: LocalState) -> LocalState:
    """Return tensors as a vector has them: a complex one [...] as [..., 2]."""
    return {
        name: np.stack([own.real, own.imag], -1) if np.iscomplexobj(own) else own
        for name, own in tensors.items()
    }


def take_tensors(learner: Learner, tensors: LocalState) -> Vector:
    """Give a learner what it keeps of a model's `tensors_of`, and return the vector [e].

    Raises ValueError for the tensors of another model.
    """
    tensors = in_real_numbers(tensors)
    state = {n: tensors.get(n, own) for n, own in local_state(learner).items() if not _is_added(n)}
    state |= {name: own for name, own in tensors.items() if _is_added(name)}
    restore(learner, state)
    if isinstance(innermost(learner), Opaque) and (thawed := _thawed_in(tensors, learner)):
        restore(learner, state | thawed)
    return learner.manifest.flatten(tensors)


def _thawed_in(tensors: LocalState, learner: Learner) -> LocalState:
    """Return the frozen tensors of a model that are not the learner's. Raises ValueError."""
    thawed = {}
    for name, own in frozen_tensors(learner).items():
        given = tensors.get(name, own)
        if given.shape != own.shape:
            raise ValueError(f"no array {name!r} of shape {own.shape}")
        if not np.array_equal(given, own, equal_nan=True):
            thawed[THAWED + name] = given
    return thawed


def digest(learner: Learner) -> str:
    """Return the digest of a learner that has not been used: of its layout and where it starts."""
    return learner.manifest.digest(learner.initial(), local_state(learner))


class Wrapper:
    """The base of a learner around another one, `whole`, to which it forwards every call."""

    whole: Learner

    @property
    def manifest(self) -> Manifest:
        """The layout of the vector."""
        return self.whole.manifest

    @property
    def samples(self) -> int:
        """Number of training samples."""
        return self.whole.samples

    def initial(self) -> Vector:
        """Return w_0 [e]."""
        return self.whole.initial()

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t."""
        return self.whole.fit(model, t)

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return `model` [e], trained near `anchor` [e]. Raises UserError as `proximal` does."""
        return proximal(self.whole).fit_near(model, anchor, t)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return F_i of each model [e]."""
        return self.whole.train_losses(models, t)

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return the loss of each model [e] on the samples held out."""
        return self.whole.held_losses(models)

    def contrast(self, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:
        """See `contrast_of`."""
        return contrast_of(self.whole, model, rival, t, held=held)

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set."""
        return self.whole.evaluate(model)

    def evaluate_on(self, model: Vector, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> Scores:
        """See `WithOtherTests`, which `whole` must be."""
        return cast(WithOtherTests, self.whole).evaluate_on(model, x, y)

    @property
    def measures_itself(self) -> bool:
        """Whether the user's `evaluate` scores its models, and so gives `validation_scores`."""
        return isinstance(self.whole, Wrapper) and self.whole.measures_itself

    def validation_scores(self, model: Vector) -> Scores | None:
        """Return the user's scores of `model` [e] on the validation loader; None without any."""
        return self.whole.validation_scores(model) if isinstance(self.whole, Wrapper) else None

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the prediction [m] of each input [m, ...]."""
        return self.whole.predict(model, inputs)

    def local_state(self) -> LocalState:
        """Return what the learner keeps beside the vector."""
        return local_state(self.whole)

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        restore(self.whole, state)

    def frozen_tensors(self) -> LocalState:
        """Return the values of the frozen tensors."""
        return frozen_tensors(self.whole)
