"""`peer.learning.ending.fall_back` for a user's step, whose networks panmesh scores itself."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Final, cast

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.errors import UserError
from peer.learning.blend.alone.own_models import MOST_SAMPLES, OwnModels
from peer.learning.blend.blend import Blend
from peer.learning.blend.candidates import FEDERATED, NETWORK
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import OWN, TRIAL
from peer.learning.ending.fall_back import is_far_behind
from peer.learning.ending.network import Network
from peer.learning.training.schedule import Indices, validation

if TYPE_CHECKING:
    from peer.learning.training.torch_learner import TorchLearner

LEAST_SHARE: Final = 1 / 3
"""[choice] A smaller weight may be chance, and is not worth a second network."""


class FallBack:
    """Judges the federated network of peer `index`, whose `data` have no validation samples."""

    def __init__(self, index: int, data: PeerData, alone: OwnModels) -> None:
        self._index = index
        self._data = data
        self._alone = alone

    def shares(self, federated: Network) -> dict[str, float]:
        """Return the positive weights of the federated network and of the model alone, which must
        be trained. They are those with the least squared error of the trial network's blend."""
        alone = self._alone
        rows = self._held_rows[-MOST_SAMPLES:]

        def residuals(network: Network) -> Array:
            return alone.errors(Blend({FEDERATED: 1.0}, {FEDERATED: network}), rows).ravel()

        if not len(rows):
            return {FEDERATED: 1.0}
        networks = federated, alone.network(OWN), alone.networks(None).initial()
        errors = [*map(residuals, networks)]
        if not is_far_behind(*(-(own @ own) for own in errors)) or self._trial is None:
            return {FEDERATED: 1.0}
        mended = errors[0] - residuals(self._trial)
        share = float(errors[0] @ mended) / (float(mended @ mended) or 1.0)
        if not share >= LEAST_SHARE:
            return {FEDERATED: 1.0}
        return {NETWORK: 1.0} if share > 1 - LEAST_SHARE else {FEDERATED: 1 - share, NETWORK: share}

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
