"""Keeps the attributes of the right network on a module that serves several networks in turn."""

from __future__ import annotations

from functools import cached_property

from torch import nn

from peer.learning.learner import ATTRIBUTES, STEP, LocalState
from peer.learning.modules.flat import FlatWeights
from peer.learning.training.optimisation import kept_optimiser
from peer.learning.training.own_step.attributes import Attributes
from peer.learning.training.own_step.step import OwnStep


class BesideVector:
    """What a learner's `module` has beside its vector: local tensors, and what a `step` has left.
    Without a step, `optimiser` is what our own has kept for the next round.

    A learner that is built again to use a model has no step, and takes only the attributes.
    """

    def __init__(self, module: nn.Module, step: OwnStep | None) -> None:
        self._module = module
        self._step = step
        self._without_step: LocalState = {}
        self.optimiser: LocalState = {}

    @cached_property
    def _attributes(self) -> Attributes:
        """They are made late, since most modules never get any."""
        return Attributes(self._module) if self._step is None else self._step.attributes

    @property
    def of_step(self) -> LocalState:
        """The part of the local state that a step has made."""
        return self._without_step | self.optimiser if self._step is None else self._step.state

    def restore(self, flat: FlatWeights, state: LocalState) -> None:
        """Give the module a local `state`. Raises ValueError for that of another model."""
        has_attributes = ATTRIBUTES in state or ATTRIBUTES in self.of_step
        if has_attributes:
            self._attributes.hold(state.get(ATTRIBUTES))
        tensors = {name: own for name, own in state.items() if not name.startswith(STEP)}
        flat.restore(tensors | _set_by_attributes(flat) if has_attributes else tensors)
        if self._step is None:
            self._without_step = {name: own for name, own in state.items() if name == ATTRIBUTES}
            self.optimiser = kept_optimiser(state, flat.manifest.trainable)
        else:
            self._step.state = {name: own for name, own in state.items() if name.startswith(STEP)}

    def restore_tensors(self, flat: FlatWeights, tensors: LocalState) -> None:
        """Give the module the local `tensors` that it had before the step's call."""
        flat.restore(tensors | _set_by_attributes(flat) if ATTRIBUTES in self.of_step else tensors)

    def renew_attributes(self) -> None:
        """Give the module its attributes as an export has them, after the step has used it."""
        self._attributes.load(self.of_step.get(ATTRIBUTES))


def _set_by_attributes(flat: FlatWeights) -> LocalState:
    """Return the buffers that are not persistent. They count as attributes, which may even have
    changed their shapes."""
    return {n: own for n, own in flat.local_state().items() if n not in flat.manifest.local}
