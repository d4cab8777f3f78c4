"""Makes the run of `local` without training again what a site has trained for its model alone."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from peer.data.dataset.dataset import Dataset
from peer.learning.blend.alone.own_models import OwnModels
from peer.learning.ending.network import Network
from peer.learning.ending.training import OWN
from peer.learning.learner import Learner, Vector, local_state, restore
from peer.learning.outer_momentum import with_momentum_alone
from peer.learning.training.prior import PRIOR
from peer.metrics.learning import Learning
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.rounds.local_work import LocalWork
from simulations.experiments.sites.store import leave_in, left_in
from simulations.experiments.sites.trials import BaseTrial
from simulations.populations.lockstep import Population
from simulations.populations.reference import ReferencePopulation, make_learners
from simulations.running.maker import PopulationMaker


def may_equal_model_alone(trial: BaseTrial) -> bool:
    """Tell whether the plan of `local` trains by the rules of the model alone. A user's step is
    always called for it, since only then does a loader with a state go as in their own loop."""
    plan, of_alone = trial.plan_of(ALONE), trial.lines.of_alone
    has_other_rules = plan.has_personal_model or plan.keeps_part_of_network or plan.has_noise
    has_own_keys = trial.lines.setting_of(ALONE).setting != trial.lines.setting
    has_momentum = of_alone.tailored and with_momentum_alone(of_alone, None).outer_momentum
    is_other = has_other_rules or has_own_keys or has_momentum or plan.training.fine_tune
    return trial.is_trained_by_panmesh and not is_other


def leave_network(folder: Path, index: int, own: OwnModels) -> None:
    """Leave the last network of a site's model alone for `local`, unless the site has chosen what
    that method lacks: a prior, another rate, or other inputs."""
    learner = own.networks(None).learner
    training = own.model.trainings.get(OWN)
    if training is None or training.rate != 1 or own.encoding is not None:
        return
    # A network that has learned nothing may have diverged, which only the run itself reports.
    has_learned = not np.array_equal(training.network.vector, learner.initial())
    if has_learned and PRIOR not in local_state(learner):
        leave_in(folder, _name_of(index), training.network.finished().tensors(learner.manifest))


def _name_of(index: int) -> str:
    return f"{index}-{ALONE}"


class LocalMaker(PopulationMaker):
    """Makes the population of `local`, whose sites take what `leave_network` has left in a
    `folder`. The others train."""

    def __init__(self, trial: BaseTrial, folder: Path) -> None:
        super().__init__(trial.compute, dataset=trial.dataset)
        self._samples: Dataset | None = trial.dataset
        self._folder = folder

    def make(self, plan: Plan) -> Population:
        """See `PopulationMaker`."""
        sources, device = self.compute.sources_for_run(), self.compute.device
        learners = make_learners(plan, sources=sources, dataset=self._samples, device=device)
        left = {index: left_in(self._folder, _name_of(index)) for index in range(plan.n)}
        networks = {
            index: Network.of(tensors, learners[index].manifest)
            for index, tensors in left.items()
            if tensors is not None
        }
        return _PartlyTrained(plan, learners, networks)


class _PartlyTrained(ReferencePopulation):
    """Sites with one of the `networks` wait for the last round, and then have that."""

    def __init__(self, plan: Plan, learners: list[Learner], networks: dict[int, Network]) -> None:
        super().__init__(plan, plan.method, learners=learners, trained_by=self._trained)
        self._networks = networks

    def _trained(self, index: int) -> Vector | None:
        if (network := self._networks.get(index)) is None:
            return None
        if self.t < self.plan.rounds:
            return self.peers[index].state.model
        learner = self.learners[index]
        restore(learner, network.within(local_state(learner)))
        return network.vector

    def _learning_of(self, _peer: LocalWork, /) -> Learning | None:
        """No report draws `local`, and its rows must not depend on which worker was faster."""
        return None
