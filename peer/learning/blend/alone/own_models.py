"""What a site reaches alone: the blend of its own models, on its own encoding.

It depends on no other site, and on no test row. Verdicts and `simulate sites` compare with it, and
it is one candidate of the federated blend, which can thus fall back on it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData, blank_inputs
from peer.data.encoding.own import OwnEncoding
from peer.learning.blend.alone import overfitting
from peer.learning.blend.alone.reuse import KEPT, STORE
from peer.learning.blend.blend import (
    LEAST_PROBABLE,
    Blend,
    Inputs,
    Part,
    encoding_of,
    under,
    within,
)
from peer.learning.blend.bounds import Bounds, bounds_of
from peer.learning.blend.candidates import CANDIDATES, NETWORK, may_know_task
from peer.learning.blend.comparison import better_constant, row_errors
from peer.learning.blend.constant import constant_answer
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import OWN, TRIAL, Progress, plan_alone, plan_of_track
from peer.learning.blend.tuning import tuned_heavily, with_own_statistics
from peer.learning.ending.alone import is_turn_alone, last_round_alone, smoothed
from peer.learning.ending.network import Network
from peer.learning.learner import LocalState, has_own_step, local_state, restore
from peer.learning.training.schedule import Indices, validation
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.tallied_tasks import mean_losses
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, HEAD

if TYPE_CHECKING:
    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner

_LARGEST_ERROR = 1e12
"""Stands for the error of a network that has diverged."""

MOST_SAMPLES: Final = 200
"""[choice] Validation samples that are scored at a checkpoint of the trial network."""
_LEAST_PROGRESS: Final = 0.1
"""[choice] A trial has stalled unless twice the rounds have saved this share of its error."""

# The names in `Progress.findings`.
_BEST: Final = "best/"
_BEST_ERROR: Final = "best.error"
_BEST_ROUND: Final = "best.round"
"""The trial network's best checkpoint so far, with its mean validation error and its round."""
_FACTOR: Final = "factor"
_STOP: Final = "stop"
"""An ended trial has one of these: by what a network is softened, or at which round it stops."""
_LAST: Final = "last.round"
"""The round in which it has ended."""
_IS_LEARNING: Final = "is.learning"
"""Says that it had not begun to overfit."""
_IS_FINISHED: Final = "is.finished"
"""Says that the own network has got all that follows its last round."""

MakeLearner = Callable[[Plan, PeerData], "TorchLearner | EstimatorLearner"]
"""Returns an unused learner of a peer's model, for another plan and inputs of another shape."""


class Track(NamedTuple):
    """A network that is trained alone: by which `plan`, `until` which round, and `like` the
    federated network of which plan."""

    plan: Plan
    until: int
    like: Plan


def stopped_early(track: Track, best: int) -> Track:
    """Return a track that learns as much as its first `best` rounds do. A cosine is run to its end
    in nearly twice as many, since its mean rate is a half."""
    rounds = min(2 * best - 1 if track.plan.training.cosine else best, track.until)
    update = {"rounds": rounds, "until": None}
    return Track(track.plan.model_copy(update=update), rounds, track.like.model_copy(update=update))


def _has_ended(findings: LocalState) -> bool:
    return _FACTOR in findings or _STOP in findings


def residuals(plan: Plan, data: PeerData, scores: Array, labels: Array) -> Array:
    """Return the errors [m, k] of scores [m, k], whose squares sum to the Brier score or the
    squared error. Classes have the weights that they have in the training on `data`."""
    if data.calling is not None and data.calling.is_tallied:
        return np.asarray(np.sqrt(mean_losses(scores).clip(0))[:, None])
    if labels.dtype.kind == "f":
        return np.asarray(scores - labels[:, None])
    errors: Array = scores.copy()
    errors[np.arange(len(labels)), labels] -= 1
    found = class_weights(plan, data)
    return errors if found is None else errors * np.sqrt(found[labels])[:, None]


class OwnModels:
    """The models that peer `index` trains alone on its `data`. This form has the network only.

    `shared` has the networks of the federation's inputs. `progress` keeps the own networks. A
    subclass may add estimators, and an `encoding` that gives the own models other inputs.
    """

    has_estimators = False

    def __init__(
        self,
        plan: Plan,
        index: int,
        data: PeerData,
        shared: Networks,
        *,
        make: MakeLearner,
        progress: Progress,
        scorer: Scorer,
    ) -> None:
        self._scorer = scorer
        self._plan = plan
        self._index = index
        self._data = data
        self._make = make
        self._shared = shared
        self._progress = progress
        self._classifies = scorer.task is CLASSIFICATION
        self._apart: dict[OwnEncoding, Networks] = {}
        self.tracks = self.tracks_of(plan, has_step=has_own_step(shared.learner))
        self._store = STORE.get()

    @classmethod
    def tracks_of(cls, plan: Plan, *, has_step: bool = False) -> dict[str, Track]:
        """Return the networks that a peer of a plan with a blend or a verdict trains alone.

        Tracks go by the founding values. Otherwise a bad edit would also ruin the model that a
        blend falls back on, and that a verdict compares with.
        """
        # Even a verdict weighs the network against the estimators.
        has_trial = cls.has_estimators or plan.blends or plan.tailored
        plan = plan.founding
        # A built-in model is compared with exactly what the method `local` makes of it.
        is_users = has_step or plan.tailored or plan.model == CUSTOM
        like = plan if is_users else plan_alone(plan)
        found = {OWN: Track(plan_of_track(plan, OWN), last_round_alone(plan), like)}
        if has_trial:
            trial = plan_of_track(plan, TRIAL)
            found[TRIAL] = Track(trial, min(trial.validated_until, plan.rounds), like)
        return found

    @property
    def estimators(self) -> list[str]:
        """The names of the own models other than the network."""
        names = [name for name, entry in CANDIDATES.items() if entry.is_own and name != NETWORK]
        return names if self.has_estimators else []

    @property
    def encoding(self) -> OwnEncoding | None:
        """The site's own encoding, if its own models have one."""
        return None

    def networks(self, encoding: OwnEncoding | None) -> Networks:
        """Return the networks of an own encoding, also of a stored one; see `NetworksOf`."""
        if encoding is None:
            return self._shared
        if encoding not in self._apart:
            data = self._view
            if encoding != self.encoding:  # such a network is only applied
                x = blank_inputs(2, (encoding.width,), text=False)
                y = data.train_y[[0, 0]]
                data = PeerData(x, y, x, y, data.classes, x.shape[1:], data.class_names)
            # The prior comes with the shared learner's state, which has none under a user's step.
            plan = plan_of_track(self._plan, OWN)
            training = plan.training.model_copy(update={"prior": False})
            learner = self._make(plan.model_copy(update={"training": training}), data)
            self._apart[encoding] = Networks(learner)
            restore(learner, local_state(self._shared.learner))
        return self._apart[encoding]

    def train(self, t: int, *names: str) -> None:
        """Bring the networks of all tracks, or of some, up to round t. A peer that was absent has
        several rounds to train."""
        progress = self._progress
        names = names or tuple(self.tracks)
        if not self._data.can_validate:
            names = tuple(name for name in names if name != TRIAL)
        elif self._plan.tailored:
            self._try_out(t)
            names = tuple(name for name in names if name != TRIAL)
        for name in names:
            if name == OWN and self._trial_has_all_samples:
                self._go_on_from_trial(t)
            last = min(t, self._track(name).until)
            if rounds := range(progress.rounds.get(name, 0) + 1, last + 1):
                progress.networks[name] = self._trained(name, rounds)
                progress.rounds[name] = rounds[-1]
            if name == OWN and progress.rounds.get(OWN) == self._track(OWN).until:
                self._finish_own()
            if name in progress.networks:
                progress.networks[name] = progress.networks[name].set_aside()

    def _finish_own(self) -> None:
        """Give the own network, after its last round, the helps of the federated one: tuning,
        unless its trial has begun to overfit, and BatchNorm statistics that do not lag."""
        progress = self._progress
        if not self._plan.tailors_blend or _IS_FINISHED in progress.findings:
            return
        network = progress.networks[OWN]
        is_learning = _IS_LEARNING in progress.findings
        if is_learning:
            network = self._network_in(self._reused("tuned", self._tuned), "")
        network = with_own_statistics(self._own_networks, network, self._plan, self._index)
        if is_learning and self._trial_has_all_samples:  # it has come far since the trial's factor
            progress.findings[_FACTOR] = np.array([self._best_softening(network)[0]])
        progress.networks[OWN] = network
        progress.findings[_IS_FINISHED] = np.ones(1, np.uint8)

    def _tuned(self) -> LocalState:
        """Return the tensors of the own network, after the heavy tuning if that lowers its error.
        The federated network gets that, so further epochs would count as a gain otherwise."""
        networks = self._own_networks
        last = self._as_trained(OWN)
        tuned = tuned_heavily(networks, last.finished(), self.tracks[OWN].plan).finished()
        is_better = self._validation_errors(tuned).sum() < self._validation_errors(last).sum()
        return (tuned if is_better else last).tensors(networks.learner.manifest)

    @property
    def _trial_has_all_samples(self) -> bool:
        """Whether a validation loader makes the trial network the beginning of the own one."""
        has_loader = self._data.validation is not None and self._data.can_validate
        return has_loader and TRIAL in self.tracks

    def _go_on_from_trial(self, t: int) -> None:
        """Let the trial network of round t be the own one, which so is not trained twice."""
        progress = self._progress
        self.train(t, TRIAL)
        reached = progress.rounds.get(TRIAL, 0)
        if _has_ended(progress.findings):
            reached = int(progress.findings[_LAST].item())
        if self.stopped_at is None and progress.rounds.get(OWN, 0) < reached <= t:
            progress.networks[OWN] = progress.networks[TRIAL]
            progress.rounds[OWN] = reached

    def _try_out(self, t: int) -> None:
        """Bring the trial network up to round t, unless it ends before. If it has overfitted, the
        own network begins anew with a shorter schedule."""
        if is_uncertain(self._data.calling):  # nothing could tell that it overfits
            return
        progress = self._progress
        until = self.tracks[TRIAL].until
        rounds = range(progress.rounds.get(TRIAL, 0) + 1, min(t, until) + 1)
        if not rounds:
            return
        tensors = self._reused(f"{KEPT}{rounds[-1]}", partial(self._tried, rounds))
        progress.networks[TRIAL] = self._network_in(tensors, f"{TRIAL}/")
        progress.findings = within("findings/", tensors)
        progress.rounds[TRIAL] = until if _has_ended(progress.findings) else rounds[-1]
        if _STOP in progress.findings:
            progress.networks.pop(OWN, None)
            progress.rounds.pop(OWN, None)

    def _track(self, name: str) -> Track:
        """Return a track as early stopping has left it."""
        best = self.stopped_at if name == OWN else None
        return self.tracks[name] if best is None else stopped_early(self.tracks[name], best)

    def _tried(self, rounds: range) -> LocalState:
        """Return the trial network's tensors after some more rounds, and its findings.

        [choice] A classifier that has stalled after half of its rounds is spared the others.
        """
        networks = self._own_networks
        manifest = networks.learner.manifest
        plan, until, like = self.tracks[TRIAL]
        checkpoints = overfitting.checkpoints(until)
        network = self._as_trained(TRIAL)
        findings = self._progress.findings
        for t in rounds:
            network = networks.trained(network, plan, range(t, t + 1), like=like)
            if t not in checkpoints:
                continue
            errors = self._validation_errors(network)
            error = np.array([errors.mean() if len(errors) else 0.0])
            least = findings.get(_BEST_ERROR, np.inf)
            is_best = bool(error <= least)
            has_stalled = bool(error > (1 - _LEAST_PROGRESS) * least)
            if is_best:
                findings = under(_BEST, network.set_aside().finished().tensors(manifest))
                findings |= {_BEST_ERROR: error, _BEST_ROUND: np.array([t])}
            if t == until or (t == checkpoints[-2] and self._can_soften and has_stalled):
                network, findings = self._ended(network, findings, is_best=is_best)
                findings[_LAST] = np.array([t])
                if self._plan.tailors_blend and is_best:
                    findings[_IS_LEARNING] = np.ones(1, np.uint8)
                break
        return under(f"{TRIAL}/", network.tensors(manifest)) | under("findings/", findings)

    def _ended(
        self, last: Network, findings: LocalState, *, is_best: bool
    ) -> tuple[Network, LocalState]:
        """Return the final trial network and findings, of the `last` checkpoint."""
        factor, errors = self._best_softening(last)
        softening = {_FACTOR: np.array([factor])}
        if is_best:
            return last, softening
        best = self._network_in(findings, _BEST)
        # [choice] After a later best round, a shorter schedule would cost much and change little.
        is_early = 2 * findings[_BEST_ROUND].item() < self.tracks[TRIAL].until
        if is_early and overfitting.is_clearly_worse(
            errors, self._validation_errors(best), is_softened=self._can_soften
        ):
            return best, {_STOP: findings[_BEST_ROUND]}
        return last, findings | softening

    def _best_softening(self, network: Network) -> tuple[float, Array]:
        """Return the factor by which a network is best softened, and its validation errors [m]
        with that."""

        @cache
        def errors_at(factor: float) -> Array:
            return self._validation_errors(self._softened(network, factor))

        factor = overfitting.best_factor(errors_at) if self._can_soften else 1.0
        return factor, errors_at(factor)

    @property
    def _can_soften(self) -> bool:
        """Whether the outputs are logits, and there are samples to judge by."""
        calling = self._data.calling
        has_many_classes = calling is not None and calling.label_kind in ("classes", "binary")
        return (self._classifies or has_many_classes) and len(self.validation) > 0

    def _softened(self, network: Network, factor: float) -> Network:
        if factor == 1:
            return network
        manifest = self._own_networks.learner.manifest
        return overfitting.softened(network, manifest, self._head, factor)

    @cached_property
    def _head(self) -> Sequence[str]:
        return self._own_networks.learner.groups().get(HEAD, ())

    def _network_in(self, tensors: LocalState, prefix: str) -> Network:
        return Network.of(within(prefix, tensors), self._own_networks.learner.manifest)

    def _validation_errors(self, network: Network) -> Array:
        """Return an own network's errors [m] on validation rows."""
        return self.errors_on(network, self.validation[-MOST_SAMPLES:])

    def errors_on(self, network: Network, rows: Indices) -> Array:
        """Return an own network's errors [m] on training rows [m], as a verdict counts them."""
        data = self._view if encoding_of(NETWORK, self.encoding) else self._data
        if not len(rows):
            return np.empty(0)
        outputs = self._own_networks.outputs(network, data.train_x[rows])
        errors = row_errors(self._scorer, replace(data, test_y=data.train_y[rows]), outputs)
        return np.nan_to_num(errors, nan=_LARGEST_ERROR).clip(-_LARGEST_ERROR, _LARGEST_ERROR)

    @property
    def stopped_at(self) -> int | None:
        """The best round of a trial network that has overfitted; None if it has not."""
        stop = self._progress.findings.get(_STOP)
        return None if stop is None else int(stop.item())

    def keep_up(self, t: int, *names: str) -> None:
        """Train beside round t, unless another learner may do that before it is needed."""
        if self._store is None and is_turn_alone(self._shared.learner.manifest, t):
            self.train(t, *names)

    def _trained(self, track: str, rounds: range) -> Network:
        """Return the network of a track after some more rounds."""
        networks = self._own_networks
        plan, _, like = self._track(track)
        train = partial(networks.trained, self._as_trained(track), plan, rounds, like=like)
        if self._store is None:
            return train()
        manifest = networks.learner.manifest
        tensors = self._reused(f"{track}-{rounds[-1]}", lambda: train().tensors(manifest))
        return Network.of(tensors, manifest)

    def _reused(self, name: str, make: Callable[[], LocalState]) -> LocalState:
        """Return what `make` does; see `peer.learning.blend.alone.reuse`."""
        return make() if self._store is None else self._store(f"{self._index}-{name}", make)

    def blend(self, shares: Mapping[str, float], track: str = OWN) -> Blend:
        """Return a blend of own models. Those of the track `TRIAL` lack the validation rows."""
        parts = {name: self._part(name, track) for name in CANDIDATES if name in shares}
        is_apart = any(encoding_of(name, self.encoding) for name in shares)
        return Blend(shares, parts, self.encoding if is_apart else None, *self.bounds)

    def scores(self, blend: Blend, x: Inputs, exported: Network | None = None) -> Array:
        """Return the scores [m, k] of any blend of this peer; see `Blend.scores`."""
        exported = exported or self._shared.initial()
        return blend.scores(x, self.networks, exported, classifies=self._classifies)

    def errors(self, blend: Blend, rows: Indices) -> Array:
        """Return the `residuals` [m, k] of a blend on some training rows [m], in their `units`."""
        x = Inputs(self._data.train_x[rows], self._view.train_x[rows if blend.own else rows[:0]])
        found = residuals(self._plan, self._data, self.scores(blend, x), self._data.train_y[rows])
        return found / self.units(rows)

    def behind(self, x: Array, encoding: OwnEncoding | None = None) -> Inputs:
        """Return the federation's inputs x [m, ...] with the own ones, as far as x tells them."""
        encoding = encoding or self.encoding
        return Inputs(x, x if encoding is None else encoding.inputs(encoding.cells_behind(x)))

    def tests(self, encoding: OwnEncoding | None = None) -> Inputs:
        """Return the inputs of the test rows; also by an `encoding` that earlier rows gave."""
        data = self._data
        if encoding is None or encoding == self.encoding:
            return Inputs(data.test_x, self._view.test_x)
        if self.encoding is None or data.test_cells is None:
            return self.behind(data.test_x, encoding)
        cells = encoding.cells_from(self.encoding, data.test_cells)
        return Inputs(data.test_x, encoding.inputs(cells))

    @cached_property
    def validation(self) -> Indices:
        """The training rows that the track `TRIAL` leaves out."""
        data = self._data
        return validation(self.tracks[TRIAL].plan, self._index, len(data.train_y), data.ties)

    @cached_property
    def bounds(self) -> Bounds:
        """What no standardised label seems to be below or above."""
        return bounds_of(self._data.train_y, self._data.target)

    def tested(
        self, network: Network | None = None, shares: Mapping[str, float] | None = None
    ) -> Array:
        """Return the outputs [m, k] of the model alone on the test rows, or those that it would
        have with another own `network` or other `shares`."""
        network = network or self.network(OWN)
        has_bounds = self._plan.tailored and self._scorer.task is REGRESSION
        if not (self.has_estimators or has_bounds):  # a custom task has no scores to blend
            return self._shared.outputs(network, self._data.test_x)
        blend = self.blend(shares or self.shares)
        if NETWORK in blend.parts:
            blend = replace(blend, parts={**blend.parts, NETWORK: network})
        scores = self.scores(blend, self.tests())
        return np.log(scores.clip(LEAST_PROBABLE)) if self._classifies else scores

    def tested_otherwise(self) -> list[Array]:
        """Return what `tested` might as well have been, which shows the luck of training a user's
        module: with the networks of the trial, or else with the own one `smoothed`; and with that
        network unblended, since few samples have weighed it. Other models get an empty list."""
        if not (self._plan.tailored and NETWORK in self.shares):
            return []
        if TRIAL not in self._progress.networks:
            mean = smoothed(self._as_trained(OWN))
            return [] if mean is None else [self.tested(mean)]
        networks = [self.network(TRIAL)]
        if _BEST_ROUND in self._progress.findings:
            networks.append(self._network_in(self._progress.findings, _BEST))
        unblended = [self.tested(shares={NETWORK: 1.0})] if len(self.shares) > 1 else []
        return [*map(self.tested, networks), *unblended]

    def better_constant(self, outputs: Array) -> Array | None:
        """See `peer.learning.blend.comparison.better_constant`."""
        return better_constant(self._scorer, self._data, outputs)

    def initial_skill(self) -> float:
        """Return the share of a constant answer's error on training samples that w_0 saves; 0
        unless w_0 is the user's, and that share is beyond chance."""
        data = self._data
        if not (self._can_judge_initial and len(data.train_y)):
            return 0.0
        rows = np.arange(0, len(data.train_y), math.ceil(len(data.train_y) / MOST_SAMPLES))
        judged = replace(data, test_y=data.train_y[rows])
        if (of_constant := self._errors_of_constant(judged)) is None:
            return 0.0
        brought = self._shared.outputs(self._shared.initial(), data.train_x[rows])
        errors = row_errors(self._scorer, judged, brought)
        if not overfitting.is_clearly_worse(of_constant, errors, is_softened=False):
            return 0.0
        return float(1 - errors.sum() / of_constant.sum())

    def better_initial(self, outputs: Array) -> Array | None:
        """Return the outputs [m, k] of w_0 on the test rows, if it knows the task and errs less
        than the model alone, which has these `outputs`. A site that trains must beat what it has
        brought, or the verdict would praise a loss."""
        data, scorer = self._data, self._scorer
        if not (self._can_judge_initial and len(data.test_y)):
            return None
        brought = self._shared.outputs(self._shared.initial(), data.test_x)
        errors = row_errors(scorer, data, brought)
        of_constant = self._errors_of_constant(data)
        knows_task = of_constant is None or overfitting.is_clearly_worse(
            of_constant, errors, is_softened=True
        )
        is_better = knows_task and errors.sum() < row_errors(scorer, data, outputs).sum()
        return brought if is_better else None

    @property
    def _can_judge_initial(self) -> bool:
        return may_know_task(self._plan) and not is_uncertain(self._data.calling)

    def _errors_of_constant(self, judged: PeerData) -> Array | None:
        """Return the constant answer's errors [m] on the test rows of `judged`, if there is one."""
        if (constant := constant_answer(self._scorer, self._data)) is None:
            return None
        return row_errors(self._scorer, judged, np.tile(constant, (len(judged.test_y), 1)))

    @cached_property
    def shares(self) -> dict[str, float]:
        """The positive weights of the own models in the blend alone."""
        return {NETWORK: 1.0}

    @property
    def kind(self) -> str:
        """The name of the only model in the blend alone, or else "blend"."""
        return next(iter(self.shares)) if len(self.shares) == 1 else "blend"

    @property
    def unit(self) -> float:
        """What errors in the federation's scale of the label are divided by."""
        return 1.0

    def units(self, rows: Indices) -> Array:
        """Return what the errors of some training rows [m] are divided by, as [m, 1]."""
        return np.ones((len(rows), 1))

    def _part(self, name: str, track: str) -> Part:
        assert name == NETWORK
        return self.network(track)

    def forget(self) -> None:
        """Free what can be fitted again."""

    def network(self, track: str) -> Network:
        """Return the network of a track, as far as it is trained, and softened if need be."""
        factor = self._progress.findings.get(_FACTOR)
        network = self._as_trained(track)
        return network if factor is None else self._softened(network, float(factor.item()))

    def _as_trained(self, track: str) -> Network:
        return self._progress.networks.get(track) or self._own_networks.initial()

    @property
    def _own_networks(self) -> Networks:
        return self.networks(encoding_of(NETWORK, self.encoding))

    @cached_property
    def _view(self) -> PeerData:
        """The data as the own models take them."""
        return self._data
