"""Chooses the one network that a site can deploy in place of its blend, and scores both.

Validation samples choose. Test samples only tell what the choice costs.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import numpy as np

from peer.data.dataset.calling import Calling
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend import comparison, margins
from peer.learning.blend.alone.own_models import OwnModels, residuals
from peer.learning.blend.blend import LEAST_PROBABLE, Blend
from peer.learning.blend.candidates import CANDIDATES, NETWORK, NetworkCandidate
from peer.learning.blend.network_cost import BRIER, NetworkCost, SingleNetwork
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import Progress
from peer.learning.blend.summary import ErrorSummary
from peer.learning.blend.weighing import weights
from peer.learning.ending.network import Network
from peer.learning.ending.training import TRIAL
from peer.learning.learner import Manifest, Vector, columns_of, local_state
from peer.learning.training.prior import PRIOR
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow
from peer.plan.catalog import HEAD

_LOCAL = "local-"
"""The prefix of a summary's entries that no other peer gets."""
_OWN_NETWORK = f"{_LOCAL}network"
_WITHOUT_PRIOR = f"{_LOCAL}without-prior-"
_CHECKED_SAMPLES = 64
_TOLERANCE = 2e-3
"""[choice] On so many samples, a folded prior must give the log probabilities within this."""
_LEAST_AFTER_SIGMOID = 1e-3
"""A module that ends in a sigmoid rounds smaller probabilities by more than the tolerance."""


def for_others(summary: ErrorSummary) -> ErrorSummary:
    """Return a summary without the entries that `NetworkChoice.errors` has added."""
    names = [name for name in summary.names if not name.startswith(_LOCAL)]
    if len(names) == len(summary.names):
        return summary
    return replace(summary.only(names), folds=summary.folds)


def with_prior(model: Vector, manifest: Manifest, bias: str, prior: Vector) -> Vector:
    """Return a copy of `model` [e] with the prior [classes] added to the tensor `bias`."""
    folded = model.copy()
    values = manifest.unflatten(folded)[bias]
    if values.size == 1:  # a single logit is that of the second class against the first
        values += prior[-1] - prior[0]
    else:
        values += prior.reshape(values.shape)
    return folded


def checked_samples(count: int) -> Array:
    """Return the places of those among so many samples on which `fold_prior` is to be checked."""
    return np.arange(0, count, math.ceil(count / _CHECKED_SAMPLES))


def fold_prior(
    networks: Networks, network: Network, x: Array, calling: Calling | None
) -> tuple[str | None, Network]:
    """Return the tensor of the head that can take in the learner's prior, and the network with it
    there. Without one, return None and the network as it is.

    A module may do anything after its last layer, so only its outputs of inputs x can tell.
    """
    learner = networks.learner
    prior = local_state(learner)[PRIOR]
    head = learner.groups().get(HEAD, ())
    sizes = (1, 2) if len(prior) == 2 else (len(prior),)
    wanted = _log_probabilities(networks.outputs(network, x), calling)
    for entry in reversed(learner.manifest.entries):
        if entry.name not in head or not entry.trainable or entry.size not in sizes:
            continue
        vector = with_prior(network.vector, learner.manifest, entry.name, prior)
        folded = Network(vector, network.local)
        found = _log_probabilities(networks.outputs(folded, x) - prior, calling)
        if np.allclose(found, wanted, rtol=0, atol=_TOLERANCE):
            return entry.name, folded
    return None, network


def _log_probabilities(logits: Array, calling: Calling | None) -> Array:
    has_sigmoid = calling is not None and calling.gives_probabilities
    least = _LEAST_AFTER_SIGMOID if has_sigmoid else LEAST_PROBABLE
    return np.asarray(np.log(CLASSIFICATION.scores(logits).clip(least)))


class NetworkChoice:
    """Finds and scores the best single network of a site.

    Args:
        scorer: has the site's plan and task.
        data: the site's samples.
        alone: the site's own models, which also apply all other networks.
        progress: has the candidates' errors on the validation samples.
    """

    def __init__(
        self, scorer: Scorer, data: PeerData, alone: OwnModels, progress: Progress
    ) -> None:
        self._scorer = scorer
        self._data = data
        self._alone = alone
        self._progress = progress
        self._networks = alone.networks(None)
        self._classifies = scorer.task is CLASSIFICATION

    def errors(self, name: str, candidate: Blend) -> dict[str, Array]:
        """Return the further residuals [m, k] that the summary needs of a candidate, by name."""
        alone = self._alone
        rows = alone.validation
        network = alone.network(TRIAL) if name == NETWORK else candidate.parts[name]
        found = {}
        # The candidate of this name is the blend of all own models, within the label's bounds.
        if name == NETWORK:
            found[_OWN_NETWORK] = alone.errors(Blend({name: 1.0}, {name: network}), rows)
        if isinstance(network, Network) and not len(self._data.test_y) and self._prior is not None:
            scores = CLASSIFICATION.scores(self._without_prior(network, self._data.train_x[rows]))
            found[_WITHOUT_PRIOR + name] = residuals(
                self._scorer.plan, self._data, np.nan_to_num(scores), self._data.train_y[rows]
            )
        return found

    def best(
        self,
        allowed: Sequence[str],
        pooled: ErrorSummary | None,
        training_error: Callable[[str], float],
    ) -> str:
        """Return the network among the `allowed` candidates that has the least validation error.
        The site's own one must be clearly better than all others. `training_error` returns the mean
        error of a finished candidate on the site's training samples."""
        summary = self._summary
        # Only networks give evidence, so that models from sums do not change the choice.
        networks = [n for n in summary.names if isinstance(CANDIDATES.get(n), NetworkCandidate)]
        names = [*dict.fromkeys([*networks, self._entry(NETWORK)])]
        if pooled is not None:
            pooled = pooled.only([name for name in networks if name in pooled.names])
        summary = summary.only(names)
        federated = [names.index(name) for name in networks if name in allowed and name != NETWORK]
        if not federated:
            return NETWORK
        best, alone = weights.best_of(summary, pooled, federated), names.index(self._entry(NETWORK))
        if NETWORK not in allowed:
            return names[best]
        # [choice] Halfway, a federated network is still far from its end. So it gets a margin,
        # unless it has not even learned the site's samples, as where labels conflict.
        has_learned = training_error(names[best]) < summary.products[alone, alone]
        factor = weights.WORSE if has_learned else 1.0
        is_alone = weights.is_clearly_better(summary, pooled, alone, best, factor=factor)
        return NETWORK if is_alone else names[best]

    def record(
        self, name: str, network: Network, blend: Blend, shares: Mapping[str, float]
    ) -> SingleNetwork:
        """Return the record of the chosen network, beside the blend of the candidates' `shares`."""
        bias, returned = self._folded(network)
        error = None
        if len(self._data.test_y):
            outputs = self._without_prior(returned, self._data.test_x)
            cost = self._on_tests(outputs, blend)
            errors = comparison.errors_of(self._scorer, self._data, outputs, outputs)
            error = None if errors is None else errors.federated
        else:
            lacks_prior = self._prior is not None and bias is None
            entry = _WITHOUT_PRIOR + name if lacks_prior else self._entry(name)
            cost = self._on_validation(entry, shares)
        is_whole = [*blend.parts] == [name]
        return SingleNetwork(
            candidate=name, cost=cost, is_whole_blend=is_whole, prior_bias=bias, error=error
        )

    @property
    def _summary(self) -> ErrorSummary:
        assert self._progress.summary is not None
        return self._progress.summary

    def _entry(self, name: str) -> str:
        """Return the name under which the summary has a network by itself."""
        return _OWN_NETWORK if name == NETWORK and _OWN_NETWORK in self._summary.names else name

    @property
    def _prior(self) -> Vector | None:
        return local_state(self._networks.learner).get(PRIOR)

    def _without_prior(self, network: Network, x: Array) -> Array:
        """Return the outputs [m, k] of the module itself, to which the learner adds the prior."""
        outputs = self._networks.outputs(network, x)
        prior = self._prior
        return outputs if prior is None else outputs - prior

    def _folded(self, network: Network) -> tuple[str | None, Network]:
        if self._prior is None:
            return None, network
        x = self._data.train_x[checked_samples(self._networks.learner.samples)]
        return fold_prior(self._networks, network, x, self._data.calling)

    def _on_tests(self, outputs: Array, blend: Blend) -> NetworkCost:
        blended = self._alone.scores(blend, self._alone.tests(blend.own))
        if self._classifies:
            blended = np.log(blended.clip(LEAST_PROBABLE))
        return NetworkCost(
            metric=headline_of(self._scorer.plan).name,
            network=self._test_score(outputs),
            blend=self._test_score(blended),
            measured_on="test",
            samples=len(self._data.test_y),
        )

    def _test_score(self, outputs: Array) -> float | None:
        scores = comparison.evaluate(self._scorer, outputs, self._data.test_y)
        return headline_of(self._scorer.plan).of(MetricRow(t=0, index=0, **columns_of(scores)))

    def _on_validation(self, entry: str, shares: Mapping[str, float]) -> NetworkCost:
        return NetworkCost(
            metric=BRIER if self._classifies else "rmse",
            network=self._validation_error({entry: 1.0}),
            blend=self._validation_error(shares),
            measured_on="validation",
            samples=int(self._summary.rows),
        )

    def _validation_error(self, shares: Mapping[str, float]) -> float | None:
        """Return the error of a mean of the summary's entries; None if one was not measured."""
        summary = self._summary
        if not summary.rows or not shares.keys() <= {*summary.names}:
            return None
        if self._classifies:
            return float(summary.with_mean("blend", shares).products[-1, -1])
        errors = margins.blended(self._progress.validated, shares)
        scale = 1.0 if self._data.target is None else self._data.target.scale
        return scale * math.sqrt(np.square(errors).mean())
