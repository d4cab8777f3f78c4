"""What a site reaches alone: the blend of its own models, on its own encoding.

It depends on no other site, and on no test row. Verdicts and `simulate sites` compare with it, and
it is one candidate of the federated blend, which can thus fall back on it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, cast

import numpy as np

from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData, blank_inputs
from peer.data.encoding.own import OwnEncoding
from peer.learning.blend import overfitting
from peer.learning.blend.alone.reuse import KEPT, STORE
from peer.learning.blend.alone.site_alone import MOST_SAMPLES, BlendSiteAlone, tracks_of
from peer.learning.blend.alone.two_networks import Mixture, mixture_of
from peer.learning.blend.blend import LEAST_PROBABLE, Blend, Inputs, Part, encoding_of
from peer.learning.blend.bounds import Bounds, bounds_of
from peer.learning.blend.candidates import (
    CANDIDATES,
    INITIAL,
    NETWORK,
    SECOND_NETWORK,
    is_own_estimator,
    may_know_task,
)
from peer.learning.blend.comparison import better_constant, row_errors, sample_losses
from peer.learning.blend.constant import constant_answer
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import Progress, plan_of_track
from peer.learning.blend.tuning import with_own_statistics
from peer.learning.ending.alone import is_turn_alone
from peer.learning.ending.model_alone import ModelAlone
from peer.learning.ending.network import Network
from peer.learning.ending.training import OWN, TRIAL, trainings_in
from peer.learning.learner import LocalState, has_own_step, local_state, restore
from peer.learning.training.prior import PRIOR
from peer.learning.training.schedule import Indices, validation
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.tallied_tasks import mean_losses
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION
from peer.metrics.difference import LEAST_UNITS, MAX_SCORE
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner

MakeLearner = Callable[[Plan, PeerData], "TorchLearner | EstimatorLearner"]
"""Returns an unused learner of a peer's model, for another plan and inputs of another shape."""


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
        has_step = has_own_step(shared.learner)
        self.tracks = tracks_of(plan, has_estimators=self.has_estimators, has_step=has_step)
        self._store = STORE.get()
        self._mixed: tuple[int, Mixture] | None = None  # by the rounds of the judged track

    @property
    def estimators(self) -> list[str]:
        """The names of the own models other than the network."""
        return [*filter(is_own_estimator, CANDIDATES)] if self.has_estimators else []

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

    @cached_property
    def _site(self) -> BlendSiteAlone:
        data = self._view if encoding_of(NETWORK, self.encoding) else self._data
        return BlendSiteAlone(self._scorer, self._index, data, self._own_networks, self.tracks)

    @cached_property
    def model(self) -> ModelAlone:
        """What trains the site's networks."""
        return ModelAlone(self._site, self._plan, self._progress.trainings)

    def train(self, t: int, *names: str) -> None:
        """Bring the networks of all tracks, or of some, up to round t. A peer that was absent has
        several rounds to train."""
        model, manifest = self.model, self._own_networks.learner.manifest
        if self._store is None:
            model.train(t, *names)
            return

        def trained(track: str) -> LocalState:
            model.train(t, track)
            training = model.trainings.get(track)
            return {} if training is None else training.tensors(track, manifest)

        for track in model.due(t, *names):
            last = min(t, self._site.last_rounds[track])
            name = f"{KEPT * (track == model.judged)}{track}-{last}"
            model.trainings |= trainings_in(self._reused(name, partial(trained, track)), manifest)

    def keep_up(self, t: int, *names: str) -> None:
        """Train beside round t, unless another learner may do that before it is needed."""
        if self._store is None and is_turn_alone(self._shared.learner.manifest, t):
            self.train(t, *names)

    def _networks_of(self, track: str) -> dict[str, tuple[float, Network]]:
        """Return the networks of a track by name, each with its share; `NETWORK` has the larger."""
        model = self.model
        # Halfway, a mean would flatter it beside the federated network, whose rate is still high.
        last = model.last_forms(model.judged or TRIAL)[0] if track == TRIAL else model.last()
        if model.best is None:
            return {NETWORK: (1.0, self._finished(last, track))}
        share, factor_of_best, factor_of_last, is_best_sure = self._mixture(model.best)
        if track == TRIAL and not is_best_sure:  # it is measured on the rows that have chosen it
            share = 0.0
        members = [(share, model.best, factor_of_best), (1 - share, last, factor_of_last)]
        names = (NETWORK, SECOND_NETWORK) if share > 0.5 else (SECOND_NETWORK, NETWORK)
        return {
            name: (share, self._site.softened(self._finished(network, track), factor))
            for name, (share, network, factor) in zip(names, members, strict=True)
            if share
        }

    def _finished(self, network: Network, track: str) -> Network:
        """Return a final network with BatchNorm statistics that do not lag."""
        if track == TRIAL or not self._plan.tailors_blend:
            return network
        return with_own_statistics(self._own_networks, network, self._plan, self._index)

    def _mixture(self, best: Network) -> Mixture:
        rounds = self.model.rounds_of(self.model.judged or OWN)
        if self._mixed is None or self._mixed[0] != rounds:
            self._mixed = rounds, mixture_of(self.model, self._site, best)
        return self._mixed[1]

    def _reused(self, name: str, make: Callable[[], LocalState]) -> LocalState:
        """Return what `make` does; see `peer.learning.blend.alone.reuse`."""
        return make() if self._store is None else self._store(f"{self._index}-{name}", make)

    def blend(self, shares: Mapping[str, float], track: str = OWN) -> Blend:
        """Return a blend of own models. Those of the track `TRIAL` lack the validation rows."""
        shares = {**shares}
        parts: dict[str, Part] = {n: self._part(n, track) for n in shares if n != NETWORK}
        if of_networks := shares.get(NETWORK):
            for name, (share, network) in self._networks_of(track).items():
                shares[name], parts[name] = share * of_networks, network
        parts = {name: parts[name] for name in CANDIDATES if name in parts}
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

    def tested(self, blend: Blend | None = None) -> Array:
        """Return the outputs [m, k] of the model alone on the test rows, or of another `blend` of
        own models."""
        blend = blend or self.blend(self.shares)
        has_bounds = self._plan.tailored and self._scorer.task is REGRESSION
        first, *others = blend.parts.values()
        if INITIAL in blend.parts or not (self.has_estimators or has_bounds or others):
            return self._shared.outputs(cast("Network", first), self._data.test_x)
        scores = self.scores(blend, self.tests())
        return np.log(scores.clip(LEAST_PROBABLE)) if self._classifies else scores

    def tested_otherwise(self) -> list[Array]:
        """Return what `tested` might as well have been, which shows the luck of training a user's
        module: the last network of each track, and the best one, each by itself. Other models get
        an empty list."""
        model = self.model
        if not (self._plan.tailored and NETWORK in self.shares):
            return []
        networks = model.last_forms() if model.judged != TRIAL else [*map(model.last, (OWN, TRIAL))]
        if model.best is not None:
            mixture, softened = self._mixture(model.best), self._site.softened
            networks = [softened(network, mixture.factor_of_last) for network in networks]
            networks.append(softened(model.best, mixture.factor_of_best))
        return [self.tested(self._alone_with(network)) for network in networks]

    def _alone_with(self, network: Network) -> Blend:
        """Return the blend of only one own network."""
        encoding = encoding_of(NETWORK, self.encoding)
        return Blend({NETWORK: 1.0}, {NETWORK: network}, encoding, *self.bounds)

    def probes(self) -> tuple[float] | None:
        """Return `Verdict.probes`: the mean error of w_0 on the test rows, without the prior. None
        where it would tell of few rows."""
        data = self._data
        if len(data.test_y) < LEAST_UNITS or is_uncertain(data.calling):
            return None
        outputs = self._shared.outputs(self._shared.initial(), data.test_x)
        if (prior := local_state(self._shared.learner).get(PRIOR)) is not None:
            outputs = outputs - prior
        with np.errstate(all="ignore"):
            error = float(sample_losses(self._scorer, outputs, data.test_y).mean(dtype=np.float64))
        return (error,) if abs(error) <= MAX_SCORE else None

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
        if not overfitting.is_clearly_worse(of_constant, errors):
            return 0.0
        return float(1 - errors.sum() / of_constant.sum())

    def better_plain_one(self, outputs: Array) -> Blend | None:
        """Return w_0 or the last round alone, if that does better on the test rows than the model
        alone, which has these `outputs` [m, k]. Few held-out rows may have missed that, and the
        verdict would then praise what a site gets without any care.

        w_0 must know the task, and the last round must lead beyond chance.
        """
        data = self._data
        if not len(data.test_y) or is_uncertain(data.calling):
            return None
        errors_of = partial(row_errors, self._scorer, data)
        better, least = None, errors_of(outputs)
        if may_know_task(self._plan):
            brought = Blend({INITIAL: 1.0}, {INITIAL: self._shared.initial()})
            errors, of_constant = errors_of(self.tested(brought)), self._errors_of_constant(data)
            knows_task = of_constant is None or overfitting.is_clearly_worse(
                of_constant, errors, level=0.01
            )
            if knows_task and errors.sum() < least.sum():
                better, least = brought, errors
        if self._plan.tailored and NETWORK in self.shares:
            last = self._alone_with(self.model.last_forms()[0])
            if overfitting.is_clearly_worse(least, errors_of(self.tested(last))):
                better = last
        return better

    @property
    def _can_judge_initial(self) -> bool:
        return may_know_task(self._plan) and not is_uncertain(self._data.calling)

    def _errors_of_constant(self, judged: PeerData) -> Array | None:
        """Return the constant answer's errors [m] on the test rows of `judged`, if there is one."""
        if (constant := constant_answer(self._scorer, self._data)) is None:
            return None
        return row_errors(self._scorer, judged, np.tile(constant, (len(judged.test_y), 1)))

    @property
    def shares(self) -> dict[str, float]:
        """The positive weights of the own models in the blend alone. `NETWORK` stands for all
        networks."""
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
        raise NotImplementedError(f"{name} of the track {track}")

    def forget(self) -> None:
        """Free what can be fitted again."""

    def network(self, track: str) -> Network:
        """Return the leading network of a track, as far as it is trained."""
        return self._networks_of(track)[NETWORK][1]

    @property
    def _own_networks(self) -> Networks:
        return self.networks(encoding_of(NETWORK, self.encoding))

    @cached_property
    def _view(self) -> PeerData:
        """The data as the own models take them."""
        return self._data
