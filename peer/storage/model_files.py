"""A model's tensors in a safetensors file that a program may give to `load_state_dict`.

If that method takes the file, the module answers as the model does. So a regression's last layers
have the label's scale, and what only panmesh reads is in the file's metadata. A model that needs
more than its weights gets a further tensor, a *reminder*, by whose name the method refuses it.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np
from safetensors.numpy import load, save

from peer.base.files.tensor_file import opened_tensors
from peer.data.dataset.card import ModelCard
from peer.learning.idle import REMINDER, reminder_of
from peer.learning.learner import RECORDS, STEP, LocalState

_MARKS: Final = {name: name.removeprefix(STEP) for name in RECORDS}
_UNSCALED: Final = "unscaled"
"""The mark of the last layers as they were trained. Undoing their scale would round them."""


def file_form(tensors: LocalState, card: ModelCard | None) -> tuple[LocalState, dict[str, str]]:
    """Return the tensors and the metadata that a file has of a model's tensors."""
    marks = {
        mark: _text(tensors[name].tobytes()) for name, mark in _MARKS.items() if name in tensors
    }
    tensors = {name: tensor for name, tensor in tensors.items() if name not in _MARKS}
    if scaled := scaled_last_layers(tensors, card):
        unscaled = {name: np.ascontiguousarray(tensors[name]) for name in scaled}
        marks[_UNSCALED] = _text(save(unscaled))
    return tensors | scaled | reminder_of(beside_weights(card)), marks


def scaled_last_layers(tensors: LocalState, card: ModelCard | None) -> LocalState:
    """Return the tensors of a regression's last layers so that they answer in the label's unit."""
    if card is None or card.calling is None or card.label_scale is None:
        return {}
    if not (card.network_has_unit and (layers := card.calling.last_layers)):
        return {}
    prefixes = tuple(f"{layer}." if layer else "" for layer in layers)
    names = [name for name in tensors if name.startswith(prefixes) and "/" not in name]
    scaled = {name: tensors[name] * np.float32(card.label_scale.scale) for name in names}
    if (bias := prefixes[-1] + "bias") in scaled:
        scaled[bias] += np.float32(card.label_scale.centre)
    return scaled


def beside_weights(card: ModelCard | None) -> Sequence[str]:
    """Return what a card's `network()` has in a hook, since no weights can take it in."""
    if card is None or card.calling is None or not card.network_has_unit:
        return []
    is_in_weights = card.calling.unit == "label" or card.calling.last_layers
    return [] if is_in_weights else ["the label's scale"]


def _text(content: bytes) -> str:
    return base64.b64encode(content).decode()


def read_model_file(path: Path) -> tuple[LocalState, dict[str, str]]:
    """Return the tensors that `file_form` was given for a model's file, and the metadata.

    Raises OSError, SafetensorError, TypeError or ValueError for another file.
    """
    with opened_tensors(path) as file:
        metadata = file.metadata() or {}
        names = [name for name in file.keys() if not name.startswith(REMINDER)]  # noqa: SIM118
        tensors = {name: file.get_tensor(name) for name in names}
    for name, mark in _MARKS.items():
        if mark in metadata:
            tensors[name] = np.frombuffer(base64.b64decode(metadata[mark], validate=True), np.uint8)
    if _UNSCALED in metadata:
        tensors |= load(base64.b64decode(metadata[_UNSCALED], validate=True))
    return tensors, metadata
