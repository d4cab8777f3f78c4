"""The training of virtual peers whose code the engine cannot run, one after another."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.rng import Purpose, generator
from peer.base.sources import Sources
from peer.learning.from_samples import Site
from peer.learning.kinds.kind import kind_of
from peer.learning.learner import Scores, app_in, enter_round, local_state, restore, tensors_of
from simulations.engine.common_samples import has_own_tests
from simulations.running.maker import ComputeOptions
from simulations.scenarios.spec.devices import poison_of
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import Judgement, Training

COMMON_PEERS = 16
"""[choice] A Flower app's common test set is the evaluation data of at most so many peers. Only the
app can read them, so each model costs a call at each, and only a peer's last model is tested."""


def check_changes_of_data(scenario: Scenario, sources: Sources) -> None:
    """Raise UserError if a scenario changes the peers' data, and only the user's code can."""
    plan = scenario.plan
    states = scenario.states
    changes = {
        "gives peers only a part of their data": any(own.data != 1 for own in scenario.devices),
        "moves peers to other clusters": any(c != plan.cluster_of(i) for i, c, _ in states),
        "poisons data": any(poison_of(attack, plan, i) for i, _, attack in states),
    }
    for change, is_made in changes.items():
        if is_made:
            kind_of(sources).check_scenario(change)


class SerialLearning:
    """A `DeferredTraining` with a learner for each peer. All methods may raise UserError."""

    def __init__(self, scenario: Scenario, compute: ComputeOptions) -> None:
        self._scenario = scenario
        self._plan = plan = scenario.plan
        self._device = compute.device
        self._kind = kind_of(compute.sources_for_run())
        self._shares_tests = self._kind.reads_samples and not has_own_tests(plan)
        self._roles = [(plan.cluster_of(i), own.attack) for i, own in enumerate(scenario.devices)]
        self.learners = self._kind.learners([*map(self._site, range(plan.n))])
        self.manifest = self.learners[0].manifest
        self.initial = self.learners[0].initial()
        gone = [away for away in scenario.absences if away.back > plan.rounds]
        self._last_rounds = {away.peer: away.first - 1 for away in gone}

    def _site(self, i: int) -> Site:
        cluster, attack = self._roles[i]
        return Site(
            self._plan,
            i,
            dealt=True,
            device=self._device,
            poison=poison_of(attack, self._plan, i),
            cluster=cluster,
            part=self._scenario.devices[i].data,
        )

    def train(self, trainings: Sequence[Training]) -> None:
        """Fill in the trained models."""
        for own in trainings:
            own.after = self.learners[own.index].fit(own.start, own.t)

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """Fill in the scores. They are the common ones, too, where all peers have one test set."""
        for own in judgements:
            enter_round(self.learners[own.index], own.t)
            own.scores = self.learners[own.index].evaluate(own.model)
            if self._shares_tests:
                own.common = own.scores
            elif own.t == self._last_rounds.get(own.index, self._plan.rounds):
                own.common = self._scored_by_apps(own)

    def _scored_by_apps(self, own: Judgement) -> Scores | None:
        """Return the mean of a model's scores at the peers of its cluster, by their examples. Only
        the peers of a Flower app can score another's model."""
        plan = self._plan
        alike = [i for i in range(plan.n) if plan.cluster_of(i) == plan.cluster_of(own.index)]
        drawn = generator(plan.seed, Purpose.TEST_SPLIT).permutation(alike)[:COMMON_PEERS]
        apps = [app for i in sorted(drawn) if (app := app_in(self.learners[i]))]
        if not apps:
            return None
        arrays = tensors_of(self.learners[own.index], own.model)
        found = [app.scores_of(arrays, own.t) for app in apps]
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
        """Give peer i a learner of its new data, which goes on from the state of the last one."""
        # Where only the user's code reads them, `check_changes_of_data` has seen that they stay.
        if not self._kind.reads_samples or self._roles[i] == (cluster, attack):
            return
        state = local_state(self.learners[i])
        self._roles[i] = cluster, attack
        self.learners[i], _ = self._kind.learner(self._site(i))
        restore(self.learners[i], state)
