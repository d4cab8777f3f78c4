"""Several networks of one layout, trained and applied in one learner."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, NamedTuple, Self, TypeVar, cast

from peer.base.files.shelf import is_idle_on_disk, set_aside
from peer.base.norms import model_norm
from peer.data.dataset.dataset import Array
from peer.learning.learner import (
    ATTRIBUTES,
    STEP,
    LocalState,
    Manifest,
    Vector,
    local_state,
    restore,
)
from peer.plan import Plan

if TYPE_CHECKING:
    from torch import nn

    from peer.learning.training.sklearn_learner import EstimatorLearner
    from peer.learning.training.torch_learner import TorchLearner

Item = TypeVar("Item")


class Network(NamedTuple):
    """A network's vector [e], and by name its integer tensors, its attributes and the state of its
    optimiser."""

    vector: Vector
    local: LocalState

    @classmethod
    def of(cls, tensors: LocalState, manifest: Manifest) -> Self:
        """Return the network of its `tensors`. Raises ValueError for those of another model."""
        local = {n: own for n, own in tensors.items() if n in manifest.local or n.startswith(STEP)}
        return cls(set_aside(manifest.flatten(tensors)), local)

    def set_aside(self) -> Network:
        """Return it on the disk, if it is large; see `peer.base.files.shelf`."""
        vector = set_aside(self.vector)
        return self if vector is self.vector else Network(vector, self.local)

    def finished(self) -> Network:
        """Return it without the state of its optimiser."""
        return Network(self.vector, _without_step(self.local) | attributes_in(self.local))

    def within(self, state: LocalState) -> LocalState:
        """Return a learner's `state` with this network in place of its own. The state of the
        learner's optimiser stays."""
        return _without_attributes(state) | self.finished().local

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return its tensors by name."""
        return manifest.unflatten(self.vector) | self.local


class Networks:
    """Lends an unused built-in `learner` to other networks, and leaves its state as it was."""

    def __init__(self, learner: TorchLearner | EstimatorLearner) -> None:
        self.learner = learner
        self._initial_integers = _without_attributes(self._of_model())

    def initial(self) -> Network:
        """Return the network w_0."""
        return Network(self.learner.initial(), self._initial_integers)

    def current(self, model: Vector) -> Network:
        """Return the network of `model` [e] with the integer tensors and the attributes that the
        learner has now."""
        return Network(model, self._of_model())

    def trained(self, network: Network, plan: Plan, rounds: range) -> Network:
        """Return a network after the local training of `rounds`, without those that diverge.

        A user's step takes round 1 for the beginning, so it then finds the factory's attributes.
        """
        if rounds and rounds[0] == 1 and network.local.keys() == network.finished().local.keys():
            network = Network(network.vector, _without_attributes(network.local))
        learner, model = self.learner.following(plan), network.vector
        with self._as(network), getattr(learner, "watching_base", nullcontext)():
            for t in rounds:
                fitted = learner.fit(model, t)
                norm = model_norm(fitted, learner.manifest.trainable)
                model = fitted if norm <= plan.network.norm_limit else model
            state = local_state(self.learner)
            of_step = {name: own for name, own in state.items() if name.startswith(STEP)}
            return Network(model, self._of_model() | of_step)

    def plan_in_use(self, plan: Plan) -> Plan:
        """Return a plan as the learner trains by it; only torch's tailors one."""
        return self.learner.plan_in_use(plan) if hasattr(self.learner, "plan_in_use") else plan

    def with_own_statistics(self, network: Network, samples: Array) -> Network:
        """Return a network with the statistics of some training samples [m], where these help."""
        if not hasattr(self.learner, "with_own_statistics"):
            return network
        with self._as(network):
            return Network(self.learner.with_own_statistics(network.vector, samples), network.local)

    def outputs(self, network: Network, x: Array) -> Array:
        """Return a network's raw outputs [m, k] of inputs x [m, ...]."""
        with self._as(network):
            return self.learner.outputs(network.vector, x)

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
        restore(self.learner, _without_step(before) | network.local)
        try:
            yield
        finally:
            restore(self.learner, before)


def is_turn_alone(manifest: Manifest, t: int) -> bool:
    """Tell whether the networks alone catch up in round t. [choice] Large ones do so in every
    fourth round, since each of their states is written to disk."""
    return t % 4 == 0 or not is_idle_on_disk(4 * manifest.size)


def attributes_in(state: LocalState) -> LocalState:
    """Return the part of a state that has the attributes; it is empty without any."""
    return {ATTRIBUTES: state[ATTRIBUTES]} if ATTRIBUTES in state else {}


def _without_attributes(state: LocalState) -> LocalState:
    return {name: own for name, own in state.items() if name != ATTRIBUTES}


def _without_step(state: LocalState) -> LocalState:
    return {name: own for name, own in state.items() if not name.startswith(STEP)}
