"""Lends a learner to the network that its peer exports, until the rounds go on."""

from __future__ import annotations

from typing import Final

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.ending.network import Network
from peer.learning.learner import ATTRIBUTES, MAKING, Learner, LocalState, local_state, restore

_WAITING: Final = f"{MAKING}federated.attributes"
_NONE: Final = np.empty(0, np.uint8)


def with_federated_attributes(state: LocalState) -> LocalState:
    """Return a learner's state as it is once a `TakingTurns` has given the learner back."""
    if (waiting := state.get(_WAITING)) is None:
        return state
    others = {name: own for name, own in state.items() if name not in (_WAITING, ATTRIBUTES)}
    return others | {ATTRIBUTES: waiting} if waiting.size else others


class TakingTurns:
    """Keeps the attributes of a `learner`'s federated network while it has those of another."""

    def __init__(self, learner: Learner) -> None:
        self._learner = learner
        self._waiting: Array | None = None  # it is empty if that network has none

    def lend_to(self, network: Network) -> None:
        """Give the learner the integer tensors and the attributes of a network."""
        state = local_state(self._learner)
        if self._waiting is None and state.get(ATTRIBUTES) is not network.local.get(ATTRIBUTES):
            self._waiting = state.get(ATTRIBUTES, _NONE)
        restore(self._learner, network.within(state))

    def give_back(self) -> None:
        """Give the learner the attributes of its federated network again."""
        if self._waiting is None:
            return
        state = local_state(self._learner) | self.tensors()
        restore(self._learner, with_federated_attributes(state))
        self._waiting = None

    def tensors(self) -> LocalState:
        """Return what a checkpoint needs of it."""
        return {} if self._waiting is None else {_WAITING: self._waiting}

    def restore(self, state: LocalState) -> None:
        """Take over the `tensors` in a state."""
        self._waiting = state.get(_WAITING)
