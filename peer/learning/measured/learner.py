"""A learner whose scores and losses come from the user's `evaluate`."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

import numpy as np
from torch import nn

from peer.base.contrast import Contrast
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.errors import EvaluationError, UserError
from peer.learning.blend.networks import Network
from peer.learning.ending.renewals import UNITS_OF_LEARNING
from peer.learning.learner import (
    MAKING,
    UNTESTED,
    Learner,
    LocalState,
    Scores,
    Vector,
    Wrapper,
    local_state,
    restore,
)
from peer.learning.measured.ignored import Ignored
from peer.learning.measured.judge import Judge
from peer.learning.measured.measure import Measure, Result
from peer.learning.measured.parts import beginning_of
from peer.learning.modules.weights import model_part
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.opaque.loaders import Loaders, length_of, samples_in
from peer.plan import Plan

LEAST_LOSS: Final = 0.1
"""[choice] The loss of the best network so far. PANM divides by losses, so none may be 0."""
ERRORS_IN_A_UNIT: Final = 8.0
"""[choice] A unit of loss is also at least the deviation of single samples, and so many standard
errors. That makes it about as telling as a nat of a classifier."""
_SCALE: Final = f"{MAKING}scale"


def rest(learner: Learner) -> None:
    """Let a learner whose module serves only one network give back memory until its next fit."""
    if isinstance(learner, OpaqueLearner):
        learner.rest()


class Measured(Wrapper):
    """A `Learner` around `whole`, whose module `make` returns, at a site with these `loaders`.

    Choices go by the validation loader, or else by the first batches of the training loader. The
    test loader only gives scores. Without a `measure`, or with one that has `ignored` an argument,
    all networks count as equally good.
    """

    has_own_measure = True

    def __init__(
        self,
        whole: Learner,
        make: Callable[[], nn.Module],
        measure: Measure | None,
        loaders: Loaders,
        plan: Plan,
    ) -> None:
        self.whole = whole
        self.measure = measure
        self.loaders = loaders
        self.ignored = Ignored()
        self._make = make
        self._plan = plan
        self._checked_without: list[str] = []
        # The merit of w_0, the noise in it, and the best merit that a choice has seen.
        self._scale: tuple[float, float, float] | None = None

    @cached_property
    def judge(self) -> Judge:
        """It is made late, since the layout may change until the learner is used."""
        assert self.measure is not None
        return Judge(self._make, self.manifest, self.measure)

    @property
    def validates(self) -> bool:
        """Whether it can measure networks on samples that none was trained on."""
        return self.measure is not None and self.loaders.validation is not None

    @cached_property
    def for_choices(self) -> Any:
        """The loader by which networks are compared; None if there is none but the test loader."""
        train, validation, test = self.loaders
        if self.measure is None or (validation is None and train is test):
            return None
        if validation is not None:
            return validation
        return beginning_of(train, self._plan.matching.loss_samples)

    def network(self, model: Vector) -> Network:
        """Return the network of `model` [e] with the attributes that the site's own has now."""
        return Network(model, model_part(local_state(self.whole), self.manifest))

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t. Raises UserError, also if the module
        needs something for its scores that no export can hold."""
        self.rest()
        trained = self.whole.fit(model, t)
        whole = self.whole
        if isinstance(whole, OpaqueLearner) and whole.lost != self._checked_without:
            self._check_export(whole, trained)
            self._checked_without = whole.lost
        rest(whole)
        return trained

    def rest(self) -> None:
        """Give back the memory of a large module that is measured, for a training."""
        if "judge" in vars(self):
            self.judge.rest()

    def _check_export(self, whole: OpaqueLearner, trained: Vector) -> None:
        measure = self.measure
        loader = self.loaders.validation if self.validates else self.loaders.test
        if measure is None or loader is None or whole.step_failure:
            return
        wanted = whole.with_trained_module(lambda module: measure.of(module, loader).merit)
        try:
            found, again = (self.judge.result(self.network(trained), loader).merit for _ in "12")
        except EvaluationError:
            found = again = math.inf
        is_repeatable = found == again and math.isfinite(wanted)
        if is_repeatable and not math.isclose(found, wanted, rel_tol=1e-4, abs_tol=1e-6):
            raise UserError(
                f"evaluate needs what the training step has done to {shown(whole.lost)} of the "
                "module, and no export can hold that",
                "make layers and objects in the module's __init__, and let the step change their "
                "values",
            )

    def evaluate(self, model: Vector) -> Scores:
        """Return the numbers of `evaluate` for `model` [e] on the test loader."""
        return self.scores_of(self.network(model), self.loaders.test)

    def scores_of(self, network: Network, loader: Any) -> Scores:
        """Return the numbers of `evaluate` for any network and loader."""
        if self.measure is None or loader is None:
            return UNTESTED
        result = self.judge.result(network, loader)
        if not math.isfinite(result.merit):
            warn_once(f"a model's {self.measure.headline.name} is not finite, so it has no score")
        self._check_module(result, network, loader)
        return self.measure.scores(result)

    def _check_module(self, result: Result, network: Network, loader: Any) -> None:
        if self.ignored.is_open("module"):
            initial = Network(self.initial(), network.local)
            self.ignored.check_module(self.judge, result, network, initial, loader)

    def check_arguments(self, result: Result, network: Network, loader: Any) -> None:
        """Find out whether `evaluate` has `ignored` the network or the loader of a result, which is
        the test loader or that `for_choices`. Only the use of the arguments decides that."""
        self._check_module(result, network, loader)
        if self.ignored.is_open("loader"):
            other = self.for_choices if loader is self.loaders.test else self.loaders.test
            self.ignored.check_loader(self.judge, result, network, loader, other)

    def merit_of(self, network: Network) -> float:
        """Return a network's merit on the loader `for_choices`; NaN if that cannot be measured."""
        if self.for_choices is None or self.ignored.argument:
            return math.nan
        try:
            result = self.judge.result(network, self.for_choices)
        except EvaluationError as error:
            if self.validates:
                raise
            warn_once(
                f"on the training loader, {error.message}; so no network is compared with another, "
                "unless the site gives (train, validation, test)"
            )
            return math.nan
        self.check_arguments(result, network, self.for_choices)
        return math.nan if self.ignored.argument else result.merit

    def train_losses(self, models: list[Vector], t: int) -> list[float]:  # noqa: ARG002
        """Return how far each model [e] is behind the best one so far, in units, plus
        `LEAST_LOSS`. So neither the scale nor the sign of the user's measure matters."""
        merits = [self.merit_of(self.network(model)) for model in models]
        if not (known := [merit for merit in merits if math.isfinite(merit)]):
            return [LEAST_LOSS] * len(models)
        unit = self.unit_beside(*known)
        assert self._scale is not None
        losses = [LEAST_LOSS + (self._scale[2] - merit) / unit for merit in merits]
        return [loss if math.isfinite(loss) else math.inf for loss in losses]

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return the losses on the validation loader. Without one they are all equal, since a
        site's own network would always win on its training samples."""
        return self.train_losses(models, 0) if self.validates else [LEAST_LOSS] * len(models)

    def contrast(self, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:  # noqa: ARG002
        """Compare two models [e] by the user's measure; see `contrast_of`."""
        behind, ahead = self.network(model), self.network(rival)
        merit, rivals = self.merit_of(behind), self.merit_of(ahead)
        if not math.isfinite(rivals) or (held and not self.validates):
            return Contrast(0.0, 0.0)
        if not math.isfinite(merit):
            return Contrast(math.inf, 0.0)
        self.unit_beside(rivals)
        assert self._scale is not None
        first, deviation, _ = self._scale
        excess = rivals - merit
        scale = float(np.nanmax([0.0, rivals - first, deviation]))
        spread = self.judge.lead(ahead, behind, self.for_choices).spread if excess > 0 else None
        if spread is None:
            return Contrast(excess, scale)
        return Contrast.with_error(excess, scale, *spread)

    def unit_beside(self, *merits: float) -> float:
        """Note some finite merits, and return the difference that counts as one unit of loss."""
        first, noise, best = self._scale or self._first_scale(merits[0])
        best = max(best, *merits)
        self._scale = first, noise, best
        learned = best - first
        if math.isnan(noise):  # without an idea of chance, only a large difference is one
            return learned or 1.0
        return max(noise, learned / UNITS_OF_LEARNING) or 1.0

    def _first_scale(self, merit: float) -> tuple[float, float, float]:
        """Measure w_0. Another network's `merit` stands in where that fails."""
        loader = self.for_choices
        network = self.network(self.initial())
        try:
            result = self.judge.result(network, loader)
        except EvaluationError:
            return merit, math.nan, merit
        first = result.merit if math.isfinite(result.merit) else merit
        if (spread := self.judge.spread([network], [result], loader)) is None:
            return first, math.nan, first
        in_batches = (length_of(loader) or 1) * (getattr(loader, "batch_size", None) or 1)
        samples = max(spread.units, min(in_batches, samples_in(loader) or in_batches))
        return first, spread.error * max(ERRORS_IN_A_UNIT, math.sqrt(samples)), first

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and the scale of the losses."""
        scale = {} if self._scale is None else {_SCALE: np.array(self._scale)}
        return local_state(self.whole) | scale

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        restore(self.whole, {n: own for n, own in state.items() if not n.startswith(MAKING)})
        self._scale = tuple(state[_SCALE].tolist()) if _SCALE in state else None

    def groups(self) -> Mapping[str, Sequence[str]]:
        """Return what the words of training.personal stand for; only `forward` would show that."""
        return self.whole.groups() if hasattr(self.whole, "groups") else {}

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`."""
        whole: Any = self.whole
        whole.share_frozen()
