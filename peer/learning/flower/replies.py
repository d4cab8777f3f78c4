"""Reads the replies of a ClientApp, of the Message API and of `NumPyClient` alike."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np

from peer.base.names import printable
from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.private_names import METRICS_SUFFIX, STATUS_SUFFIX
from peer.learning.learner import LocalState
from peer.metrics.app_names import accuracy_name, loss_name

WEIGHT = "num-examples"
MOST_METRICS = 32
"""[choice] Of each reply. They go into every row, and to every observer."""


def is_bare(array: Any) -> bool:
    """Tell whether the data of an Array are just the values of its `dtype` and `shape`."""
    if not array.dtype or array.data.startswith(np.lib.format.MAGIC_PREFIX):
        return False
    try:
        kind = np.dtype(array.dtype)
    except TypeError:
        return False
    return kind.kind in "fiub" and 0 < len(array.data) == math.prod(array.shape) * kind.itemsize


def _values_of(array: Any) -> Any:
    if is_bare(array):
        return np.frombuffer(array.data, array.dtype).reshape(array.shape).copy()
    return array.numpy()


def arrays_in(record: Mapping[str, Any]) -> LocalState:
    """Return the values of an ArrayRecord. Raises UserError for bytes that are no numpy arrays."""
    try:
        return {name: _values_of(array) for name, array in record.items()}
    except (TypeError, ValueError, EOFError):
        raise UserError(
            "the app's model is no list of numeric arrays, as with trees or a format of its own",
            NEEDS_WEIGHTS,
        ) from None


def weights_in(content: Any) -> LocalState:
    """Return the arrays in the content of a reply. Raises UserError unless it has one record."""
    records = [*content.array_records.values()]
    if len(records) != 1:
        raise UserError(
            f"the app's ClientApp returns {len(records)} records of arrays, not one", NEEDS_WEIGHTS
        )
    return arrays_in(records[0])


def refusal_in(content: Any) -> str | None:
    """Return why a `NumPyClient` has not done its task, or None if it has."""
    for key, record in content.config_records.items():
        if key.endswith(STATUS_SUFFIX) and record["code"]:
            return str(record["message"])
    return None


def metrics_in(content: Any, weight_key: str) -> tuple[dict[str, float], float | None]:
    """Return the numbers of a reply by name, those of lists as name[0], and its weight, if any."""
    legacy = [own for key, own in content.config_records.items() if key.endswith(METRICS_SUFFIX)]
    found: dict[str, float] = {}
    listed: dict[str, float] = {}
    for record in (*legacy, *content.metric_records.values()):
        for name, value in record.items():
            if isinstance(value, int | float):
                found[name] = float(value)
            elif isinstance(value, list):
                listed |= {f"{name}[{at}]": own for at, own in enumerate(value[:MOST_METRICS])}
    found |= listed
    weights = [found.pop(key) for key in (weight_key, WEIGHT, "num_examples") if key in found]
    return kept_metrics(found), weights[0] if weights else None


def numbers_in(metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return the numbers of a central evaluation, which may have tensors of one number, too."""
    return {
        name: float(value)
        for name, value in metrics.items()
        if hasattr(value, "__float__") and tuple(getattr(value, "shape", ())) == ()
    }


def kept_metrics(found: Mapping[str, float]) -> dict[str, float]:
    """Return at most `MOST_METRICS`, with the loss and the accuracy, under printable names."""
    names = dict.fromkeys(filter(None, (accuracy_name(found), loss_name(found), *found)))
    return {printable(name, 64): found[name] for name in [*names][:MOST_METRICS]}
