"""One of a site's networks: the federated one, the model alone, or a tuned form of these."""

from __future__ import annotations

from typing import Final, NamedTuple, Self

from peer.base.files.shelf import set_all_aside, set_aside
from peer.learning.learner import ATTRIBUTES, STEP, THAWED, LocalState, Manifest, Vector

LAST_CHANGE: Final = f"{STEP}outer.change"
"""w^t - w^{t-1} [trainable] of a model alone, for its outer momentum. [choice] It is of float16,
since a device writes it with that model."""


class Network(NamedTuple):
    """A network's vector [e], and by name its integer tensors, its attributes and the state of its
    optimiser."""

    vector: Vector
    local: LocalState

    @classmethod
    def of(cls, tensors: LocalState, manifest: Manifest) -> Self:
        """Return the network of its `tensors`. Raises ValueError for those of another model."""
        kept = {*manifest.local, *manifest.personal}
        local = {n: tensor for n, tensor in tensors.items() if n in kept or n.startswith(STEP)}
        return cls(manifest.flatten(tensors), local).set_aside()

    def set_aside(self) -> Self:
        """Return it on the disk, if it is large; see `peer.base.files.shelf`."""
        local = self.local | set_all_aside(only_momentum(self.local))
        return self._replace(vector=set_aside(self.vector), local=local)

    def finished(self) -> Network:
        """Return it without the state of its optimiser."""
        return Network(self.vector, without_step(self.local) | attributes_in(self.local))

    def within(self, state: LocalState) -> LocalState:
        """Return a learner's `state` with this network in place of its own. The state of the
        learner's optimiser stays."""
        return without_attributes(state) | self.finished().local

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return its tensors by name."""
        return manifest.unflatten(self.vector) | self.local


def model_part(state: LocalState, manifest: Manifest) -> LocalState:
    """Return what of a learner's state belongs to its model, and not only to its training."""
    return {
        name: value
        for name, value in state.items()
        if name in manifest.local or name == ATTRIBUTES or name.startswith(THAWED)
    }


def attributes_in(state: LocalState) -> LocalState:
    """Return the part of a state that has the attributes; it is empty without any."""
    return {ATTRIBUTES: state[ATTRIBUTES]} if ATTRIBUTES in state else {}


def only_momentum(state: LocalState) -> LocalState:
    """Return the part of a network's state that no learner takes."""
    return {LAST_CHANGE: state[LAST_CHANGE]} if LAST_CHANGE in state else {}


def without_momentum(state: LocalState) -> LocalState:
    """Return the part of a network's state that a learner takes."""
    return {name: tensor for name, tensor in state.items() if name != LAST_CHANGE}


def without_attributes(state: LocalState) -> LocalState:
    """Return a state without what a step has set on the module."""
    return {name: tensor for name, tensor in state.items() if name != ATTRIBUTES}


def only_step(state: LocalState) -> LocalState:
    """Return the part of a state that only its training has made, such as an optimiser's."""
    return {name: tensor for name, tensor in state.items() if name.startswith(STEP)}


def without_step(state: LocalState) -> LocalState:
    """Return a state without all that only its training has made."""
    return {name: tensor for name, tensor in state.items() if not name.startswith(STEP)}
