"""The training of virtual peers that run a Flower app, one after another in this process."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.rng import Purpose, generator
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.flower.build import app_learners
from peer.learning.learner import Scores, app_in, enter_round, tensors_of
from simulations.scenarios.spec.devices import poison_of
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import Judgement, Training

COMMON_PEERS = 16
"""[choice] The common test set is the evaluation data of at most so many peers. Only the app can
read them, so each model costs a call at each of them, and only a peer's last model is tested."""


def change_of_data(scenario: Scenario) -> str | None:
    """Say what a scenario does to its peers' data; None if it leaves them as they are."""
    plan = scenario.plan
    states = scenario.states
    changes = {
        "gives peers only a part of their data": any(own.data != 1 for own in scenario.devices),
        "moves peers to other clusters": any(c != plan.cluster_of(i) for i, c, _ in states),
        "poisons data": any(poison_of(attack, plan, i) for i, _, attack in states),
    }
    return next((text for text, is_made in changes.items() if is_made), None)


def check_app_scenario(scenario: Scenario) -> None:
    """Raise UserError if a scenario changes the peers' data, which only their app can."""
    if change := change_of_data(scenario):
        raise UserError(
            f"the scenario {change}, but a Flower app loads its data itself",
            "leave that out, and let the app do it by partition-id and server-round",
        )


class AppLearning:
    """A `DeferredTraining` of the app of `sources`. All methods raise UserError if that fails."""

    def __init__(self, scenario: Scenario, sources: Sources) -> None:
        self._plan = plan = scenario.plan
        self.learners = app_learners(sources, plan)
        self.manifest = self.learners[0].manifest
        self.initial = self.learners[0].initial()
        gone = [away for away in scenario.absences if away.back > plan.rounds]
        self._last_rounds = {away.peer: away.first - 1 for away in gone}

    def train(self, trainings: Sequence[Training]) -> None:
        """Fill in the trained models."""
        for own in trainings:
            own.after = self.learners[own.index].fit(own.before, own.t)

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """Fill in the scores, and in a peer's last round those on the common test set."""
        for own in judgements:
            enter_round(self.learners[own.index], own.t)
            own.scores = self.learners[own.index].evaluate(own.model)
            if own.t == self._last_rounds.get(own.index, self._plan.rounds):
                own.common = self._commonly(own)

    def _commonly(self, own: Judgement) -> Scores | None:
        """Return the mean of a model's scores at the peers of its cluster, by their examples."""
        plan = self._plan
        alike = [i for i in range(plan.n) if plan.cluster_of(i) == plan.cluster_of(own.index)]
        drawn = generator(plan.seed, Purpose.TEST_SPLIT).permutation(alike)[:COMMON_PEERS]
        arrays = tensors_of(self.learners[own.index], own.model)
        apps = (app_in(self.learners[i]) for i in sorted(drawn))
        found = [app.scores_of(arrays, own.t) for app in apps if app]
        if None in found:
            return None
        scores, weights = zip(*filter(None, found), strict=True)
        means = {
            name: float(np.average(values, weights=weights))
            for name in scores[0].metrics
            if None not in (values := [told.metrics.get(name) for told in scores])
        }
        loss = float(np.average([told.loss for told in scores], weights=weights))
        return Scores(means.pop("accuracy", None), loss, named=means)

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """Do nothing: `check_app_scenario` has seen to it that the data stay."""
