"""The networks that a stacked worker's peers train alone beside the rounds, side by side, too."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

import numpy as np
import torch
from torch import Tensor

from peer.learning.blend.blend import Network
from peer.learning.blend.progress import Progress
from simulations.engine.trainer import Indices, StackTrainer, balanced


def train_alone(
    trainer: StackTrainer,
    initial: Tensor,
    progress: Mapping[int, Progress],
    rows: Mapping[int, Indices],
    *,
    track: str,
    t: int,
) -> None:
    """Bring the networks of a `track` up to round t, as `Finishing` does one by one.

    `progress` and `rows` are by the plan's index; `initial` is w_0 [e].
    """
    behind: dict[int, list[int]] = defaultdict(list)
    for index, own in progress.items():
        behind[own.rounds.get(track, 0)].append(index)
    for done in range(min(behind, default=t), t):
        behind[done + 1] += behind[done]
        for peers in balanced(behind[done], trainer.chunk):
            models = _stacked([progress[index].networks.get(track) for index in peers], initial)
            trained = models.clone()  # what diverges stays as it was
            diverged = trainer.fit(models, trained, peers, [rows[i] for i in peers], done + 1)
            for place, index in enumerate(peers):
                vector = diverged.get(place, trained[place]).cpu().numpy()
                progress[index].networks[track] = Network(vector, {})
                progress[index].rounds[track] = done + 1


def _stacked(networks: Sequence[Network | None], initial: Tensor) -> Tensor:
    w_0 = initial.cpu().numpy()
    vectors = np.stack([w_0 if own is None else own.vector for own in networks])
    return torch.from_numpy(vectors).to(initial.device)
