"""The arrays of `context.state` as a part of an export. Flower is imported only to read a state."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
from safetensors import SafetensorError, safe_open

from peer.base.logs import warn_once
from peer.errors import UserError, install
from peer.learning.flower.arrays import Layout
from peer.learning.flower.private_names import records_of
from peer.learning.flower.replies import arrays_in
from peer.learning.flower.running import import_flower
from peer.learning.learner import STEP, LocalState

CONTEXT = f"{STEP}flower.context"
"""The tensor of a local state that has `context.state`, as Flower's protobuf."""
_PREFIX = "state/"
SCORES_REST_ON_THEM = (
    "the app's scores may rest on the arrays in its context.state, so an export and each file in "
    "models/ hold them, as state/RECORD/NAME, and they may have samples; to leave them out, use "
    "peer export --network or export(..., network=True), or drop these names from the file"
)


def state_arrays(state: LocalState, layout: Layout) -> LocalState:
    """Return the arrays of `context.state` in a local `state`, each as state/RECORD/NAME.

    No two names clash: a slash in RECORD is written %2F, and `state` gets underscores in front for
    as long as an array of the app's `layout` begins so. Without flwr, it warns and returns none.
    """
    if not state[CONTEXT].size:
        return {}
    try:
        import_flower()
    except UserError:
        warn_once(
            "only flwr can read the app's context.state, so the export lacks any arrays in it, on "
            f"which the scores may rest; {install('flower')}"
        )
        return {}

    prefix = _PREFIX
    while any(slot.name.startswith(prefix) for slot in layout.slots):
        prefix = f"_{prefix}"
    return {
        f"{prefix}{_escaped(record_name)}/{name}": _values_of(array)
        for record_name, record in records_of(state[CONTEXT].tobytes()).array_records.items()
        for name, array in record.items()
    }


def tell_of_state_in(models: Iterable[Path]) -> None:
    """Warn if any of these files of an app's models has `state_arrays`."""
    for path in models:
        with suppress(OSError, SafetensorError), safe_open(path, framework="numpy") as file:
            if any(name.lstrip("_").startswith(_PREFIX) for name in file.keys()):  # noqa: SIM118
                warn_once(SCORES_REST_ON_THEM)


def _escaped(name: str) -> str:
    return name.replace("%", "%25").replace("/", "%2F")


def _values_of(array: Any) -> np.ndarray:
    """Return the values of an Array, or its bytes [n] if they are no numbers that a file can hold.

    An app may keep anything in its state, and that must not cost it the export.
    """
    as_bytes = np.frombuffer(array.data, np.uint8)
    try:
        (values,) = arrays_in({"": array}).values()
    except UserError:
        return as_bytes
    is_plain = isinstance(values, np.ndarray) and values.dtype.kind in "fiub"
    return values if is_plain and values.dtype.itemsize <= 8 else as_bytes
