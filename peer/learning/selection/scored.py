"""What `SelectionStage` needs of the user's score. `evaluate`, Lightning and Flower each give it.

`peer.learning.ending.lead` says what a score is.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import NamedTuple

from peer.errors import UserError
from peer.learning.ending.lead import Lead
from peer.learning.ending.network import Network
from peer.learning.learner import Learner, LocalState, Scores, Vector, Wrapper, local_state
from peer.metrics.verdict import Verdict


class HeldOut(NamedTuple):
    """What makes an unused `learner` that does without some training samples, and what gives a
    network's `score` on these, and the `lead` of one network over another."""

    learner: Callable[[], Learner]
    score: Callable[[Network], float]
    lead: Callable[[Network, Network], Lead]


class Scored(Wrapper, ABC):
    """A learner that can score any of its site's networks. Its methods raise UserError when the
    user's code fails.

    Attributes:
        validates: whether choices go by samples that neither train nor test.
        can_choose: whether they go by samples on which no network is trained.
        can_train_alone: whether the site may have a model alone.
        is_ready_for_alone: whether that may be trained already.
    """

    validates: bool
    can_choose: bool
    can_train_alone: bool
    is_ready_for_alone = True

    @abstractmethod
    def model_part(self, state: LocalState) -> LocalState:
        """Return what of a learner's state belongs to its network."""

    def network(self, model: Vector) -> Network:
        """Return the network of `model` [e], with all that the federated one has beside it now."""
        return Network(model, self.model_part(local_state(self.whole)))

    @abstractmethod
    def score(self, network: Network) -> float:
        """Return a network's score on the samples by which the site chooses."""

    @abstractmethod
    def lead(self, ours: Network, theirs: Network) -> Lead:
        """Compare two networks on the samples by which the site chooses."""

    @abstractmethod
    def unit_beside(self, score: float, /) -> float:
        """Return the difference of scores that is about as telling as a nat of a classifier."""

    @abstractmethod
    def test_score(self, network: Network) -> float:
        """Return a network's score on the test samples."""

    @abstractmethod
    def test_scores(self, network: Network) -> Scores:
        """Return all numbers of a network on the test samples."""

    @abstractmethod
    def verdict(
        self, final: Network, alone: Network | None, last: Sequence[Network], *, is_chosen: bool
    ) -> Verdict | None:
        """Compare the final network, which `is_chosen` by scores or not, with the model alone on
        the test samples. The forms of that model's `last` round show the luck of training.
        None if there is nothing to say without a model alone."""

    @abstractmethod
    def lead_over_chance(self, network: Network, untrained: Network) -> tuple[Lead, int | None]:
        """Compare a network with an untrained one, and tell on how many samples. The lead has no
        spread where the untrained one is no sign of chance."""

    @abstractmethod
    def note_alone(self, failure: UserError | None, t: int) -> None:
        """Hear whether the model alone could be trained in round t. Raises the `failure` unless the
        rounds are to go on without that model."""

    @property
    def measures_itself(self) -> bool:
        """See `Wrapper`."""
        return True

    def validation_scores(self, model: Vector) -> Scores | None:
        """See `Wrapper`."""
        return self.scores_on_validation(self.network(model))

    def scores_on_validation(self, _network: Network, /) -> Scores | None:
        """Return all numbers of a network on the validation samples; None without these."""
        return None

    def held_out(self) -> HeldOut | None:
        """Return how to hold out training samples; None if that cannot be done."""
        return None

    def rest(self) -> None:
        """Give back the memory that scoring needs, for a training."""
