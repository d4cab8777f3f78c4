"""Training of virtual peers by learners, one after another, in place of the engine."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peer.learning.budget import spent_by
from peer.learning.learner import Learner, Vector, local_state, proximal, restore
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
        self._learners = list(learners)
        self._remake = remake
        self.manifest = learners[0].manifest
        self.initial = learners[0].initial()
        self.samples = [learner.samples for learner in learners]

    def train(self, trainings: Sequence[Training]) -> None:
        """One `fit` after another."""
        for own in trainings:
            own.after = self.fit(own.index, own.before, own.t)

    def fit(self, i: int, model: Vector, t: int, anchor: Vector | None = None) -> Vector:
        """What the learner of peer i makes of it."""
        if anchor is not None:
            return proximal(self._learners[i]).fit_near(model, anchor, t)
        return self._learners[i].fit(model, t)

    def epsilon(self, i: int) -> float | None:
        """What the learner of peer i says."""
        return spent_by(self._learners[i])

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """One `evaluate` after another."""
        for own in judgements:
            own.scores = self._learners[own.index].evaluate(own.model)

    def losses(
        self, i: int, models: Sequence[Vector], t: int, *, held: bool = False
    ) -> list[float]:
        """What the learner of peer i answers."""
        learner = self._learners[i]
        return learner.held_losses([*models]) if held else learner.train_losses([*models], t)

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """A new learner of peer i."""
        assert self._remake is not None, "these learners' data do not change"
        state = local_state(self._learners[i])
        self._learners[i] = self._remake(i, cluster, attack)
        restore(self._learners[i], state)
        self.samples[i] = self._learners[i].samples
