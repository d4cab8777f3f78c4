"""A learner that prepares its peer's blend and verdict while it takes part in the rounds.

Beside the rounds it trains the same network alone. When the validation rows are about to be
trained on, it measures all candidates on them. After the last round it makes those candidates
again that have weight. All this is local state, so every driver checkpoints it.

A rolling plan weighs and concludes in every period. After round T the models alone depend on the
rows only. They are made when they are first needed, and are not stored, so new rows renew them.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np

from peer.data.dataset.dataset import Array, is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import PeerData
from peer.learning.blend import alone, comparison, weights
from peer.learning.blend.alone import MakeLearner
from peer.learning.blend.blend import LEAST_PROBABLE, PREFIX, Blend, Network, Part
from peer.learning.blend.candidates import (
    CANDIDATES,
    FEDERATED,
    NETWORK,
    EstimatorCandidate,
    NetworkCandidate,
    candidates_of,
    own_estimators,
)
from peer.learning.blend.estimators import MOST_ROWS, scores_of
from peer.learning.blend.progress import OWN, TRIAL, Progress, tracks
from peer.learning.blend.summary import LEAST_SHARED, ErrorSummary, summarise
from peer.learning.learner import MAKING, LocalState, Scores, Vector, Wrapper, local_state, restore
from peer.learning.training.schedule import validation
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, Task, output_count
from peer.metrics.verdict import Verdict
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner

log = logging.getLogger(__name__)

WIDEST = 2000
"""Inputs of the widest table that gets a linear model and trees."""
TUNING_RATE = 0.3
"""[choice] The learning rate of a candidate's tuning, as a share of that of round 1."""


def is_table(shape: tuple[int, ...], task: Task, *, text: bool) -> bool:
    """Tell whether inputs of this shape get a linear model and trees, too."""
    return (
        len(shape) == 1 and shape[0] <= WIDEST and not text and task in (CLASSIFICATION, REGRESSION)
    )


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
        self.whole, self.progress = whole, progress or Progress()
        self._plan, self._index, self._data, self._make = plan, index, data, make
        self._scorer = Scorer(plan, task, data.classes, data.target, is_text(data.train_x))
        self._classifies = task is CLASSIFICATION
        self._is_table = is_table(data.shape, task, text=self._scorer.text) and not (
            data.coded or unread(data.train_x)
        )
        self._tracks = tracks(plan, is_table=self._is_table)
        self._candidates = candidates_of(plan, is_table=self._is_table)
        self._initial_integers = self._integers()
        self._is_rolling = False
        self._estimators: dict[tuple[str, str], Part] = {}
        self._best_kind: str | None = None

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, and keep up what goes beside it."""
        if self.progress.must_weigh(self._plan, t):
            self.weigh(model)
        self._is_rolling = self._plan.rolls and t > self._plan.rounds
        if not self._is_rolling:
            self._train_alone(t)
        return self.whole.fit(model, t)

    def weigh(self, model: Vector) -> None:
        """Measure the candidates that come of the federated `model` [e] on the validation rows."""
        self._train_alone(self._plan.validated_until)
        federated = Network(model, self._integers())
        errors = dict.fromkeys(self._candidates, np.empty((0, 1)))
        for name in self._candidates if len(self._validation) else ():
            errors[name] = self._validation_errors(self._candidate(name, federated, TRIAL))
        self.progress.summary = summarise(errors)

    def summary(self) -> ErrorSummary | None:
        """Return the summary that other peers may have; None before `weigh`, and of few rows."""
        own = self.progress.summary
        return own if own is not None and own.rows >= LEAST_SHARED else None

    def conclude(self, model: Vector, advice: weights.Advice, t: int | None = None) -> Vector:
        """Make the blend and the verdict, as far as the plan asks for them, of the federated
        `model` [e] of round t (T if not given) and the federation's `advice`. Return the vector [e]
        to export."""
        plan, progress, shares = self._plan, self.progress, dict[str, float]()
        progress.blend = progress.verdict = None
        t = t or plan.rounds
        if plan.blends and progress.summary is None:
            self.weigh(model)
        self._train_alone(t + plan.training.fine_tune)
        if plan.blends:
            # A copy: it may become a part, and an engine writes the result over `model`.
            federated = Network(model.copy(), self._integers())
            shares = self._shares(federated, advice)
            model = self._blend(federated, shares)
        if plan.has_verdict:
            progress.verdict = comparison.with_parts(self._verdict(model), shares)
        self._is_rolling = plan.rolls
        if t >= plan.last:
            progress.networks, progress.rounds = {}, {}
        return model

    def _shares(self, federated: Network, advice: weights.Advice) -> dict[str, float]:
        """Return the positive weights of the candidates, by name."""
        own, pooled = self.progress.summary, advice.pooled
        assert own is not None
        # A checkpoint of another release may have measured other candidates.
        names = [name for name in self._candidates if name in own.names]
        own, entries = own.only(names), [CANDIDATES[name] for name in names]
        own_only = advice.own_only or self._is_spoiled(federated, own)
        allowed = [at for at, entry in enumerate(entries) if entry.is_own or not own_only]
        if not own_only and self.summary() is None:
            # The others' own models have had more rows: their errors tell nothing of this peer's.
            allowed = [at for at, entry in enumerate(entries) if not entry.is_own]
        if self._plan.final.single_network:
            networks = [at for at in allowed if isinstance(entries[at], NetworkCandidate)]
            return {names[weights.best_of(own, pooled, networks)]: 1.0}
        found = weights.blend_weights(own, pooled, allowed).tolist()
        return {name: share for name, share in zip(names, found, strict=True) if share}

    def _is_spoiled(self, federated: Network, summary: ErrorSummary) -> bool:
        """Tell whether the federated model has become far worse on the validation rows, although it
        has since been trained on them."""
        before = len(self._validation) * summary.only([FEDERATED]).products[0, 0]
        return weights.is_far_worse(np.square(self._validation_errors(federated)).sum(), before)

    def _blend(self, federated: Network, shares: Mapping[str, float]) -> Vector:
        """Make the parts on all training rows, and return the vector of the heaviest network."""
        parts = {name: self._candidate(name, federated, OWN) for name in shares}
        for name in sorted(shares, key=shares.__getitem__, reverse=True):
            if isinstance(part := parts[name], Network):
                federated, parts[name] = part, None
                restore(self.whole, part.local)
                break
        if [*parts.values()] != [None]:
            self.progress.blend = Blend(shares, parts)
        return federated.vector

    def _candidate(self, name: str, federated: Network, track: str) -> Part:
        """Return a candidate that has learned from the samples that the `track` has."""
        entry, plan, data = CANDIDATES[name], self._tracks[track].plan, self._data
        if isinstance(entry, EstimatorCandidate):
            if track == TRIAL:
                data = alone.part_of(data, np.setdiff1d(np.arange(self.samples), self._validation))
            kept = self._estimators if self._plan.until is not None else {}
            if (name, track) not in kept:
                kept[name, track] = entry.fit(plan, self._index, data)
            return kept[name, track]
        network = self._network(track) if entry.is_own else federated
        if not entry.tuning:
            return network
        training, times = plan.training, entry.tuning
        tuning = {
            "lr": TUNING_RATE * training.lr,
            "lr_decay": 1.0,
            "epochs": times * training.epochs,
            "steps": training.steps and times * training.steps,
        }
        plan = plan.model_copy(update={"training": training.model_copy(update=tuning)})
        return self._trained(network, plan, range(1, 2))

    def _verdict(self, model: Vector) -> Verdict:
        plan, index, data = self._plan, self._index, self._data
        if self._best_kind is None and self._is_table and len(data.test_y):
            if self.samples > MOST_ROWS // 4:
                log.info("choosing the best model alone, for the verdict")
            self._best_kind = alone.best_kind(plan, index, data, self._make)
        kind = self._best_kind or NETWORK
        if kind == NETWORK:
            theirs = self._network_outputs(self._network(OWN), data.test_x)
        else:
            theirs = scores_of(own_estimators(plan)[kind].fit(plan, index, data), data.test_x)
            theirs = np.log(theirs.clip(LEAST_PROBABLE)) if self._classifies else theirs
        ours = self.outputs(model, data.test_x)
        return comparison.compare(self._scorer, index, data, ours, theirs, kind=kind)

    @cached_property
    def _validation(self) -> Array:
        return validation(self._plan, self._index, self.samples, self._data.ties)

    def _validation_errors(self, part: Part) -> Array:
        assert part is not None
        x, y = self._data.train_x[self._validation], self._data.train_y[self._validation]
        if isinstance(part, Network):
            outputs = self._network_outputs(part, x)
            scores = alone.network_scores(outputs, classifies=self._classifies)
        else:
            scores = scores_of(part, x)
        return alone.residuals(self._plan, self._data, scores, y)

    # Other networks, in the same learner

    def _network(self, track: str) -> Network:
        return self.progress.networks.get(track) or Network(self.initial(), self._initial_integers)

    def _integers(self) -> LocalState:
        state = local_state(self.whole) if self.manifest.local else {}
        return {name: state[name] for name in self.manifest.local}

    def _train_alone(self, t: int) -> None:
        """Bring the own networks up to round t; a peer that was absent has several to train."""
        progress = self.progress
        for name, (plan, until) in self._tracks.items():
            if rounds := range(progress.rounds.get(name, 0) + 1, min(t, until) + 1):
                progress.networks[name] = self._trained(self._network(name), plan, rounds)
                progress.rounds[name] = rounds[-1]

    def _trained(self, network: Network, plan: Plan, rounds: range) -> Network:
        with self._as(network):
            vector = alone.trained(self.whole.following(plan), plan, network.vector, rounds)
            return Network(vector, self._integers())

    def _network_outputs(self, network: Network, x: Array) -> Array:
        with self._as(network):
            return self.whole.outputs(network.vector, x)

    @contextmanager
    def _as(self, network: Network) -> Iterator[None]:
        """Let `whole` have the integer tensors of another network for a while."""
        before = self._integers()
        restore(self.whole, network.local)
        try:
            yield
        finally:
            restore(self.whole, before)

    # The final model

    def outputs(self, model: Vector, inputs: Array) -> Array:
        """Return the raw outputs [m, k] of inputs [m, *shape]. Raises ValueError for others."""
        if (blend := self.progress.blend) is None:
            return self.whole.outputs(model, inputs)
        if inputs.shape[1:] != self._data.shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {self._data.shape}")
        exported = Network(model, self._integers())
        return blend.outputs(
            inputs,
            lambda part: self._network_outputs(part or exported, inputs),
            classifies=self._classifies,
        )

    def predict(self, model: Vector, inputs: Array) -> Array:
        """Return the prediction [m] of each input [m, *shape]."""
        if self.progress.blend is None:
            return self.whole.predict(model, inputs)
        return self._scorer.predict(self.outputs(model, inputs))

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set, and the verdict if any."""
        if self.progress.blend is None:
            scores = self.whole.evaluate(model)
        else:
            outputs = self.outputs(model, self._data.test_x)
            scores = comparison.evaluate(self._scorer, outputs, self._data.test_y)
        return Scores(*scores, scores.named, self.progress.verdict)

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and the progress."""
        progress = self.progress.tensors(self.manifest, networks=not self._is_rolling)
        return local_state(self.whole) | progress

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        restore(self.whole, {n: v for n, v in state.items() if not n.startswith((MAKING, PREFIX))})
        k = output_count(self._scorer.task, self._data.classes)
        self.progress.restore(state, self.manifest, self._data.shape, k)

    # What only the built-in learners have

    def groups(self) -> Mapping[str, Sequence[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return self.whole.groups()

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`; only torch's models have frozen tensors."""
        whole: Any = self.whole
        whole.share_frozen()
