"""What training has left on a user's module, and no prediction reads.

That may be samples, as in a replay memory or the last batch. So it enters a model's file only on
request. The user's `evaluate` shows what a prediction reads, and without one `forward` does.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import Any, Final

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.learning.learner import (
    ATTRIBUTES,
    READ,
    Learner,
    LocalState,
    Vector,
    app_in,
    innermost,
    local_state,
    model_tensors,
)

REMINDER: Final = "only panmesh.load_model restores "
"""Begins the name of an empty tensor, for which `load_state_dict` refuses a model's file."""


def reminder_of(needs: Sequence[str]) -> LocalState:
    """Return the `REMINDER` of what a model needs beside its weights; nothing without any."""
    return {REMINDER + ", ".join(needs): np.zeros(0, np.uint8)} if needs else {}


def read_record(names: Collection[str]) -> LocalState:
    """Return the part of a local state that has some names as `READ`."""
    return {READ: np.frombuffer(json.dumps(sorted(names)).encode(), np.uint8)}


def read_in(state: LocalState) -> set[str] | None:
    """Return the names of a state's `read_record`; None if it has none."""
    return set(json.loads(state[READ].tobytes())) if READ in state else None


def left_by_training(learner: Learner, state: LocalState) -> list[str]:
    """Return the attributes and the changed buffers in a local `state` that could hold a sample."""
    first: LocalState = getattr(innermost(learner), "first_local", {})
    buffers = [
        name
        for name in learner.manifest.local
        if name in first and name in state and first[name].size > 1
        if not np.array_equal(first[name], state[name], equal_nan=True)
    ]
    if ATTRIBUTES not in state:
        return buffers
    from peer.learning.training.own_step.attributes import larger_than_numbers  # it imports torch

    return [*buffers, *larger_than_numbers(state[ATTRIBUTES])]


def idle_in(learner: Learner, state: LocalState) -> list[str]:
    """Return those of `left_by_training` that no prediction is known to read. The learner must
    have that `state`. There are none where nothing has shown what a prediction reads."""
    names = left_by_training(learner, state)
    read = _read_of(names, learner, state)
    return [name for name in names if name not in read]


def attributes_read(learner: Learner, state: LocalState) -> list[str]:
    """Return the attributes in a learner's local `state` that a prediction may read."""
    if ATTRIBUTES not in state:
        return []
    from peer.learning.training.own_step.attributes import names_in  # it imports torch

    return _read_of(names_in(state[ATTRIBUTES]), learner, state)


def _read_of(names: list[str], learner: Learner, state: LocalState) -> list[str]:
    read, whole = read_in(state), innermost(learner)
    if names and hasattr(whole, "read_by_forward"):
        read = (read or set()) | whole.read_by_forward(names)
    return [name for name in names if read is None or name in read]


def without_idle(tensors: LocalState, learner: Learner, idle: Collection[str]) -> LocalState:
    """Return a model's tensors with the `idle` ones as the factory makes them, in each network."""
    from peer.learning.training.own_step.attributes import without

    whole: Any = innermost(learner)
    lean: dict[str, Any] = dict(tensors)
    for name, tensor in tensors.items():
        own = name.rpartition("/")[2]
        if name == ATTRIBUTES or name.endswith(f"/{ATTRIBUTES}"):
            lean[name] = without(tensor, idle)
        elif own in idle and own in whole.first_local:
            lean[name] = whole.first_local[own]
    return {name: tensor for name, tensor in lean.items() if tensor is not None}


def tensors_for_file(learner: Learner, model: Vector, *, with_state: bool) -> LocalState:
    """Return by name the tensors of a peer's `model` [e] that its file gets."""
    state = local_state(learner)
    if (app := app_in(learner)) is not None:
        return app.exported(model, state, with_state=with_state)
    tensors = model_tensors(learner, model, state) | reminder_of(attributes_read(learner, state))
    if with_state or not (idle := idle_in(learner, state)):
        return tensors
    warn_once(
        f"the models lack what training has left in {shown(idle)}, which no prediction reads and "
        "which may be samples; to keep it, set final.with_state = true"
    )
    return without_idle(tensors, learner, idle)
