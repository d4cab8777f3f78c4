"""Verdicts, which lie in checkpoints, in the rows of runs, and in the state of a bootstrap node.

A verdict states no version, so the step goes by its content. One of release 0.3.0 has no `error`,
which only its test rows could give. It goes by its interval, as that of a user's `evaluate` does.
"""

from __future__ import annotations

from typing import Any


def converted(fields: Any) -> Any:
    """Release 0.8.0 repeated `augmented` as a `measured_by` of "task", the same as none. It also
    went on with an `evaluate` that ignored an argument, by which nothing was measured."""
    if not isinstance(fields, dict):
        return fields
    if fields.get("flaw") in ("ignores-module", "ignores-loader"):
        return fields | {"flaw": None, "measured_by": "nothing"}
    if fields.get("measured_by") == "task":
        return fields | {"measured_by": None}
    return fields
