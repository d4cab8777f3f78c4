"""A Flower app's `context.state` outlasts a change of the plan.

It may hold personal layers, or the app's own account of the privacy that it has spent.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from peer.learning.learner import APP_CONTEXT, FEDERATED_PART, MAKING
from peer.plan import Plan
from peer.plan.catalog import FLOWER
from peer.storage.checkpoint import CHECKPOINTS, keep_tensors, newest_checkpoint, stored_tensors
from peer.storage.last_training import training_after

APP_STATE: Final = "app-state.safetensors"


def carry_app_state(state: Path, before: Plan | None) -> None:
    """Store what the last training under the plan of `before` has left. Raises StateError."""
    if before is None or before.model != FLOWER:
        return
    checkpoint = newest_checkpoint(state)
    local = training_after(state, before.digest, checkpoint.t if checkpoint else 0)
    local = local or (checkpoint.local if checkpoint else {})
    # If the model in use is another one, the federated one's state has a longer name.
    names = (f"{MAKING}{FEDERATED_PART}{APP_CONTEXT}", APP_CONTEXT)
    if contexts := [local[name] for name in names if name in local]:
        keep_tensors(state / APP_STATE, {APP_CONTEXT: contexts[0]})


def carried_app_state(state: Path) -> bytes:
    """Return what `carry_app_state` has stored, until the new model has a state of its own."""
    if any(state.glob(CHECKPOINTS)):
        return b""
    tensors = stored_tensors(state / APP_STATE)
    return tensors[APP_CONTEXT].tobytes() if tensors else b""
