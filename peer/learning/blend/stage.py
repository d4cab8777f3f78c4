"""A learner that prepares its peer's blend and verdict while it takes part in the rounds.

Beside the rounds it trains the site's own models. When the validation rows are about to be
trained on, it measures all candidates on them. After the last round it makes those candidates
again that have weight. All this is local state, so every driver checkpoints it.

A rolling plan weighs and concludes in every period. After round T the models alone catch up at
each renewal. They depend on the rows only and are not stored, so new rows renew them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from peer.base.files.shelf import kept
from peer.base.logs import warn_once
from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Array, is_text
from peer.data.dataset.partition import PeerData
from peer.data.encoding.own import WIDEST
from peer.errors import StepError, UserError
from peer.learning.blend import comparison
from peer.learning.blend.alone.own_models import MakeLearner
from peer.learning.blend.blend import LEAST_PROBABLE, PREFIX, Blend, Inputs, Part, encoding_of
from peer.learning.blend.candidates import FEDERATED, INITIAL, NETWORK
from peer.learning.blend.chance import with_chance
from peer.learning.blend.in_use import FinalModel, ModelInUse
from peer.learning.blend.networks import Networks
from peer.learning.blend.one_body import with_one_body
from peer.learning.blend.progress import Progress, early_round, plan_alone
from peer.learning.blend.registry import candidates_of
from peer.learning.blend.summary import ErrorSummary, summarise
from peer.learning.blend.taking_turns import TakingTurns
from peer.learning.blend.weighing import weights
from peer.learning.blend.weighing.single import NetworkChoice, for_others
from peer.learning.blend.weighing.site_candidates import Made, keeps_initial
from peer.learning.ending.model_alone import WITHOUT_VALIDATION
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import Standing, standing_in
from peer.learning.ending.stage import FinalStage
from peer.learning.ending.training import OWN, TRIAL
from peer.learning.learner import MAKING, LocalState, Scores, Vector, local_state, restore
from peer.learning.training.budget import spent_by
from peer.learning.training.scoring import Scorer
from peer.learning.training.tallied_tasks import Tallied, task_of_labels
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, Task, output_count
from peer.metrics.verdict import Verdict
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.tables.common import LEAST_SHARED

if TYPE_CHECKING:
    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner


def _heaviest_network(blend: Blend) -> tuple[str, Network] | None:
    """Return the heaviest network on the federation's inputs, with its name; None without any."""
    for name in sorted(blend.parts, key=blend.weights.__getitem__, reverse=True):
        if isinstance(part := blend.parts[name], Network) and not encoding_of(name, blend.own):
            return name, part
    return None


class _Choice(NamedTuple):
    """A `Choice`, with the `shares` of the candidates that its parts come of. It `has_rival` unless
    the model alone could not be trained."""

    vector: Vector
    parts: Mapping[str, float]
    shares: Mapping[str, float]
    has_rival: bool = True


class BlendStage(FinalStage[_Choice]):
    """The `FinalStage` around the built-in learner `whole` of peer `index`, which has the `data`.

    Once `conclude` has made a blend, `evaluate`, `predict` and `outputs` are the blend's, of the
    vector that it returned.
    """

    whole: TorchLearner | EstimatorLearner

    def __init__(
        self,
        whole: TorchLearner | EstimatorLearner,
        plan: Plan,
        index: int,
        data: PeerData,
        *,
        task: Task,
        make: MakeLearner,
        progress: Progress | None = None,
    ) -> None:
        task = task_of_labels(task, data.calling)
        if isinstance(task, Tallied) and plan.blends:  # tallies cannot be averaged
            final = plan.final.model_copy(update={"single_network": True})
            plan = plan.model_copy(update={"final": final})
        self.whole = whole
        self.progress = progress or Progress()
        self._plan = plan
        self._index = index
        self._is_uncertain = is_uncertain(data.calling)
        self._data = data
        self._scorer = Scorer(plan, task, data.classes, data.target, is_text(data.train_x))
        self._classifies = task is CLASSIFICATION
        # What stays on the device needs no noise, and must not spend the budget of `whole`.
        self._networks = Networks(make(plan_alone(plan), data) if plan.privacy.enabled else whole)
        is_users_module = plan.tailors_blend and plan.model == CUSTOM
        chooses_network = is_users_module and task in (CLASSIFICATION, REGRESSION)
        # To tell what its single network costs, a site makes even a blend that it will not keep.
        self._skips_blend = plan.final.single_network and not chooses_network
        self.candidates = candidates_of(plan, data, task)(
            self._scorer,
            index,
            data,
            self._networks,
            make=make,
            progress=self.progress,
            skips_blend=self._skips_blend,
        )
        self.alone = self.candidates.alone
        self._choice: NetworkChoice | None = None
        if chooses_network:
            self._choice = NetworkChoice(self._scorer, data, self.alone, self.progress)
        self._in_use = ModelInUse(self._scorer, data, self.alone, self.progress)
        self._turns = TakingTurns(whole)
        self._is_rolling = False
        # In such a blend the own network is seldom used, so it waits until that is known.
        waits = (plan.has_sums or plan.tailors_blend) and not plan.has_verdict
        self._tracks = [TRIAL] if waits else [*self.alone.tracks]
        if plan.blends and not (data.can_validate or self._is_uncertain):
            warn_once(
                f"the training step gets the whole loader, so {WITHOUT_VALIDATION}; to let a site "
                "choose, give (train, validation, test)"
            )
        if plan.epsilon and plan.has_sums and not self.candidates.gives_rows:
            raise UserError(
                f"epsilon is for tables and pretrained features of up to {WIDEST:,} inputs, and "
                "these data are neither",
                'a network is private by privacy.noise, which also goes with share = "sums"',
            )

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, and keep up what goes beside it."""
        self._turns.give_back()
        self._networks.forget_outputs()
        if self._plan.tailors_blend and self.validates and t == early_round(self._plan) + 1:
            self.progress.early = self._federated(kept(model)).finished().set_aside()
        if self.progress.must_weigh(self._plan, t) and not self._is_uncertain:
            self.candidates.next_round = t
            with self._outliving_step(t):
                self.weigh(model)
        self._is_rolling = self._plan.rolls and t > self._plan.rounds
        if not (self._is_rolling or self._is_uncertain):
            self.alone.keep_up(t, *self._tracks)
        return self._fit_federated(model, t)

    def train_alone(self, t: int) -> None:
        """See `FinalStage`."""
        if not (self._is_rolling or self._is_uncertain):
            self.alone.train(t, *self._tracks)

    def _outliving_step(self, t: int) -> AbstractContextManager[None]:
        """After round T, a failing step ends no device, although a model alone that is made anew
        begins with round 1."""
        return suppress(StepError) if t > self._plan.rounds else nullcontext()

    def weigh(self, model: Vector) -> None:
        """Measure the candidates that come of the federated `model` [e] on the validation rows."""
        self.alone.train(min(self._plan.validated_until, self.candidates.next_round), *self._tracks)
        federated = self._federated(model)
        rows = self.alone.validation
        candidates = self.candidates
        errors = dict.fromkeys(candidates.measured, np.empty((0, 1)))
        for_choice: dict[str, Array] = {}
        for name in errors if len(rows) else ():
            candidate = candidates.make(name, federated, TRIAL)
            errors[name] = self.alone.errors(candidate, rows)
            if self._choice is not None:
                for_choice |= self._choice.errors(name, candidate)
        candidates.forget()
        units = self.alone.units(rows)
        errors |= candidates.further_errors(rows) | for_choice
        errors |= candidates.errors_on_all(federated, errors[FEDERATED].shape)
        self.progress.summary = replace(summarise(errors), folds=candidates.folds())
        if self._scorer.task is REGRESSION:
            self.progress.validated = {name: own * units for name, own in errors.items()}
        if self._plan.rolls and self._plan.until is not None:
            self.progress.weighed = {name: own * units for name, own in errors.items()}
        if self._plan.until is None:
            self.alone.forget()

    @property
    def epsilon(self) -> float | None:
        """What a simulated peer has spent of epsilon, None without noise."""
        return self.candidates.spent if self._plan.epsilon else spent_by(self.whole)

    def summary(self) -> ErrorSummary | None:
        """Return the summary that other peers may have; None before `weigh`, of few rows, and
        where all that leaves must have noise."""
        own = self.progress.summary
        if own is None or own.rows < LEAST_SHARED or self._plan.has_noise:
            return None
        return for_others(own)

    def _chosen(self, model: Vector, advice: weights.Advice, t: int) -> _Choice:
        plan = self._plan
        federated = _Choice(model, {FEDERATED: 1.0} if plan.blends else {}, {})
        if self._is_uncertain:  # nothing can choose, so the federated network is final
            return federated
        self.candidates.next_round = t + 1
        try:
            if plan.blends and self.progress.summary is None:
                self.weigh(model)
            self.alone.train(t + plan.founding.training.fine_tune, *self._tracks)
            return self._blended(model, advice, t) if plan.blends else federated
        except StepError:
            if t <= plan.rounds:  # see `_outliving_step`
                raise
            return federated._replace(has_rival=False)

    def _compared(self, choice: _Choice) -> Verdict | None:
        if self._is_uncertain:
            return comparison.empty_verdict(self._plan, len(self._data.test_y), "nothing")
        if not choice.has_rival:
            return None
        single = None if self.progress.blend is None else self.progress.blend.single
        return comparison.with_parts(self._verdict(choice.vector), choice.parts, single)

    def _end_period(self, verdict: Verdict | None, t: int) -> None:
        progress = self.progress
        progress.verdict = verdict
        self._is_rolling = self._plan.rolls
        progress.early = None
        if t >= self._plan.last:
            progress.trainings.clear()
            self.alone.forget()

    def _blended(self, model: Vector, advice: weights.Advice, t: int) -> _Choice:
        """Make the blend of the federated `model` [e] of round t."""
        # A copy: it may become a part, and an engine writes the result over `model`.
        federated = self._federated(kept(model)).set_aside()
        made = cache(partial(self.candidates.make, federated=federated, track=OWN))
        default = FEDERATED
        if self.validates:
            shares = self.candidates.shares(made, advice)
        else:
            self._train_own_network(t)
            if advice.own_only or self.alone.model.is_harmed(federated):
                default = NETWORK
            shares = {default: 1.0}
        if NETWORK in shares and (self._skips_blend or NETWORK in self.alone.shares):
            self._train_own_network(t)
        blend = self.candidates.blend(made, shares)
        if self._choice is None:
            name, network = _heaviest_network(blend) or (None, federated)
        else:
            name = self._best_network(made, advice, shares) if self.validates else default
            network = self._network(name, made, t)
            blend = with_one_body(blend, network, self.alone)
            single = self._choice.record(name, network, blend, shares)
            if self._plan.final.single_network:
                blend = Blend({name: 1.0}, {name: network})
                shares = {name: 1.0}
            blend = replace(blend, single=single)
        self.candidates.forget()
        network = network.set_aside()
        self._keep(blend, name, network)
        return _Choice(network.vector, blend.weights, shares)

    def _train_own_network(self, t: int) -> None:
        self.alone.train(t + self._plan.founding.training.fine_tune)

    def _renewed(self, choice: _Choice, t: int) -> _Choice:
        if self._is_uncertain:
            return choice
        progress = self.progress
        new = FinalModel(self._networks.current(choice.vector), progress.blend, choice.parts)
        old = self._in_use.renew(new, choice.shares, t)
        progress.weighed = {}
        if old is None:
            return choice
        progress.blend = old.blend
        self._turns.lend_to(old.network)
        return choice._replace(vector=old.network.vector, parts=old.parts)

    @property
    def standing(self) -> Standing | None:
        """See `FinalStage`."""
        return standing_in(self.progress.in_use)

    @property
    def validates(self) -> bool:
        """Whether it judges by validation samples: a loader's, or those that the plan holds out."""
        return self._data.can_validate and not self._is_uncertain

    @property
    def verdict(self) -> Verdict | None:
        """See `FinalStage`."""
        return self.progress.verdict

    def reopen(self) -> None:
        """Evaluate the federated model again."""
        self.progress.blend = self.progress.verdict = None
        self._turns.give_back()

    def _best_network(self, made: Made, advice: weights.Advice, shares: Mapping[str, float]) -> str:
        """Return the name of the single network that the validation rows choose."""
        if keeps_initial(shares):
            return INITIAL
        if [*shares] == [NETWORK] and not self.alone.has_estimators:
            return NETWORK
        assert self._choice is not None and self.progress.summary is not None
        summary = self.progress.summary
        is_unlike = self.candidates.is_unlike_others(summary, advice)
        allowed = self.candidates.allowed(made, advice, summary)
        if INITIAL in allowed and INITIAL not in shares and len(allowed) > 1:
            allowed.remove(INITIAL)
        training_error = partial(self.candidates.training_error, made)
        return self._choice.best(allowed, None if is_unlike else advice.pooled, training_error)

    def _network(self, name: str, made: Made, t: int) -> Network:
        """Return the network of a candidate of round t, without the site's other own models."""
        if name == NETWORK:
            self._train_own_network(t)
            return self.alone.network(OWN)
        network = made(name).parts[name]
        assert isinstance(network, Network)
        return network

    def _keep(self, blend: Blend, exported: str | None, network: Network) -> None:
        """Make a blend the final model. The peer exports the vector of `network`, which is that of
        the candidate `exported`, if of any."""
        parts: dict[str, Part] = {
            name: part.finished().set_aside() if isinstance(part, Network) else part
            for name, part in blend.parts.items()
        }
        if exported is not None:
            self._turns.lend_to(network)
            if exported in parts:
                parts[exported] = None
        blend = replace(blend, parts=parts)
        if blend.single is not None or not blend.is_bare:
            self.progress.blend = blend

    def adopted(self, model: Vector) -> Vector:
        """Return another peer's `model` [e] with this site's BatchNorm statistics, if they help.

        The losses of `auto` are measured with these, and so do not show that the peer's are broken.
        """
        return model if self._is_uncertain else self._federated(model).vector

    def _federated(self, model: Vector) -> Network:
        """Return the network of the federated `model` [e], as a candidate has it."""
        network = self._networks.current(model)
        return self.candidates.with_own_statistics(network) if self._plan.tailors_blend else network

    def _verdict(self, model: Vector) -> Verdict:
        theirs, kind = self.alone.tested(), self.alone.kind
        if (plain := self.alone.better_plain_one(theirs)) is not None:
            theirs, kind = self.alone.tested(plain), next(iter(plain.parts))
        ours = self._tested(model)
        verdict = comparison.compare(
            self._scorer,
            self._index,
            self._data,
            ours,
            theirs,
            kind=kind,
            otherwise=self.alone.tested_otherwise() if plain is None else (),
        )
        verdict = verdict.model_copy(update={"probes": self.alone.probes()})
        return with_chance(verdict, self._scorer, self._data, ours)

    # The final model

    @property
    def blend(self) -> Blend | None:
        """The blend that answers; None where the exported network does so by itself."""
        blend = self.progress.blend
        is_only_record = blend is not None and blend.single is not None and blend.is_bare
        return None if is_only_record else blend

    def outputs(
        self, model: Vector, inputs: Array, known: Mapping[str, Array] | None = None
    ) -> Array:
        """Return the raw outputs [m, k] of inputs [m, *shape]. Raises ValueError for others.

        A blend with an own encoding takes those inputs, too, after the federation's in each row.
        Without them it makes do with what the federation's tell. See `Blend.scores` for `known`.
        """
        if (blend := self.blend) is None:
            return self.whole.outputs(model, inputs)
        shape = self._data.shape
        own = blend.own
        if own is not None and inputs.shape[1:] == (shape[0] + own.width,):
            return self._outputs(blend, model, Inputs(*np.hsplit(inputs, [shape[0]])))
        if inputs.shape[1:] != shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {shape}")
        return self._outputs(blend, model, self.alone.behind(inputs, own), known)

    def _outputs(
        self, blend: Blend, model: Vector, x: Inputs, known: Mapping[str, Array] | None = None
    ) -> Array:
        exported = self._networks.current(model)
        scores = blend.scores(
            x, self.alone.networks, exported, classifies=self._classifies, known=known
        )
        return np.log(scores.clip(LEAST_PROBABLE)) if self._classifies else scores

    def _tested(self, model: Vector) -> Array:
        """Return the outputs [m, k] of the test rows."""
        if (blend := self.blend) is None:
            return self.whole.outputs(model, self._data.test_x)
        return self._outputs(blend, model, self.alone.tests(blend.own))

    def predict(self, model: Vector, inputs: Array) -> Array:
        """Return the prediction [m] of each input [m, *shape]."""
        if self.blend is None:
            return self.whole.predict(model, inputs)
        return self._scorer.predict(self.outputs(model, inputs))

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set, and the verdict if any."""
        if self.blend is None:
            scores = self.whole.evaluate(model)
        else:
            scores = comparison.evaluate(self._scorer, self._tested(model), self._data.test_y)
        return Scores(*scores, scores.named, self.progress.verdict, samples=scores.samples)

    def evaluate_on(self, model: Vector, x: Array, y: Array) -> Scores:
        """Return the scores of `model` [e] on inputs [m, *shape] with labels [m, ...]."""
        if self.blend is None:
            return self.whole.evaluate_on(model, x, y)
        return comparison.evaluate(self._scorer, self.outputs(model, x), y)

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and the progress."""
        own = encoding_of(NETWORK, self.alone.encoding)
        kept = not self._is_rolling
        progress = self.progress.tensors(self.alone.networks, own, with_networks=kept)
        return local_state(self.whole) | self._turns.tensors() | progress

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        restore(self.whole, {n: v for n, v in state.items() if not n.startswith((MAKING, PREFIX))})
        self._turns.restore(state)
        k = output_count(self._scorer.task, self._data.classes)
        own = encoding_of(NETWORK, self.alone.encoding)
        self.progress.restore(state, self.alone.networks, own, self._data.shape, k)

    # What only the built-in learners have

    def groups(self) -> Mapping[str, Sequence[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return self.whole.groups()

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`; only torch's models have frozen tensors."""
        whole: Any = self.whole
        whole.share_frozen()
