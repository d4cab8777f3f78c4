"""The best round of the federated network, by the user's own score."""

from __future__ import annotations

import math

import numpy as np

from peer.base.files.shelf import kept
from peer.learning.blend.blend import under, within
from peer.learning.ending.network import Network
from peer.learning.learner import LocalState, Manifest


class BestRound:
    """Early stopping: keeps a `network` as it was in its best round on the samples that choose."""

    def __init__(self) -> None:
        self.network: Network | None = None
        self.score = -math.inf

    def offer(self, network: Network, score: float) -> None:
        """Keep a network if it is the best so far. Of equal ones the later is."""
        if score >= self.score:
            self.network = Network(kept(network.vector), network.local)
            self.score = score

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return all of it as arrays by name."""
        if self.network is None:
            return {}
        return under("network/", self.network.tensors(manifest)) | {"merit": np.array([self.score])}

    def restore(self, tensors: LocalState, manifest: Manifest) -> None:
        """Take over `tensors`. Raises ValueError for those of another model."""
        self.network = Network.of(within("network/", tensors), manifest) if tensors else None
        self.score = float(tensors["merit"].item()) if tensors else -math.inf
