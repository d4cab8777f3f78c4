"""Checkpoints of release f270cb2: one tensor, another checksum, no schema, no local state."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import TYPE_CHECKING

from peer.files.tensor_file import raw
from peer.learning.learner import Learner, LocalState, local_state

if TYPE_CHECKING:
    from peer.storage.checkpoint import Checkpoint


def is_version_1(meta: str, tensors: LocalState, checksum: str) -> bool:
    """Return whether the metadata, tensors and checksum of a file are a whole checkpoint of it."""
    if tensors.keys() != {"model"}:
        return False
    sha = hashlib.sha256(meta.encode())
    sha.update(raw(tensors["model"]))
    return sha.hexdigest() == checksum


def completed(checkpoint: Checkpoint, learner: Learner) -> Checkpoint:
    """Return a checkpoint with a local state: one of version 1 gets that of the unused `learner`,
    as it did at every restart."""
    if not checkpoint.is_version_1:
        return checkpoint
    return replace(checkpoint, local=local_state(learner))
