"""`peer.learning.ending.fall_back` for a user's step, whose networks panmesh scores itself."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Final, cast

from peer.data.dataset.partition import PeerData
from peer.errors import UserError
from peer.learning.blend.alone.overfitting import is_clearly_worse
from peer.learning.blend.alone.own_models import MOST_SAMPLES, OwnModels
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import OWN, TRIAL
from peer.learning.ending.fall_back import is_far_behind
from peer.learning.ending.network import Network
from peer.learning.training.schedule import Indices, validation
from peer.metrics.difference import LEAST_UNITS

if TYPE_CHECKING:
    from peer.learning.training.torch_learner import TorchLearner

TIE: Final = 1.05
"""[choice] The trial network may have so many times the federated one's error and still win, since
only its rival has learned the samples that judge them."""


class FallBack:
    """Judges the federated network of peer `index`, whose `data` have no validation samples."""

    def __init__(self, index: int, data: PeerData, alone: OwnModels) -> None:
        self._index = index
        self._data = data
        self._alone = alone

    def is_harmed(self, federated: Network) -> bool:
        """Tell whether the site does better with its model alone, which must be trained."""
        alone = self._alone
        rows = self._held_rows[-MOST_SAMPLES:]
        if not len(rows):
            return False
        networks = federated, alone.network(OWN), alone.networks(None).initial()
        errors = [alone.errors_on(network, rows) for network in networks]
        scores = [-float(of_network.mean()) for of_network in errors]
        if not is_far_behind(*scores) or self._trial is None:
            return False
        of_trial = alone.errors_on(self._trial, rows)
        is_tie = len(rows) >= LEAST_UNITS and of_trial.mean() <= TIE * errors[0].mean()
        return is_tie or is_clearly_worse(errors[0], of_trial, is_softened=False)

    @cached_property
    def _held_rows(self) -> Indices:
        ties = self._data.ties._replace(validation=None)
        return validation(
            self._alone.tracks[TRIAL].plan, self._index, len(self._data.train_y), ties
        )

    @cached_property
    def _trial(self) -> Network | None:
        """The trial network; None if the step works only with the user's own loader."""
        shared = self._alone.networks(None)
        plan, _, like = self._alone.tracks[TRIAL]
        rounds = range(1, plan.rounds + 1)
        # A plan holds its validation samples out for half of its rounds.
        plan = plan.model_copy(update={"rounds": 2 * plan.rounds})
        networks = Networks(cast("TorchLearner", shared.learner).holding_out())
        try:
            return (
                networks.trained(shared.initial(), plan, rounds, like=like).finished().set_aside()
            )
        except UserError:
            return None
