"""Keeps the model that a device has in use, if a renewal is clearly worse."""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from peer.learning.blend.blend import under, within
from peer.learning.blend.networks import Network
from peer.learning.learner import LocalState
from peer.learning.measured.learner import Measured

LEAST_SETBACK: Final = 0.05
SETBACK_WITHOUT_INTERVAL: Final = 0.15
"""[choice] In units of loss. A renewal must be at least so much worse, even if that is sure."""


class InUse:
    """The `network` in use, the round `t` that made it, and the name of its `candidate`."""

    def __init__(self, measured: Measured) -> None:
        self._measured = measured
        self.network: Network | None = None
        self.candidate = ""
        self.t = 0
        # Renewals that are each a little worse must not add up, so their setbacks are remembered.
        self._behind_best = 0.0

    def renew(self, network: Network, candidate: str, t: int) -> bool:
        """Take the network of round t into use unless it is clearly worse, and tell whether so."""
        if self.network is not None and t > self.t and not self._accepts(network, self.network):
            return False
        self.network = network
        self.candidate = candidate
        self.t = t
        return True

    def _accepts(self, new: Network, old: Network) -> bool:
        measured = self._measured
        if not math.isfinite(before := measured.merit_of(old)):
            return True
        if not math.isfinite(now := measured.merit_of(new)):
            return False
        behind = max(0.0, self._behind_best + before - now)
        measured.train_losses([new.vector], 0)  # it measures the unit
        if now < before and behind > LEAST_SETBACK * measured.unit:
            spread = measured.judge.lead(new, old, measured.for_choices).spread
            if behind > (spread.margin if spread else SETBACK_WITHOUT_INTERVAL * measured.unit):
                return False
        self._behind_best = behind
        return True

    def tensors(self) -> LocalState:
        """Return all of it as arrays by name."""
        if self.network is None:
            return {}
        return under("network/", self.network.tensors(self._measured.manifest)) | {
            "candidate": np.frombuffer(self.candidate.encode(), np.uint8),
            "figures": np.array([self.t, self._behind_best], np.float64),
        }

    def restore(self, tensors: LocalState) -> None:
        """Take over `tensors`. Raises ValueError for those of another model."""
        self.network = None
        if tensors:
            self.network = Network.of(within("network/", tensors), self._measured.manifest)
            self.candidate = tensors["candidate"].tobytes().decode()
            t, self._behind_best = tensors["figures"].tolist()
            self.t = int(t)
