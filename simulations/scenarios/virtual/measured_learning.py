"""The training of virtual peers that the user's `evaluate` measures, one after another."""

from __future__ import annotations

from collections.abc import Sequence

from peer.errors import UserError
from peer.learning.learner import Learner, digest, local_state, restore
from peer.learning.opaque.loaders import check_all_sites
from peer.learning.trial import check_same_model
from simulations.engine.common_samples import has_own_tests
from simulations.running.maker import ComputeOptions
from simulations.scenarios.spec.devices import poison_of
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import Judgement, Training
from simulations.scenarios.virtual.serial_learning import change_of_data


def check_opaque_scenario(scenario: Scenario) -> None:
    """Raise UserError if a scenario changes the peers' data, which are the user's loaders."""
    if change := change_of_data(scenario):
        raise UserError(
            f"the scenario {change}, but only your code reads their samples",
            "leave that out, and give each site the loaders that it should have",
        )


class MeasuredLearning:
    """A `DeferredTraining` with a learner for each peer. All methods may raise UserError."""

    def __init__(self, scenario: Scenario, compute: ComputeOptions) -> None:
        self._scenario = scenario
        self._plan = plan = scenario.plan
        self._sources = compute.sources
        self._device = compute.device
        if self._sources.is_opaque:
            check_all_sites(self._sources, plan)
        self._shares_tests = not (self._sources.is_opaque or has_own_tests(plan))
        self._roles = [(plan.cluster_of(i), own.attack) for i, own in enumerate(scenario.devices)]
        self.learners = [self._learner_of(i) for i in range(plan.n)]
        self.manifest = self.learners[0].manifest
        self.initial = self.learners[0].initial()
        for i, learner in enumerate(self.learners):
            check_same_model(i, digest(learner), digest(self.learners[0]))

    def _learner_of(self, i: int) -> Learner:
        from peer.learning.build import prepare

        cluster, attack = self._roles[i]
        learner, _ = prepare(
            self._plan,
            i,
            sources=self._sources,
            dealt=True,
            device=self._device,
            poison=poison_of(attack, self._plan, i),
            cluster=cluster,
            part=self._scenario.devices[i].data,
        )
        return learner

    def train(self, trainings: Sequence[Training]) -> None:
        """Fill in the trained models."""
        for own in trainings:
            own.after = self.learners[own.index].fit(own.start, own.t)

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """Fill in the scores. They are the common ones, too, where all peers have one test set."""
        for own in judgements:
            own.scores = self.learners[own.index].evaluate(own.model)
            own.common = own.scores if self._shares_tests else None

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """Give peer i a learner of its new data, which goes on from the state of the last one."""
        if self._sources.is_opaque or self._roles[i] == (cluster, attack):
            return
        state = local_state(self.learners[i])
        self._roles[i] = cluster, attack
        self.learners[i] = self._learner_of(i)
        restore(self.learners[i], state)
