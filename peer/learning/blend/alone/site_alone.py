"""How a site whose outputs panmesh scores trains its networks alone."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import numpy as np

from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend import overfitting
from peer.learning.blend.comparison import observations_of, row_errors
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import plan_alone, plan_of_track
from peer.learning.blend.tuning import tuned_heavily
from peer.learning.ending.lead import Lead, Spread
from peer.learning.ending.network import Network
from peer.learning.ending.training import OWN, TRIAL, Training
from peer.learning.learner import has_own_step
from peer.learning.training.schedule import Indices, validation
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.tables.common import LEAST_SHARED

if TYPE_CHECKING:
    from peer.learning.training.torch_learner import TorchLearner

MOST_SAMPLES: Final = 200
"""[choice] Held-out samples on which a network alone is scored."""
_LARGEST_ERROR: Final = 1e12
"""Stands for the error of a network that has diverged."""


class Track(NamedTuple):
    """A network that is trained alone: by which `plan`, `until` which round, and `like` the
    federated network of which plan."""

    plan: Plan
    until: int
    like: Plan


def tracks_of(plan: Plan, *, has_estimators: bool, has_step: bool = False) -> dict[str, Track]:
    """Return the networks that a peer of a plan with a blend or a verdict trains alone.

    Tracks go by the founding values. Otherwise a bad edit would also ruin the model that a blend
    falls back on, and that a verdict compares with.
    """
    # Even a verdict weighs the network against the estimators.
    has_trial = has_estimators or plan.blends or plan.tailored
    plan = plan.founding
    own, trial = plan_of_track(plan, OWN), plan_of_track(plan, TRIAL)
    # A built-in model is compared with exactly what the method `local` makes of it. In a rolling
    # plan it holds T rounds of learning, so that many are all that it needs.
    is_users = has_step or plan.tailored or plan.model == CUSTOM
    like = plan if is_users else plan_alone(plan)
    last = plan.rounds if plan.rolls and not is_users else plan.last
    tracks = {OWN: Track(own, last + plan.training.fine_tune, like)}
    if has_trial:
        tracks[TRIAL] = Track(trial, min(trial.validated_until, last), like)
    return tracks


class BlendSiteAlone:
    """The `SiteAlone` of peer `index`, whose own `networks` take the `data` and have the `tracks`.
    Only those of a user's module are scored."""

    def __init__(
        self,
        scorer: Scorer,
        index: int,
        data: PeerData,
        networks: Networks,
        tracks: Mapping[str, Track],
    ) -> None:
        self._scorer = scorer
        self._index = index
        self._data = data
        self._networks = networks
        self._tracks = {**tracks}
        plan, has_step = scorer.plan, has_own_step(networks.learner)
        self.needs_trial = data.can_validate
        self.averages = plan.tailored
        self.judged = None
        may_fall_back = plan.blends and not data.can_validate
        if not (plan.tailored or may_fall_back):
            if not data.can_validate:
                self._tracks.pop(TRIAL, None)
        elif is_uncertain(data.calling) or not len(self.held_out):
            del self._tracks[TRIAL]
        elif data.validation is not None and data.can_validate:
            self.judged = OWN
            del self._tracks[TRIAL]
        else:
            self.judged = TRIAL
            if has_step and not plan.rolls:
                self._tracks[TRIAL] = _with_all_rounds(tracks[TRIAL])
        self.last_rounds = {name: track.until for name, track in self._tracks.items()}
        can_compare = self.judged is not None and len(self.held_out) >= LEAST_SHARED
        self.chooses_rate = can_compare and not has_step and hasattr(networks.learner, "at_rate")

    @cached_property
    def held_out(self) -> Indices:
        """The rows that score a network: of a validation loader, or those that `TRIAL` lacks."""
        data = self._data
        ties = data.ties if data.can_validate else data.ties._replace(validation=None)
        rows = validation(self._tracks[TRIAL].plan, self._index, len(data.train_y), ties)
        return rows[-MOST_SAMPLES:]

    def initial(self) -> Network:
        """See `SiteAlone`."""
        return self._networks.initial()

    def trained(self, track: str, training: Training) -> Network:
        """See `SiteAlone`."""
        plan, _, like = self._tracks[track]
        networks = self._networks
        if track == TRIAL and not self._data.can_validate:
            networks = self._holding_out
        rounds = range(training.rounds + 1, training.rounds + 2)
        rate = training.rate if self.chooses_rate else 1.0
        return networks.trained(training.network, plan, rounds, like=like, rate=rate)

    @cached_property
    def _holding_out(self) -> Networks:
        return Networks(cast("TorchLearner", self._networks.learner).holding_out())

    def tuned(self, track: str, training: Training) -> Iterator[Network]:
        """See `SiteAlone`."""
        if self._scorer.plan.tailors_blend and self._data.can_validate:
            plan = self._tracks[track].plan
            yield tuned_heavily(self._networks, training.network.finished(), plan).finished()

    def as_model(self, network: Network) -> Network:
        """See `SiteAlone`."""
        return network.finished()

    def score(self, network: Network) -> float:
        """See `SiteAlone`."""
        return -float(self._calibrated_errors(network).mean())

    def lead(self, ours: Network, theirs: Network) -> Lead:
        """See `SiteAlone`."""
        errors, of_rival = self._calibrated_errors(ours), self._calibrated_errors(theirs)
        observations = observations_of(self._as_tests)
        means = np.bincount(observations, errors - of_rival) / np.bincount(observations)
        spread = None
        if len(means) >= LEAST_SHARED:
            spread = Spread(float(means.std(ddof=1)) / math.sqrt(len(means)), len(means))
        return Lead(-float(errors.mean()), -float(of_rival.mean()), spread)

    def errors(self, network: Network) -> Array:
        """Return a network's errors [m] on the held-out rows, as a verdict counts them."""
        return self._errors_of(self._outputs(network))

    @property
    def can_mix(self) -> bool:
        """Whether the networks' answers can be averaged; a custom task has no scores to blend."""
        return self._scorer.task in (CLASSIFICATION, REGRESSION)

    def softened(self, network: Network, factor: float) -> Network:
        """See `Networks.softened`."""
        return self._networks.softened(network, factor)

    def best_factor(self, network: Network) -> float:
        """Return the factor by which a network is best softened; 1 unless it gives logits."""
        calling = self._data.calling
        has_many_classes = calling is not None and calling.label_kind in ("classes", "binary")
        if not (self._scorer.task is CLASSIFICATION or has_many_classes):
            return 1.0
        return overfitting.best_factor(lambda factor: self.errors(self.softened(network, factor)))

    def _calibrated_errors(self, network: Network) -> Array:
        """A classifier will be softened, so it must not lose for being too sure of itself."""
        outputs = self._outputs(network)
        factor = 1.0
        if self._scorer.task is CLASSIFICATION:
            factor = overfitting.best_factor(lambda factor: self._errors_of(factor * outputs))
        return self._errors_of(factor * outputs)

    def _outputs(self, network: Network) -> Array:
        return self._networks.outputs(network, self._data.train_x[self.held_out])

    @np.errstate(all="ignore")
    def _errors_of(self, outputs: Array) -> Array:
        errors = row_errors(self._scorer, self._as_tests, outputs)
        return np.nan_to_num(errors, nan=_LARGEST_ERROR).clip(-_LARGEST_ERROR, _LARGEST_ERROR)

    @cached_property
    def _as_tests(self) -> PeerData:
        """A regression is validated on runs of neighbours, which may be windows of a series."""
        data, rows = self._data, self.held_out
        units = data.train_unit if self.judged == TRIAL else None  # a validation loader has none
        return replace(
            data,
            test_y=data.train_y[rows],
            test_unit=None if units is None else units[rows],
            in_time=data.in_time or self._scorer.task is REGRESSION,
        )


def _with_all_rounds(trial: Track) -> Track:
    """Return the trial track of a user's step. Its rate does not fall by panmesh's cosine, so half
    of the rounds would show neither its best round nor what the site reaches alone."""
    plan = trial.plan
    # A plan holds its validation samples out for half of its rounds.
    holding_out = plan.model_copy(update={"rounds": 2 * (plan.rounds + plan.training.fine_tune)})
    return Track(holding_out, plan.rounds + plan.training.fine_tune, trial.like)
