"""What an app's last training has left in its state, stored before the trained model leaves.

A round's checkpoint comes only after that. A crash between the two must not make the app forget a
training that others have seen, since it may count its privacy budget in that state.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import numpy as np

from peer.learning.learner import LocalState
from peer.storage.checkpoint import keep_tensors, stored_tensors

LAST_TRAINING: Final = "last-training.safetensors"
_AFTER: Final = "after"


def keep_training(state: Path, plan: str, after: int, tensors: LocalState) -> None:
    """Write the tensors of a training that came `after` the checkpoint of that round, or 0, under
    the digest of a `plan`. Raises StateError."""
    keep_tensors(state / LAST_TRAINING, tensors | {_AFTER: np.array([after])}, plan)


def training_after(state: Path, plan: str, t: int) -> LocalState:
    """Return the last of `keep_training`; nothing if the checkpoint of round t is newer."""
    tensors = stored_tensors(state / LAST_TRAINING, plan)
    return tensors if tensors and tensors.pop(_AFTER)[0] >= t else {}
