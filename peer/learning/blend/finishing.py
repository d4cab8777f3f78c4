"""A learner that prepares its peer's blend and verdict while it takes part in the rounds.

Beside the rounds it trains the site's own models. When the validation rows are about to be
trained on, it measures all candidates on them. After the last round it makes those candidates
again that have weight. All this is local state, so every driver checkpoints it.

A rolling plan weighs and concludes in every period. After round T the models alone depend on the
rows only. They are made when they are first needed, and are not stored, so new rows renew them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import numpy as np

from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array, is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import PeerData
from peer.data.encoding.own import WIDEST
from peer.errors import UserError
from peer.learning.blend import comparison, margins
from peer.learning.blend.alone.own_models import MakeLearner, OwnModels
from peer.learning.blend.blend import LEAST_PROBABLE, PREFIX, Blend, Inputs, Part, encoding_of
from peer.learning.blend.bounds import Bounds
from peer.learning.blend.candidates import (
    CANDIDATES,
    FEDERATED,
    FROM_SUMS,
    MEAN,
    NETWORK,
    EstimatorCandidate,
    NetworkCandidate,
    SummedCandidate,
    summarised,
)
from peer.learning.blend.networks import Network, Networks
from peer.learning.blend.progress import OWN, TRIAL, Progress, plan_alone, plan_of_track
from peer.learning.blend.summary import LEAST_SHARED, ON_FOLDS, UNNAMED, ErrorSummary, summarise
from peer.learning.blend.weighing import weights
from peer.learning.blend.weighing.single import NetworkChoice, for_others
from peer.learning.blend.weighing.tuning import tuned, tuned_heavily
from peer.learning.learner import MAKING, LocalState, Scores, Vector, Wrapper, local_state, restore
from peer.learning.training.budget import spent_by
from peer.learning.training.scoring import Scorer
from peer.learning.training.tallied_tasks import Tallied, task_of_labels
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, Task, output_count
from peer.metrics.groups import Grouping, Place
from peer.metrics.verdict import Verdict
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.tables.common.common import Common, can_fit
from peer.tables.common.rows import Site
from peer.tables.common.site.place import is_like_nobody
from peer.tables.common.site.short_series import towards_plain_mean
from peer.tables.common.site.summed import SummedModels, linear_of, private_site_of, site_of

if TYPE_CHECKING:
    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner

_STATISTICS_SAMPLES = 400
"""[choice] Training samples on which BatchNorm's statistics are measured."""
_RANKING_SHARE = 0.1
"""[choice] The weight of the federation's model at a site that has seen one class only."""


def is_table(shape: tuple[int, ...], task: Task, *, text: bool) -> bool:
    """Tell whether inputs of this shape get a linear model and trees, too."""
    return (
        len(shape) == 1 and shape[0] <= WIDEST and not text and task in (CLASSIFICATION, REGRESSION)
    )


def _heaviest_network(blend: Blend) -> tuple[str, Network] | None:
    """Return the heaviest network on the federation's inputs, with its name; None without any."""
    for name in sorted(blend.parts, key=blend.weights.__getitem__, reverse=True):
        if isinstance(part := blend.parts[name], Network) and not encoding_of(name, blend.own):
            return name, part
    return None


class Finishing(Wrapper):
    """A `Learner` around the built-in learner `whole` of peer `index`, which has the `data`.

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
        self._data = data
        self._scorer = Scorer(plan, task, data.classes, data.target, is_text(data.train_x))
        self._classifies = task is CLASSIFICATION
        self._is_table = is_table(data.shape, task, text=self._scorer.text) and not (
            data.coded or unread(data.train_x)
        )
        # What stays on the device needs no noise, and must not spend the budget of `whole`.
        self._networks = Networks(make(plan_alone(plan), data) if plan.privacy.enabled else whole)
        self.alone = OwnModels(
            plan, index, data, self._networks, make=make, progress=self.progress,
            is_table=self._is_table, classifies=self._classifies, scorer=self._scorer,
        )  # fmt: skip
        self._choice: NetworkChoice | None = None
        if plan.tailors_blend and plan.model == CUSTOM and task in (CLASSIFICATION, REGRESSION):
            self._choice = NetworkChoice(self._scorer, data, self.alone, self.progress)
        # To tell what its single network costs, a site makes even a blend that it will not keep.
        self._skips_blend = plan.final.single_network and self._choice is None
        self._candidates = [
            n for n in summarised(plan, is_table=self._is_table) if n not in FROM_SUMS
        ]
        self._last_summed: SummedModels | None = None
        self._is_rolling = False
        # In such a blend the own network is seldom used, so it waits until that is known.
        waits = (plan.has_sums or plan.tailors_blend) and not plan.has_verdict
        self._tracks = [TRIAL] if waits else [*self.alone.tracks]
        self._spent = 0.0
        if plan.epsilon and plan.has_sums and not self._gives_rows:
            raise UserError(
                f"epsilon is for tables and pretrained features of up to {WIDEST:,} inputs, and "
                "these data are neither",
                'a network is private by privacy.noise, which also goes with share = "sums"',
            )

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, and keep up what goes beside it."""
        if self.progress.must_weigh(self._plan, t):
            self.weigh(model)
        self._is_rolling = self._plan.rolls and t > self._plan.rounds
        if not self._is_rolling:
            self.alone.keep_up(t, *self._tracks)
        return self.whole.fit(model, t)

    def weigh(self, model: Vector) -> None:
        """Measure the candidates that come of the federated `model` [e] on the validation rows."""
        self.alone.train(self._plan.validated_until, *self._tracks)
        federated = self._federated(model)
        rows = self.alone.validation
        summed = self._summed
        names = [*self._candidates, *(ON_FOLDS[:2] if summed else ())]
        errors = dict.fromkeys(sorted(names, key=[*CANDIDATES].index), np.empty((0, 1)))
        for_choice: dict[str, Array] = {}
        for name in errors if len(rows) else ():
            candidate = self._candidate(name, federated, TRIAL)
            errors[name] = self.alone.errors(candidate, rows)
            if self._choice is not None:
                for_choice |= self._choice.errors(name, candidate)
        units = self.alone.units(rows)
        if summed is not None:
            errors |= {name: own / units for name, own in summed.errors(rows).items()}
        errors |= for_choice
        self.progress.summary = replace(summarise(errors), folds=self._folds())
        if self._scorer.task is REGRESSION:
            self.progress.validated = {name: own * units for name, own in errors.items()}
        if self._plan.until is None:
            self.alone.forget()

    def site(self) -> Site | None:
        """Return the rows that this peer gives to the sums; None if its data get no such models."""
        if not self._gives_rows:
            return None
        if self._plan.epsilon:
            return private_site_of(self._index, self._data)
        return site_of(self._plan, self._index, self._data)

    @property
    def _gives_rows(self) -> bool:
        k = output_count(self._scorer.task, self._data.classes)
        return self._plan.has_sums and self._is_table and can_fit(self._data.shape[0], k)

    @property
    def epsilon(self) -> float | None:
        """What a simulated peer has spent of epsilon, None without noise."""
        return self._spent if self._plan.epsilon else spent_by(self.whole)

    def take(self, common: Common, checksum: int, spent: float = 0.0) -> None:
        """Take over new common models. `checksum` is the secret of the `site` that they go with,
        and `spent` the epsilon that they have cost it in a simulation."""
        self._spent = spent
        progress = self.progress
        progress.common = common
        progress.checksum = checksum
        progress.place = self._place()
        if progress.summary is not None:
            progress.summary = replace(progress.summary, folds=self._folds())

    @property
    def _summed(self) -> SummedModels | None:
        if (common := self.progress.common) is None:
            return None
        if self._last_summed is None or self._last_summed.common is not common:
            self._last_summed = SummedModels(self._plan, self._index, self._data, common)
        return self._last_summed

    def _place(self) -> Place | None:
        """Return where this site stands, if the common models have looked for groups."""
        if (summed := self._summed) is None or summed.place is None:
            return None
        is_alone = is_like_nobody(self._errors_on_folds(summed), self.alone.held_out(MEAN))
        return summed.place.model_copy(update={"is_like_nobody": is_alone})

    def _groups(self) -> tuple[Grouping, Place] | None:
        """Return what a blend records of the groups, by the rows that the site has now."""
        common = self.progress.common
        self.progress.place = place = self._place()
        if common is None or common.grouping is None or place is None:
            return None
        return common.grouping, place

    def _folds(self) -> ErrorSummary | None:
        """Return the summary of the candidates `ON_FOLDS`, if there are common models."""
        if (summed := self._summed) is None:
            return None
        return summarise(self._errors_on_folds(summed))

    def _errors_on_folds(self, summed: SummedModels) -> dict[str, Array]:
        """Return the residuals [m, k] of those candidates on the rows that the site scores."""
        alone = self.alone
        errors = {name: alone.held_out(name) for name in ON_FOLDS[:2]}
        units = alone.units(alone.scored)
        return errors | {name: found / units for name, found in summed.errors(alone.scored).items()}

    def summary(self) -> ErrorSummary | None:
        """Return the summary that other peers may have; None before `weigh`, of few rows, and
        where all that leaves must have noise."""
        own = self.progress.summary
        if own is None or own.rows < LEAST_SHARED or self._plan.has_noise:
            return None
        return for_others(own)

    def conclude(self, model: Vector, advice: weights.Advice, t: int | None = None) -> Vector:
        """Make the blend and the verdict, as far as the plan asks for them, of the federated
        `model` [e] of round t (T if not given) and the federation's `advice`. Return the vector [e]
        to export."""
        plan = self._plan
        progress = self.progress
        shares = dict[str, float]()
        progress.blend = progress.verdict = None
        t = t or plan.rounds
        if plan.blends and progress.summary is None:
            self.weigh(model)
        self.alone.train(t + plan.founding.training.fine_tune, *self._tracks)
        if plan.blends:
            # A copy: it may become a part, and an engine writes the result over `model`.
            federated = self._federated(model.copy())
            made = cache(partial(self._candidate, federated=federated, track=OWN))
            shares = self._shares_of_one_class(advice) or self._shares(made, advice)
            if self._forecasts and progress.summary and progress.summary.folds:
                shares = towards_plain_mean(shares, progress.summary.folds)
            if NETWORK in shares and (self._skips_blend or NETWORK in self.alone.shares):
                self.alone.train(t + plan.founding.training.fine_tune)
            blend = self._blend(made, shares)
            blend = replace(blend, margins=self._margins(blend, shares), groups=self._groups())
            if progress.common is not None:
                k = output_count(self._scorer.task, self._data.classes)
                blend = replace(blend, common_linear=linear_of(progress.common, k))
            if self._choice is None:
                name, network = _heaviest_network(blend) or (None, federated)
            else:
                assert progress.summary is not None
                allowed = self._allowed(made, advice, progress.summary)
                name = self._choice.best(allowed, advice.pooled)
                network = self._network(name, made, t)
                single = self._choice.record(name, network, blend, shares)
                if plan.final.single_network:
                    blend = Blend({name: 1.0}, {name: network})
                blend = replace(blend, single=single)
            self._keep(blend, name, network)
            model = network.vector
            shares = {**blend.weights}
        if plan.has_verdict:
            progress.verdict = comparison.with_parts(self._verdict(model), shares)
        self._is_rolling = plan.rolls
        if t >= plan.last:
            progress.networks = {}
            progress.rounds = {}
            progress.curve = None
            self.alone.forget()
        return model

    @property
    def _forecasts(self) -> bool:
        """Whether the rule of `peer.tables.common.site.short_series` is for this site."""
        plan = self._plan
        is_allowed = plan.adaptive and not plan.epsilon and not self._skips_blend
        return is_allowed and self._data.in_time and self._scorer.task is REGRESSION

    def _shares_of_one_class(self, advice: weights.Advice) -> dict[str, float]:
        """Return the weights at a site whose table has one class; none at any other. Such rows
        cannot tell that a model ranks well, and would choose a constant."""
        if not (self._classifies and self._is_table) or np.ptp(self._data.train_y):
            return {}
        if self._summed is not None:
            ranking = "common-linear" if self._summed.common.trees is None else "common-trees"
            return {MEAN: 1 - _RANKING_SHARE, ranking: _RANKING_SHARE}
        if not self._plan.adaptive or advice.own_only or self._skips_blend:
            return {}
        return {MEAN: 1 - _RANKING_SHARE, FEDERATED: _RANKING_SHARE}

    def _shares(self, made: Callable[[str], Blend], advice: weights.Advice) -> dict[str, float]:
        """Return the positive weights of the summary's candidates, by name. `made` returns one that
        has learned from all training rows."""
        own = self.progress.summary
        pooled = advice.pooled
        assert own is not None
        # A checkpoint of another release may have measured other candidates.
        names = [name for name in self._candidates if name in own.names]
        mean = {}
        noisy = bool(self._plan.epsilon)
        if own.folds is not None:
            mean = weights.fold_weights(
                own.folds, pooled and pooled.folds, noisy=noisy, adaptive=self._plan.adaptive
            )
        if not mean.keys() <= {*own.names}:  # the common models have come after the validation
            return mean
        if own.names[:6] == UNNAMED and not self._plan.has_sums:
            # 4d309dc measured errors in the federation's scale.
            own = ErrorSummary.of(own.names, own.rows, own.products / self.alone.unit**2)
        if mean:
            names = [*names, weights.SUMS]
            own = own.with_mean(weights.SUMS, mean)
        if pooled is not None and self._plan.has_sums:
            if mean and mean.keys() <= {*pooled.names}:
                pooled = pooled.with_mean(weights.SUMS, mean)
            pooled = pooled.only([name for name in names if name in pooled.names])
        own = own.only(names)
        alone = names.index(NETWORK)
        allowed = [names.index(name) for name in self._allowed(made, advice, own)]
        if self._skips_blend:
            networks = [at for at in allowed if isinstance(CANDIDATES[names[at]], NetworkCandidate)]
            return {names[weights.best_of(own, pooled, networks)]: 1.0}
        while True:
            found = weights.blend_weights(
                own,
                pooled,
                allowed or [alone],
                wary=self._is_table,
                tailored=self._plan.tailors_blend,
            )
            shares = {names[at]: float(found[at]) for at in np.flatnonzero(found)}
            summed = shares.pop(weights.SUMS, 0.0)
            unfit = [name for name in shares if name != NETWORK and self._is_unfit(made(name))]
            if not unfit:
                return shares | {name: summed * share for name, share in mean.items() if summed}
            allowed = [at for at in allowed if names[at] not in unfit]

    def _allowed(
        self, made: Callable[[str], Blend], advice: weights.Advice, own: ErrorSummary
    ) -> list[str]:
        """Return the candidates of the site's `own` summary that may get weight."""
        if advice.own_only or self._is_spoiled(made(FEDERATED), own):
            return [name for name in own.names if name in (NETWORK, weights.SUMS)]
        if own.rows < LEAST_SHARED:
            # The others' own models have had more rows: their errors tell nothing of this peer's.
            return [name for name in own.names if name != NETWORK]
        return [*own.names]

    def _is_spoiled(self, federated: Blend, summary: ErrorSummary) -> bool:
        """Tell whether the federated model has become far worse on the validation rows, although it
        has since been trained on them."""
        rows = self.alone.validation
        before = summary.only([FEDERATED]).products[0, 0]
        errors = self.alone.errors(federated, rows)
        return weights.is_far_worse(np.square(errors).sum(), len(rows) * before)

    def _is_unfit(self, candidate: Blend) -> bool:
        """Tell whether a finished candidate is clearly worse on rows that it was trained on than
        the own models are without having seen them. These rows are more than the validation rows,
        and the candidate has changed since it was weighed."""
        if not self._is_table or not len(rows := self.alone.scored):
            return False
        error = np.square(self.alone.errors(candidate, rows)).sum()
        return weights.is_worse(error, len(rows) * self.alone.error)

    def _blend(self, made: Callable[[str], Blend], shares: Mapping[str, float]) -> Blend:
        """Return the blend of the candidates that have a share."""
        found = {name: made(name) for name in shares}
        weighed: dict[str, float] = defaultdict(float)
        for name, share in shares.items():
            for part, weight in found[name].weights.items():
                weighed[part] += share * weight
        parts = {n: part for name in shares for n, part in found[name].parts.items()}
        # In the order in which a stored blend is read, so that it adds up to the same bits.
        names = [name for name in CANDIDATES if name in parts]
        return Blend(
            {name: weighed[name] for name in names},
            {name: parts[name] for name in names},
            next((own.own for own in found.values() if own.own is not None), None),
            *(Bounds() if self._skips_blend else self.alone.bounds),
        )

    def _margins(self, blend: Blend, shares: Mapping[str, float]) -> margins.Margins | None:
        """Return the margins of a regression's blend, whose candidates have these `shares`."""
        if self._scorer.task is not REGRESSION or self._skips_blend:
            return None
        alone = self.alone
        validated = self.progress.validated
        units = alone.units(alone.scored)
        on_folds = {name: alone.held_out(name) * units for name in alone.estimators}
        if (summed := self._summed) is not None:
            on_folds |= summed.errors(alone.scored)
        whole = margins.blended(validated if shares.keys() <= validated.keys() else {}, shares)
        errors = margins.held_out_errors(whole, on_folds, blend.weights)
        rows = alone.validation if errors is whole else alone.scored
        # After a restart with other rows, nobody knows which ones the stored errors are of.
        if len(rows) != len(errors) or not self._is_table:
            return margins.Margins.alike(errors)
        labels = self._data.train_y[rows].astype(np.float64)
        predicted = (labels + errors).clip(*alone.bounds.ends)
        return margins.Margins.fitted(predicted - labels, predicted, self._data.train_x[rows])

    def _network(self, name: str, made: Callable[[str], Blend], t: int) -> Network:
        """Return the network of a candidate of round t, without the site's other own models."""
        if name == NETWORK:
            self.alone.train(t + self._plan.founding.training.fine_tune)
            return self.alone.network(OWN)
        network = made(name).parts[name]
        assert isinstance(network, Network)
        return network

    def _keep(self, blend: Blend, exported: str | None, network: Network) -> None:
        """Make a blend the final model. The peer exports the vector of `network`, which is that of
        the candidate `exported`, if of any."""
        parts: dict[str, Part] = {
            name: part.finished() if isinstance(part, Network) else part
            for name, part in blend.parts.items()
        }
        if exported is not None:
            restore(self.whole, local_state(self.whole) | network.finished().local)
            if exported in parts:
                parts[exported] = None
        blend = replace(blend, parts=parts)
        if blend.single is not None or not blend.is_bare:
            self.progress.blend = blend

    def _candidate(self, name: str, federated: Network, track: str) -> Blend:
        """Return a candidate of the summary that has learned from the samples of the `track`."""
        entry = CANDIDATES[name]
        plan = plan_of_track(self._plan, track)
        if name == NETWORK:
            single = self._skips_blend
            return self.alone.blend({NETWORK: 1.0} if single else self.alone.shares, track)
        if isinstance(entry, EstimatorCandidate):
            return self.alone.blend({name: 1.0}, track)
        if isinstance(entry, SummedCandidate):
            assert self._summed is not None
            return Blend({name: 1.0}, {name: self._summed.model(name)})
        is_tailored = self._plan.tailors_blend
        if is_tailored and entry.tuning > 1:
            federated = tuned_heavily(self._networks, federated, plan)
        elif entry.tuning:
            federated = tuned(self._networks, federated, plan, entry.tuning)
        return Blend({name: 1.0}, {name: federated})

    def _federated(self, model: Vector) -> Network:
        """Return the network of the federated `model` [e], as a candidate has it."""
        network = self._networks.current(model)
        if not self._plan.tailors_blend:
            return network
        rng = generator(self._plan.seed, Purpose.LOSS_SAMPLES, index=self._index)
        samples = rng.permutation(self.samples)[:_STATISTICS_SAMPLES]
        return self._networks.with_own_statistics(network, samples)

    def _verdict(self, model: Vector) -> Verdict:
        alone = self.alone
        if self._is_table:
            theirs = self._outputs(alone.blend(alone.shares), model, alone.tests())
        else:  # a custom task has no scores that could be blended
            theirs = self._networks.outputs(alone.network(OWN), self._data.test_x)
        ours = self._tested(model)
        return comparison.compare(
            self._scorer, self._index, self._data, ours, theirs, kind=alone.kind
        )

    # The final model

    @property
    def blend(self) -> Blend | None:
        """The blend that answers; None where the exported network does so by itself."""
        blend = self.progress.blend
        is_only_record = blend is not None and blend.single is not None and blend.is_bare
        return None if is_only_record else blend

    def outputs(self, model: Vector, inputs: Array) -> Array:
        """Return the raw outputs [m, k] of inputs [m, *shape]. Raises ValueError for others.

        A blend with an own encoding takes those inputs, too, after the federation's in each row.
        Without them it makes do with what the federation's tell.
        """
        if (blend := self.blend) is None:
            return self.whole.outputs(model, inputs)
        shape = self._data.shape
        own = blend.own
        if own is not None and inputs.shape[1:] == (shape[0] + own.width,):
            return self._outputs(blend, model, Inputs(*np.hsplit(inputs, [shape[0]])))
        if inputs.shape[1:] != shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {shape}")
        return self._outputs(blend, model, self.alone.behind(inputs, own))

    def _outputs(self, blend: Blend, model: Vector, x: Inputs) -> Array:
        scores = self.alone.scores(blend, x, self._networks.current(model))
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
        return Scores(*scores, scores.named, self.progress.verdict)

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
        return local_state(self.whole) | progress

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        restore(self.whole, {n: v for n, v in state.items() if not n.startswith((MAKING, PREFIX))})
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
