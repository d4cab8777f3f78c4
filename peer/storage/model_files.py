"""A model's tensors in a safetensors file that a program may give to `load_state_dict`.

That method refuses a further tensor, so the attributes of the module are in the file's metadata.
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Final

import numpy as np

from peer.base.files.tensor_file import opened_tensors
from peer.learning.learner import ATTRIBUTES, LocalState

ATTRIBUTES_MARK: Final = "attributes"


def attributes_apart(tensors: LocalState) -> tuple[LocalState, dict[str, str]]:
    """Return a model's tensors without its attributes, and these as metadata."""
    others = {name: tensor for name, tensor in tensors.items() if name != ATTRIBUTES}
    if ATTRIBUTES not in tensors:
        return others, {}
    return others, {ATTRIBUTES_MARK: base64.b64encode(tensors[ATTRIBUTES].tobytes()).decode()}


def read_model_file(path: Path) -> tuple[LocalState, dict[str, str]]:
    """Return the tensors of a model's file with its attributes among them, and the metadata.

    Raises OSError, SafetensorError, TypeError or ValueError for another file.
    """
    with opened_tensors(path) as file:
        metadata = file.metadata() or {}
        tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
    if ATTRIBUTES_MARK in metadata:
        content = base64.b64decode(metadata[ATTRIBUTES_MARK], validate=True)
        tensors[ATTRIBUTES] = np.frombuffer(content, np.uint8)
    return tensors, metadata
