"""One training of a site without the others, and how it is stored as tensors."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Self

import numpy as np

from peer.base.blocks import blocks
from peer.base.files.shelf import set_aside, unload_pages
from peer.learning.ending.network import Network
from peer.learning.learner import LocalState, Manifest, Vector

OWN: Final = "own"
TRIAL: Final = "trial"
"""The *tracks* that a site trains alone. The own one learns from all samples, as the method `local`
does. The trial one does without some, on which it is measured in the own one's place."""
_MEAN_ROUNDS: Final = 4
"""[choice] Round t has the weight 4 / (t + 2) in the mean, so about the last quarter counts. This
is the polynomial-decay averaging of O. Shamir and T. Zhang, 2013."""


@dataclass
class Training:
    """How far a track has come.

    Attributes:
        network: that of its last round, with the state of its optimiser.
        rounds: the number of that round.
        rate: by what it multiplies the plan's learning rate.
        mean: the running mean [e] of its weights, once that differs from the network's.
        prefers_mean: whether that mean has scored better than the network, when both last were.
        best: of all its networks, means and tuned forms, the one that has scored best.
        best_round: the round that has made it; 0 for w_0.
        best_score: its score, unless that must be measured anew. It is not stored.
        tuned_after: the last round whose network has been tuned.
    """

    network: Network
    rounds: int = 0
    rate: float = 1.0
    mean: Vector | None = None
    prefers_mean: bool = False
    best: Network | None = None
    best_round: int = 0
    best_score: float | None = None
    tuned_after: int = 0

    @property
    def is_learning(self) -> bool:
        """Whether the second half of its rounds has brought its best score."""
        return 2 * self.best_round > self.rounds

    def go_on(self, network: Network, longest: int) -> None:
        """Take the network of the next round into the mean, which has the memory of a training of
        at most `longest` rounds. With 0, there is no mean."""
        self.rounds += 1
        weight = np.float32(_MEAN_ROUNDS / (min(self.rounds, longest) + 2))
        if weight < 1:
            mean = (self.network.vector if self.mean is None else self.mean).copy()
            for block in blocks(mean.size):
                mean[block] += weight * (network.vector[block] - mean[block])
            self.mean = mean
            unload_pages()
        self.network = network

    def set_aside(self) -> None:
        """Put it on the disk, if it is large; see `peer.base.files.shelf`."""
        self.network = self.network.set_aside()
        self.mean = None if self.mean is None else set_aside(self.mean)
        self.best = None if self.best is None else self.best.set_aside()

    def tensors(self, track: str, manifest: Manifest) -> LocalState:
        """Return all of it as arrays, whose names begin with that of its `track`."""
        parts = {"": self.network, ".best": self.best}
        parts[".mean"] = None if self.mean is None else Network(self.mean, {})
        tensors = {
            f"{track}{part}/{name}": tensor
            for part, network in parts.items()
            if network is not None
            for name, tensor in network.tensors(manifest).items()
        }
        findings = [self.rate, self.prefers_mean, self.best_round, self.tuned_after]
        tensors[f"{track}.findings"] = np.array(findings, np.float64)
        return tensors | {f"{track}.rounds": np.array([self.rounds])}

    @classmethod
    def of(cls, tensors: LocalState, track: str, manifest: Manifest) -> Self | None:
        """Return a track's training among some `tensors`; None if they have none. Raises ValueError
        for that of another model."""

        def network(part: str) -> Network | None:
            prefix = f"{track}{part}/"
            names = [name for name in tensors if name.startswith(prefix)]
            of_part = {name.removeprefix(prefix): tensors[name] for name in names}
            return Network.of(of_part, manifest) if names else None

        if f"{track}.rounds" not in tensors or (last := network("")) is None:
            return None
        rate, prefers_mean, best_round, tuned_after = tensors[f"{track}.findings"].tolist()
        mean = network(".mean")
        return cls(
            network=last,
            rounds=int(tensors[f"{track}.rounds"].item()),
            rate=rate,
            mean=None if mean is None else mean.vector,
            prefers_mean=bool(prefers_mean),
            best=network(".best"),
            best_round=int(best_round),
            tuned_after=int(tuned_after),
        )


def tensors_of(trainings: dict[str, Training], manifest: Manifest) -> LocalState:
    """Return the trainings of some tracks as arrays by name."""
    return {
        name: tensor
        for track, training in trainings.items()
        for name, tensor in training.tensors(track, manifest).items()
    }


def trainings_in(tensors: LocalState, manifest: Manifest) -> dict[str, Training]:
    """Return what `tensors_of` was given. Raises ValueError for the tensors of another model."""
    stored = {track: Training.of(tensors, track, manifest) for track in (OWN, TRIAL)}
    return {track: training for track, training in stored.items() if training is not None}
