"""The `Learner` whose training and evaluation are those of a Flower app's ClientApp."""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
from pydantic import BaseModel, ConfigDict

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.rng import Purpose, integer_seed
from peer.compute.global_generators import Generators
from peer.errors import StateError, UserError
from peer.learning.blend.blend import within
from peer.learning.flower import replies
from peer.learning.flower.arrays import Layout
from peer.learning.flower.callers import Callers
from peer.learning.flower.client import Call, Node, NotImplementedByAppError, holds_arrays
from peer.learning.flower.instructions import EVALUATE, TRAIN
from peer.learning.flower.server import ServerSide
from peer.learning.flower.state_arrays import state_arrays
from peer.learning.learner import (
    APP_CONTEXT,
    FEDERATED_PART,
    MAKING,
    STEP,
    AppLearner,
    Learner,
    LocalState,
    Scores,
    Vector,
    innermost,
)
from peer.metrics.app_names import accuracy_name, is_of_training, loss_name
from peer.metrics.app_text import UNLIKE_FLOWER
from peer.metrics.headline import headline_of
from peer.metrics.rows import ByApp, MetricRow
from peer.plan import DefencePlan, Plan
from peer.plan.module_settings import REPLACED
from peer.wording import flag

log = logging.getLogger(__name__)

FAILED_ROUNDS = 3
"""[choice] A device that learns without end outlives a failing app for so many rounds in a row."""
_FACTS = f"{STEP}flower.facts"
_MOST_SAMPLES = 2**40
_COLUMNS = {*MetricRow.model_fields, "round", "node", "graph", "method", "seed"}
"""Names that exported tables use already."""
_WITHOUT_LOSSES = "take a method that needs no losses, such as auto, panm-grad, cfl or fedavg"


class _SkippedError(Exception):
    """A call has failed, and the peer goes on without its reply."""


class _Facts(BaseModel):
    """What the replies so far have told. `t` is the round that is evaluated next."""

    model_config = ConfigDict(ser_json_inf_nan="constants")

    t: int = 1
    samples: int = 1
    of_training: dict[str, float] = {}
    has_chosen_by_loss: bool = False
    counts_in_percent: bool = False
    has_constant_loss: bool = False
    trains_whole_numbers: bool = False
    returned: list[str] | None = None  # the names of its arrays, where a reply lacks some


class _Kept(NamedTuple):
    """`context.state`, and the arrays that are no floats."""

    context: bytes
    local: LocalState


class FlowerLearner(AppLearner):
    """The app at one peer. Methods raise UserError, with the place, when the app fails.

    `samples` is the `num-examples` of the last training, and 1 before the first. `examples` are
    those of the ClientApp's last evaluation: None if it has not said how many, and 0 if it has
    evaluated nothing. With
    `has_secret_draws`, a training is seeded by the system, so that nobody can repeat its noise.
    `own_generators` are those that the app has seeded on import. On a device each call begins with
    them, since Flower starts a process for it. Where a peer `is_simulated` only its first round
    does, since Flower's simulation lets them go on; and only there the central evaluation runs.
    Only the trainings and evaluations of a learner that `is_real` touch the app's files.
    `lost` has what peers do otherwise than the ServerApp, by kind. Each is a warning and a mark.
    """

    def __init__(
        self,
        node: Node,
        callers: Callers,
        server: ServerSide,
        plan: Plan,
        *,
        is_real: bool,
        has_secret_draws: bool,
        own_generators: Generators,
        is_simulated: bool,
        lost: Mapping[str, str],
        defence: DefencePlan,
    ) -> None:
        for text in lost.values():
            warn_once(f"unlike Flower: {text}")
        self._lost = lost
        self.defence = defence
        self._is_simulated = is_simulated
        self._last_pair: tuple[float, float] | None = None  # a loss, and the accuracy beside it
        self._node = node
        self._callers = callers
        self._is_real = is_real
        self._is_only_compared = False
        self.examples: float | None = 0
        self._server = server
        self._plan = plan
        self._has_secret_draws = has_secret_draws
        self._own_generators = own_generators
        self._failed_in: dict[str, set[int]] = {}  # by kind of message, since its last success
        self._layout = Layout.of(server.initial)
        self.manifest = self._layout.manifest
        self._facts = _Facts()
        self._kept = _Kept(b"", {name: server.initial[name] for name in self.manifest.local})
        self._before_training = 0, self._kept

    @property
    def samples(self) -> int:
        """The weight of this peer in a mean."""
        return self._facts.samples

    def initial(self) -> Vector:
        """Return w_0 [e], which the ServerApp has made."""
        return self.manifest.flatten(self._server.initial)

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the app's training of round t."""
        if self._before_training[0] != t:
            self._before_training = t, self._kept
        self._kept = self._before_training[1]
        try:
            content, context = self._ask(TRAIN, model, t, is_real=self._is_real)
        except _SkippedError:
            self._facts.samples = 1
            self._facts.of_training = {}
            return model.copy()
        returned = self._layout.matched(replies.weights_in(content))
        if len(returned) < len(self._layout.slots):
            self._facts.returned = [*returned]
        arrays = self._layout.arrays(model, self._kept.local) | returned
        local = {name: arrays[name].astype(own.dtype) for name, own in self._kept.local.items()}
        self._note_whole_numbers(local)
        self._kept = _Kept(context, local)
        metrics, weight = replies.metrics_in(content, self._server.weight_key)
        self._facts.t = t
        self._facts.samples = self._as_samples(weight)
        self._facts.of_training = {
            name if is_of_training(name) else f"train_{name}": value
            for name, value in metrics.items()
        }
        with np.errstate(over="ignore"):  # the round deals with a model that has diverged
            return self.manifest.flatten(arrays)

    def _note_whole_numbers(self, local: LocalState) -> None:
        """Refuse arrays that are more than counters, are trained, and yet stay with their peer.
        Under a plan that names its rule, they get a mark."""
        trained = (n for n, own in local.items() if not np.array_equal(own, self._kept.local[n]))
        name = next((name for name in trained if local[name].size > 1), None)
        if name is None or self._plan.traits.is_alone:
            return
        fault = f"the app trains its array {name!r} of {local[name].dtype}, "
        fault += "and peers average only floats"
        if not (self._plan.app_server == REPLACED or self._plan.defence.is_robust):
            raise UserError(
                fault, "return it as floats, or name a defence.rule to keep it at its site"
            )
        self._facts.trains_whole_numbers = True
        warn_once(f"unlike Flower: {fault}")

    def _as_samples(self, weight: float | None) -> int:
        key = self._server.weight_key
        if weight is None or not math.isfinite(weight):
            warn_once(f"the app's training reports no {key}, so its peer has the weight 1")
            return 1
        samples = min(max(1, round(weight)), _MOST_SAMPLES)
        if samples != weight:
            warn_once(f"the app's {key} is rounded to a whole number of at least 1")
        return samples

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return the loss of each model [e] on the app's evaluation data, which marks all later
        scores. Flower has no other way to ask for a loss. `context.state` stays as it is. Unless
        the plan asks for losses, all are equal: a peer that catches up may take any model."""
        if not self._plan.judges_by_loss:
            return [0.0] * len(models)
        if models:
            self._facts.has_chosen_by_loss = True
            warn_once(
                "models are chosen by their loss on the app's evaluation data, so the scores that "
                "follow are marked as optimistic"
            )
        was_constant = self._facts.has_constant_loss
        losses = [self._loss_to_choose_by(model, max(1, t)) for model in models]
        # If the loss has just proved to be a constant, the first models have been judged by it.
        has_changed = self._facts.has_constant_loss != was_constant
        return self.train_losses(models, t) if has_changed else losses

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return what `train_losses` does."""
        return self.train_losses(models, self._facts.t)

    def _loss_to_choose_by(self, model: Vector, t: int) -> float:
        try:
            metrics, _ = self._evaluation(model, t)
        except _SkippedError:
            return math.inf
        if (name := loss_name(metrics)) is not None and self._is_real_loss(metrics, name):
            if metrics[name] < 0:
                raise UserError(
                    f"{self._plan.method} compares ratios of losses, and the app's {name} is "
                    "negative",
                    _WITHOUT_LOSSES,
                )
            return metrics[name]
        if (accuracy := self._accuracy(metrics)) is not None:
            what = "no loss" if name is None else "the same loss for all models"
            warn_once(f"the app reports {what}, so they are compared by their share of errors")
            return 1 - accuracy
        raise self._lack_of_losses([*metrics])

    def _lack_of_losses(self, reported: list[str]) -> UserError:
        asker = "defence.gate" if self._plan.defence.gate else self._plan.method
        return UserError(
            f"{asker} chooses by losses, and the app's evaluation reports "
            f"{shown(reported) or 'nothing'}",
            f"report a metric named loss, or {_WITHOUT_LOSSES}",
        )

    def _is_real_loss(self, metrics: dict[str, float], name: str) -> bool:
        """A `NumPyClient` must return a loss, so an app that has none returns a constant."""
        if (accuracy := self._accuracy(metrics)) is None:
            return True
        loss, last = metrics[name], self._last_pair
        self._last_pair = loss, accuracy
        is_impossible = loss == 0 and accuracy < 1
        is_repeated = last is not None and last[0] == loss and last[1] != accuracy
        if is_impossible or (is_repeated and math.isfinite(loss)):
            self._facts.has_constant_loss = True
        return not self._facts.has_constant_loss

    def enter_round(self, t: int) -> None:
        """Let the next evaluation be that of round t."""
        self._facts.t = max(1, t)

    def evaluate(self, model: Vector) -> Scores:
        """Return the app's metrics of `model` [e], with those of the last training."""
        try:
            metrics, context = self._evaluation(model, self._facts.t, is_real=self._is_real)
        except _SkippedError:
            return self._scores({})
        self._kept = self._kept._replace(context=context)
        if (name := loss_name(metrics)) is not None:
            self._is_real_loss(metrics, name)  # it learns of a constant before models are compared
        has_central = self._server.has_central and self._is_simulated and not self._is_only_compared
        is_scored_centrally = has_central and (self._server.has_central_headline or not metrics)
        is_last = self._facts.t >= self._plan.last
        central = {}
        if is_scored_centrally or (has_central and is_last):
            arrays = self._arrays_to_send(model, self._facts.t + 1)
            central = self._callers.central(self._facts.t, arrays, is_last=is_last)
        beside = {f"central_{name}": value for name, value in central.items()}
        if is_scored_centrally:
            if central:
                reason = "its ServerApp asks no node" if metrics else "no node evaluates anything"
                warn_once(f"the app's central evaluation gives the scores, since {reason}")
            beside |= {f"client_{name}": value for name, value in metrics.items()}
            metrics = central
        scores = self._scores(metrics | self._facts.of_training)
        if self.examples and float(self.examples).is_integer() and not is_scored_centrally:
            scores.samples = int(self.examples)
        known = [*(["loss"] if loss_name(metrics) else []), *scores.metrics]
        lost = [*self._lost, *(["integers"] if self._facts.trains_whole_numbers else [])]
        scores.named = {
            **scores.named,
            **{name: value for name, value in beside.items() if math.isfinite(value)},
            **{UNLIKE_FLOWER + kind: 1.0 for kind in lost},
        }
        if not metrics:
            self._warn_of_no_scores()
        elif self._before_training[0] and (wanted := headline_of(self._plan).name) not in known:
            warn_once(
                f"the app reports no {wanted}; the plan's task.metric, which bootstrap init "
                f"--metric writes, may be {shown(known)}"
            )
        return scores

    def stand_in_for(self, other: FlowerLearner, *, is_only_compared: bool) -> None:
        """Evaluate in the round of the peer's `other` learner. A model that `is_only_compared`
        gets no central evaluation, and any other is the peer's real one."""
        self._facts.t = other._facts.t
        self._is_only_compared = is_only_compared
        self._is_real = other._is_real and not is_only_compared

    def reported(self) -> list[str] | None:
        """Return the names of the metrics, by an evaluation of w_0 that leaves no mark and no
        state; None if that fails."""
        try:
            return [*self._evaluation(self.initial(), 1)[0]]
        except UserError:  # it may need what a training leaves in context.state
            return None

    def check_losses(self) -> None:
        """Raise UserError if the plan needs losses that the app lacks. Ask before the rounds."""
        names = self.reported() if self._plan.judges_by_loss else None
        if names is not None and not (loss_name(names) or accuracy_name(names)):
            raise self._lack_of_losses(names)

    def _warn_of_no_scores(self) -> None:
        if not self._server.has_central:
            warn_once("the app's ClientApp evaluates nothing, so the peers have no test scores")
        elif not self._is_simulated:
            warn_once("the app evaluates only centrally, so a device has no test scores")
        elif self._facts.t >= self._plan.last:
            warn_once("neither the app's ClientApp nor its central evaluation returns a score")

    def scores_of(self, tensors: LocalState, t: int) -> tuple[Scores, float] | None:
        """Return the scores of another peer's arrays, and the number of examples. None if either
        peer's state has arrays: the model would be judged with other layers than its own."""
        if holds_arrays(self._kept.context) or len(tensors) > len(self._layout.slots):
            return None
        metrics, _ = self._evaluation(self.manifest.flatten(tensors), t)
        return self._scores(metrics), self.examples or 1

    def _scores(self, metrics: dict[str, float]) -> Scores:
        named = {
            f"eval_{name}" if name in _COLUMNS else name: value if math.isfinite(value) else None
            for name, value in metrics.items()
            if name not in ("accuracy", "loss")
        }
        loss = loss_name(metrics)
        scores = Scores(self._accuracy(metrics), metrics[loss] if loss else math.nan, named=named)
        scores.by_app = self.by_app
        return scores

    @property
    def by_app(self) -> ByApp:
        """Whether the evaluation data have chosen among models, as `MetricRow` says it."""
        return "optimistic" if self._facts.has_chosen_by_loss else "fair"

    def _accuracy(self, metrics: dict[str, float]) -> float | None:
        name = accuracy_name(metrics)
        if name is None or not 0 <= metrics[name] <= 100:
            return None
        if metrics[name] > 1.001:
            self._facts.counts_in_percent = True
            warn_once(f"the app's {name} exceeds 1, so it is read as percent from now on")
        return min(1.0, metrics[name] / (100 if self._facts.counts_in_percent else 1))

    def _evaluation(
        self, model: Vector, t: int, *, is_real: bool = False
    ) -> tuple[dict[str, float], bytes]:
        """Return the metrics, and `context.state` afterwards."""
        self.examples = 0
        if self._server.has_stub:
            return {}, self._kept.context
        try:
            content, context = self._ask(EVALUATE, model, t, is_real=is_real)
        except NotImplementedByAppError:
            return {}, self._kept.context
        metrics, examples = replies.metrics_in(content, self._server.weight_key)
        if examples == 0 or not metrics:
            return {}, context
        self.examples = examples
        return metrics, context

    def _arrays_to_send(self, model: Vector, t: int) -> LocalState:
        """Return the arrays of `model` [e] for round t. After the first round, Flower's server has
        only those that the clients return."""
        arrays = self._layout.arrays(model, self._kept.local)
        if t == 1 or (names := self._facts.returned) is None:
            return arrays
        is_list = all(map(str.isdigit, arrays))
        return {str(at) if is_list else name: arrays[name] for at, name in enumerate(names)}

    def _ask(self, kind: str, model: Vector, t: int, *, is_real: bool) -> tuple[Any, bytes]:
        index = self._node.index
        arrays = self._arrays_to_send(model, t if kind == TRAIN else t + 1)
        arrays |= self._server.appended.get(kind, {})
        message = self._server.instructions.of(kind, index, t).message(arrays, index, t)
        seed = integer_seed(self._plan.seed, Purpose.BATCHES, index=index, t=t)
        goes_on = self._is_simulated and t > 1
        generators = {} if goes_on else self._own_generators
        known_seed = None if self._has_secret_draws else seed
        call = Call(self._node, message, self._kept.context, t, known_seed, generators)
        try:
            answer = self._callers.answer(call, is_real=is_real)
        except UserError as error:
            if self._plan.until is None or kind not in self._failed_in:
                raise
            self._failed_in[kind].add(t)
            if len(self._failed_in[kind]) > FAILED_ROUNDS:
                raise
            log.error("%s; the round goes on without that", error.message)
            raise _SkippedError from None
        self._failed_in[kind] = set()
        return answer

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:  # noqa: ARG002
        """Raise UserError: Flower has no message for it."""
        raise UserError("only a Flower app's own code can predict", "export its arrays")

    def exported(self, model: Vector, state: LocalState, *, with_state: bool) -> LocalState:
        """Return the arrays of `model` [e] and a local `state` in the app's order and types;
        `with_state`, those of `context.state` after them."""
        arrays = self._layout.arrays(model, state)
        if with_state:
            return arrays | state_arrays(state, self._layout)
        if holds_arrays(state[APP_CONTEXT].tobytes()):
            warn_once(
                "the files in models/ lack the arrays in the app's context.state, which may be "
                "samples; if they are personal layers, set final.with_state = true"
            )
        return arrays

    def begin_with(self, context: bytes) -> None:
        """Give an unused learner the `context.state` of an earlier model."""
        self._kept = self._kept._replace(context=context)
        self._before_training = 0, self._kept

    def local_state(self) -> LocalState:
        """Return `context.state`, the arrays that stay here, and what the replies have told."""
        as_bytes = {APP_CONTEXT: self._kept.context, _FACTS: self._facts.model_dump_json().encode()}
        tensors = {name: np.frombuffer(own, np.uint8) for name, own in as_bytes.items()}
        return self._kept.local | self._layout.stored | tensors

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises StateError for that of another model."""
        if Layout.stored_in(state) != self._layout:
            raise StateError(
                "the stored model has other arrays than the app has now",
                "give the app and the run config of before, or another " + flag("state"),
            )
        # An earlier plan may have put another network into use, and the rounds go on from this.
        state = state | within(MAKING + FEDERATED_PART, state)
        local = {name: state[name] for name in self.manifest.local}
        self._kept = _Kept(state[APP_CONTEXT].tobytes(), local)
        self._facts = _Facts.model_validate_json(state[_FACTS].tobytes())
        self._before_training = 0, self._kept

    def settle_training(self) -> LocalState:
        """Let the last training count for good, so that another one of its round goes on from it.
        Return what `resume_training` needs; nothing if it has left `context.state` as it was."""
        t, before = self._before_training
        self._before_training = t, self._kept
        return {} if self._kept.context == before.context else self.local_state()

    def resume_training(self, settled: LocalState) -> None:
        """Go on from a `settle_training` that no checkpoint has, if there is one of this app."""
        if Layout.stored_in(settled) == self._layout:
            self.restore(settled)
        else:  # a round that ends without training again must not show those of an earlier one
            self._facts.of_training = {}


def flower_in(learner: Learner) -> FlowerLearner:
    """Return the innermost one of an app's learners."""
    found = innermost(learner)
    assert isinstance(found, FlowerLearner)
    return found
