"""Training of virtual peers by learners, one after another, in place of the engine."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peer.learning.learner import Learner, local_state, restore
from simulations.scenarios.virtual.deferred_training import Judgement, Training


class LearnersLearning:
    """Learners, one after another: the device's own path, bit by bit.

    `remake` makes the learner of a peer, a cluster and an attack, once a script has changed them.
    """

    def __init__(
        self,
        learners: Sequence[Learner],
        remake: Callable[[int, int, str | None], Learner] | None = None,
    ) -> None:
        self.learners = list(learners)
        self._remake = remake
        self.manifest = learners[0].manifest
        self.initial = learners[0].initial()

    def train(self, trainings: Sequence[Training]) -> None:
        """One `fit` after another."""
        for own in trainings:
            own.after = self.learners[own.index].fit(own.before, own.t)

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """One `evaluate` after another."""
        for own in judgements:
            own.scores = self.learners[own.index].evaluate(own.model)

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """A new learner of peer i."""
        assert self._remake is not None, "these learners' data do not change"
        state = local_state(self.learners[i])
        self.learners[i] = self._remake(i, cluster, attack)
        restore(self.learners[i], state)
