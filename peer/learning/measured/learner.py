"""A learner whose scores and losses come from the user's `evaluate`."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final, NamedTuple

import numpy as np

from peer.base.contrast import Contrast
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.rng import GLOBAL_RNG
from peer.errors import EvaluationError, StepError, UserError
from peer.learning.blend.candidates import INITIAL, NETWORK
from peer.learning.blend.comparison import empty_verdict
from peer.learning.ending.lead import Lead
from peer.learning.ending.network import Network, model_part
from peer.learning.ending.renewals import UNITS_OF_LEARNING
from peer.learning.idle import left_by_training, read_in, read_record
from peer.learning.learner import (
    ANSWERS,
    ATTRIBUTES,
    MAKING,
    READ,
    UNTESTED,
    Learner,
    LocalState,
    Manifest,
    Scores,
    Vector,
    local_state,
    rest,
    restore,
)
from peer.learning.measured.ignored import ArgumentChecks
from peer.learning.measured.judge import Judge
from peer.learning.measured.measure import Measure, Result
from peer.learning.measured.parts import beginning_of
from peer.learning.opaque.counting import counting, samples_given, samples_in
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.opaque.loaders import Loaders, length_of
from peer.learning.selection.scored import HeldOut, Scored
from peer.learning.selection.verdicts import luck_of_training, with_lead
from peer.learning.training.own_step.attributes import names_in
from peer.metrics.verdict import Verdict
from peer.plan import Plan
from peer.plan.catalog import OWN

LEAST_LOSS: Final = 0.1
"""[choice] The loss of the best network so far. PANM divides by losses, so none may be 0."""
ERRORS_IN_A_UNIT: Final = 8.0
"""[choice] A unit of loss is also at least the deviation of single samples, and so many standard
errors. That makes it about as telling as a nat of a classifier."""
_SCALE: Final = f"{MAKING}scale"


class Divided(NamedTuple):
    """What makes an unused `learner` without some training samples, and a `loader` of these."""

    learner: Callable[[], Learner]
    loader: Any


class Measured(Scored):
    """A `Learner` around `whole`, at a site with these `loaders`. `held_out` divides the training
    loader, if that can be done.

    Choices go by the validation loader, or else by the first batches of the training loader. The
    test loader only gives scores. Without a `measure`, all networks count as equally good.
    """

    has_own_measure = True

    def __init__(
        self,
        whole: Learner,
        make_judge: Callable[[Manifest, Measure], Judge],
        measure: Measure | None,
        loaders: Loaders,
        plan: Plan,
        *,
        held_out: Callable[[], Divided | None],
    ) -> None:
        self.whole = whole
        self.measure = measure
        self.loaders = loaders
        self.validates = measure is not None and loaders.validation is not None
        self.can_choose = self.validates
        self.can_train_alone = measure is not None
        self._checks = ArgumentChecks()
        self._make_judge = make_judge
        self._held_out = held_out
        self._plan = plan
        self._test_samples = samples_given(loaders.test)  # of a stream, known once it is scored
        self._checked_without: list[str] = []
        self._read: set[str] | None = None  # see `peer.learning.idle`
        self._has_diverged = False  # in the last training
        self._answers: LocalState = {}
        self._notes_calls = isinstance(whole, OpaqueLearner)  # once, as the code may be new
        # The merit of w_0, the noise in it, and the best merit that a choice has seen.
        self._scale: tuple[float, float, float] | None = None

    @cached_property
    def judge(self) -> Judge:
        """It is made late, since the layout may change until the learner is used."""
        assert self.measure is not None
        judge = self._make_judge(self.manifest, self.measure)
        judge.remember_results_on(self.loaders.validation, self.loaders.test)
        return judge

    @cached_property
    def for_choices(self) -> Any:
        """The loader by which networks are compared; None if there is none but the test loader."""
        train, validation, test = self.loaders
        if self.measure is None or (validation is None and train is test):
            return None
        if validation is not None:
            return validation
        return beginning_of(train, self._plan.matching.loss_samples)

    def model_part(self, state: LocalState) -> LocalState:
        """See `Scored`."""
        return model_part(state, self.manifest)

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t. Raises UserError, also if the module
        needs something for its scores that no export can hold."""
        self.rest()
        if "judge" in vars(self):  # a loader may give other samples in the next round
            self.judge.forget_results()
        trained = self.whole.fit(model, t)
        self._has_diverged = not np.isfinite(trained).all()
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
            modules = (self.judge.module_of(self.network(trained)) for _ in range(2))
            found, again = (measure.of(module, loader).merit for module in modules)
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
        return self.test_scores(self.network(model))

    def test_scores(self, network: Network) -> Scores:
        """Return the numbers of `evaluate` for any network on the test loader."""
        loader = self.loaders.test
        if self.measure is None or loader is None:
            return UNTESTED
        with GLOBAL_RNG, counting(None if self._test_samples else loader) as passes:
            result = self._result_noting_reads(network, loader)
        self._test_samples = self._test_samples or max(passes, default=None)
        if not math.isfinite(result.merit):
            warn_once(f"a model's {self.measure.headline.name} is not finite, so it has no score")
        self._check_module(result, network, loader)
        scores = self.measure.scores(result)
        scores.samples = self._test_samples
        return scores

    def scores_on_validation(self, network: Network, /) -> Scores | None:
        """See `Scored`. Between the rounds of `local`, which must equal the user's own loop,
        nothing may touch what the loaders share."""
        loader = self.loaders.validation
        if self.measure is None or loader is None or self._plan.traits.is_alone:
            return None
        try:
            scores = self.measure.scores(self.judge.result(network, loader))
        except EvaluationError as error:  # it ends the run only where a choice needs it
            warn_once(f"there is no validation score, since {error.message}")
            return None
        scores.samples = samples_given(loader)
        return scores

    def _result_noting_reads(self, network: Network, loader: Any) -> Result:
        known = self._read or set()
        left = [*left_by_training(self, network.local), *names_in(network.local.get(ATTRIBUTES))]
        unread = sorted(set(left) - known)
        if not (unread or self._notes_calls):
            return self.judge.result(network, loader)
        watched = self.judge.watched_result(network, loader, unread, notes_calls=self._notes_calls)
        if unread:
            self._read = known | watched.read
        if self._notes_calls:
            self._answers, self._notes_calls = watched.answers, False
        return watched.result

    def test_score(self, network: Network) -> float:
        """See `Scored`."""
        return self.judge.result(network, self.loaders.test).merit

    def _check_module(self, result: Result, network: Network, loader: Any) -> None:
        if "module" in self._checks.open:
            initial = Network(self.initial(), network.local)
            self._checks.check_module(self.judge, result, network, initial, loader)

    def check_arguments(self, result: Result, network: Network, loader: Any) -> None:
        """Raise UserError if `evaluate` has ignored the network or the loader of a result, which is
        the test loader or one for choices. Only the use of the arguments decides that."""
        self._check_module(result, network, loader)
        if "loader" in self._checks.open:
            other = self.for_choices if loader is self.loaders.test else self.loaders.test
            self._checks.check_loader(self.judge, result, network, loader, other)

    def score(self, network: Network) -> float:
        """Return a network's merit on the loader `for_choices`; NaN if that cannot be measured."""
        if self.for_choices is None:
            return math.nan
        try:
            result = self._result_noting_reads(network, self.for_choices)
        except EvaluationError as error:
            if self.validates:
                raise
            warn_once(
                f"on the training loader, {error.message}; so no network is compared with another, "
                "unless the site gives (train, validation, test)"
            )
            return math.nan
        self.check_arguments(result, network, self.for_choices)
        return result.merit

    def lead(self, ours: Network, theirs: Network) -> Lead:
        """See `Scored`."""
        return self.judge.lead(ours, theirs, self.for_choices)

    def held_out(self) -> HeldOut | None:
        """See `Scored`."""
        if self.for_choices is None or (divided := self._held_out()) is None:
            return None

        def score(network: Network) -> float:
            result = self.judge.result(network, divided.loader)
            self.check_arguments(result, network, divided.loader)
            return result.merit

        def lead(ours: Network, theirs: Network) -> Lead:
            return self.judge.lead(ours, theirs, divided.loader)

        return HeldOut(divided.learner, score, lead)

    def verdict(
        self,
        final: Network,
        alone: Network | None,
        last: Sequence[Network],
        *,
        is_chosen: bool,  # noqa: ARG002
    ) -> Verdict | None:
        """See `Scored`. A site without a measure gets a verdict that says so."""
        if self.measure is None:
            return empty_verdict(self._plan, self._test_samples, "nothing")
        # Any model would gain against one that a fault of the site's data has kept from training.
        if alone is None or (self._has_diverged and np.array_equal(last[0].vector, self.initial())):
            return None
        loader = self.loaders.test
        if self._test_samples is None:
            self.test_scores(final)
        verdict = empty_verdict(self._plan, self._test_samples, "evaluate")
        has_common_tests = self._plan.data != OWN and self._plan.partition.kind != "sites"
        verdict = verdict.model_copy(update={"shared": has_common_tests or None})
        if loader is None:
            return verdict
        rival, kind = self.best_alone(alone, last[0])
        lead = self.judge.lead(final, rival, loader)
        verdict = verdict.model_copy(update={"alone_model": kind})
        if lead.spread is None or not lead.size:
            self.check_arguments(self.judge.result(final, loader), final, loader)
        luck = 0.0
        if rival is alone and lead.spread is not None and lead.size:
            scores = [self.judge.result(form, loader).merit for form in last]
            luck = luck_of_training(lead.theirs, scores, self._plan.rounds)
        verdict = with_lead(verdict, lead, luck, self.measure.to_score)
        return (
            verdict.model_copy(update={"flaw": "not-finite"}) if math.isnan(lead.size) else verdict
        )

    def best_alone(self, alone: Network, last: Network) -> tuple[Network, str]:
        """Return the model `alone` with its kind; or its `last` round or w_0, if that is likely to
        be better on the test loader. Few held-out samples may have missed that, and a verdict would
        then praise what a site gets without any care."""
        best, kind = alone, NETWORK
        if self.loaders.test is None:
            return best, kind
        most = self.test_score(best)
        for plain, name in ((last, NETWORK), (alone._replace(vector=self.initial()), INITIAL)):
            with suppress(UserError):  # the user's code need not work with such weights
                score = self.test_score(plain)
                if score > most and self.judge.lead(plain, best, self.loaders.test).is_likely:
                    best, kind, most = plain, name, score
        return best, kind

    def lead_over_chance(self, network: Network, untrained: Network) -> tuple[Lead, int | None]:
        """See `Scored`. It takes the test loader, or else the validation loader."""
        loader = self.loaders.validation if self.loaders.test is None else self.loaders.test
        *_, last = self.judge.module_of(network).parameters()
        # As under LoRA, a model that ends in a frozen layer may do well without any training.
        if loader is None or not last.requires_grad:
            return Lead(math.nan, math.nan), None
        return self.judge.lead(network, untrained, loader), samples_given(loader)

    def note_alone(self, failure: UserError | None, t: int) -> None:
        """See `Scored`. After round T, a failing step ends no device."""
        is_passing = isinstance(failure, StepError) and t > self._plan.founding.rounds
        if failure is not None and not is_passing:
            raise failure

    def train_losses(self, models: list[Vector], t: int) -> list[float]:  # noqa: ARG002
        """Return how far each model [e] is behind the best one so far, in units, plus
        `LEAST_LOSS`. So neither the scale nor the sign of the user's measure matters."""
        merits = [self.score(self.network(model)) for model in models]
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
        merit, rivals = self.score(behind), self.score(ahead)
        if not math.isfinite(rivals) or (held and not self.validates):
            return Contrast(0.0, 0.0)
        if not math.isfinite(merit):
            return Contrast(math.inf, 0.0)
        self.unit_beside(rivals)
        assert self._scale is not None
        first, deviation, _ = self._scale
        excess = rivals - merit
        scale = float(np.nanmax([0.0, rivals - first, deviation]))
        spread = self.lead(ahead, behind).spread if excess > 0 else None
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
        """Return the state of `whole`, the scale of the losses, and what `evaluate` has read."""
        scale = {} if self._scale is None else {_SCALE: np.array(self._scale)}
        read = {} if self._read is None else read_record(self._read)
        return local_state(self.whole) | scale | read | self._answers

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        restore(
            self.whole,
            {n: v for n, v in state.items() if not n.startswith((MAKING, ANSWERS, READ))},
        )
        if self._notes_calls and ANSWERS in state:
            self._answers = {ANSWERS: state[ANSWERS]}
        self._scale = tuple(state[_SCALE].tolist()) if _SCALE in state else None
        self._read = read_in(state)

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`."""
        whole: Any = self.whole
        whole.share_frozen()
