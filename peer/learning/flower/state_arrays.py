"""The arrays of `context.state` as a part of an export. Flower is imported only to read a state."""

from __future__ import annotations

from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.errors import UserError, install
from peer.learning.flower.arrays import Layout
from peer.learning.flower.private_names import records_of
from peer.learning.flower.replies import arrays_in
from peer.learning.flower.running import import_flower
from peer.learning.learner import APP_CONTEXT, LocalState

_PREFIX = "state/"


def state_arrays(state: LocalState, layout: Layout) -> LocalState:
    """Return the arrays of `context.state` in a local `state`, each as state/RECORD/NAME.

    No two names clash: a slash in RECORD is written %2F, and `state` gets underscores in front for
    as long as an array of the app's `layout` begins so. Without flwr, it warns and returns none.
    """
    if not state[APP_CONTEXT].size:
        return {}
    try:
        import_flower()
    except UserError:
        warn_once(
            "only flwr can read the app's context.state, so the export lacks any arrays in it; "
            f"{install('flower')}"
        )
        return {}

    prefix = _PREFIX
    while any(slot.name.startswith(prefix) for slot in layout.slots):
        prefix = f"_{prefix}"
    return {
        f"{prefix}{_escaped(record_name)}/{name}": _values_of(array)
        for record_name, record in records_of(state[APP_CONTEXT].tobytes()).array_records.items()
        for name, array in record.items()
    }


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
