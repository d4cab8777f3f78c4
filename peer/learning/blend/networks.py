"""Several networks of one layout, trained and applied in one learner."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import cached_property
from operator import attrgetter
from typing import TYPE_CHECKING, TypeVar, cast

from peer.data.dataset.dataset import Array
from peer.learning.blend import overfitting
from peer.learning.ending.alone import trained_alone, tuned
from peer.learning.ending.network import (
    Network,
    attributes_in,
    only_step,
    without_attributes,
    without_momentum,
    without_step,
)
from peer.learning.ending.recent import RecentAnswers
from peer.learning.learner import LocalState, Vector, local_state, restore
from peer.plan import Plan
from peer.plan.catalog import HEAD

if TYPE_CHECKING:
    from torch import nn

    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner

Item = TypeVar("Item")


class Networks:
    """Lends an unused built-in `learner` to other networks, and leaves its state as it was."""

    def __init__(self, learner: TorchLearner | EstimatorLearner) -> None:
        self.learner = learner
        self._recent: RecentAnswers[Array] = RecentAnswers(attrgetter("nbytes"))
        self._initial_integers = without_attributes(self._of_model())

    def initial(self) -> Network:
        """Return the network w_0."""
        return Network(self.learner.initial(), self._initial_integers)

    def current(self, model: Vector) -> Network:
        """Return the network of `model` [e] with the integer tensors and the attributes that the
        learner has now."""
        return Network(model, self._of_model())

    def trained(
        self,
        network: Network,
        plan: Plan,
        rounds: range,
        *,
        like: Plan | None = None,
        rate: float = 1.0,
    ) -> Network:
        """Return a network after the local training of `rounds`: `tuned`, or `trained_alone` where
        it is to be trained `like` the federated network of a plan. `rate` multiplies the plan's.

        A user's step takes round 1 for the beginning, so it then finds the factory's attributes.
        """
        if rounds and rounds[0] == 1 and network.local.keys() == network.finished().local.keys():
            network = Network(network.vector, without_attributes(network.local))
        learner = self.learner.following(plan)
        if rate != 1:
            learner = cast("TorchLearner", learner).at_rate(rate)
        with self._as(network), getattr(learner, "watching_base", nullcontext)():
            if like is None:
                model, momentum = tuned(learner, network.vector, rounds, plan), LocalState()
            else:
                model, momentum = trained_alone(learner, network, rounds, like)
            of_step = only_step(local_state(self.learner))
            return Network(model, self._of_model() | of_step | momentum)

    def plan_in_use(self, plan: Plan) -> Plan:
        """Return a plan as the learner trains by it; only torch's tailors one."""
        return self.learner.plan_in_use(plan) if hasattr(self.learner, "plan_in_use") else plan

    def with_own_statistics(self, network: Network, samples: Array) -> Network:
        """Return a network with the statistics of some training samples [m], where these help."""
        if not hasattr(self.learner, "with_own_statistics"):
            return network
        with self._as(network):
            return Network(self.learner.with_own_statistics(network.vector, samples), network.local)

    def softened(self, network: Network, factor: float) -> Network:
        """Return a network whose head is multiplied by a factor; see `overfitting.softened`."""
        if factor == 1:
            return network
        return overfitting.softened(network, self.learner.manifest, self._head, factor)

    @cached_property
    def _head(self) -> Sequence[str]:
        return self.learner.groups().get(HEAD, ())

    def outputs(self, network: Network, x: Array) -> Array:
        """Return a network's raw outputs [m, k] of inputs x [m, ...]."""

        def computed() -> Array:
            with self._as(network):
                return self.learner.outputs(network.vector, x)

        state = without_step(local_state(self.learner)) | network.finished().local
        return self._recent.of(Network(network.vector, state), x, computed).copy()

    def forget_outputs(self) -> None:
        """Free the outputs that it keeps so as not to compute them twice."""
        self._recent.forget()

    def with_module_of(self, network: Network, use: Callable[[nn.Module], Item]) -> Item:
        """Return what a function makes of a torch learner's module, while that is a network."""
        with self._as(network):
            return use(cast("TorchLearner", self.learner).module(network.vector))

    def _of_model(self) -> LocalState:
        state = local_state(self.learner)
        return {name: state[name] for name in self.learner.manifest.local} | attributes_in(state)

    @contextmanager
    def _as(self, network: Network) -> Iterator[None]:
        before = local_state(self.learner)
        restore(self.learner, without_step(before) | without_momentum(network.local))
        try:
            yield
        finally:
            restore(self.learner, before)
