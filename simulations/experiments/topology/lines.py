"""The plan of each line of a study, and the keys that its lines must share."""

from __future__ import annotations

from typing import Any, Final

from peer.errors import UserError
from peer.plan import Plan
from simulations.experiments.topology.arguments import NamedGraph, Table, plan_of
from simulations.running.study import Variant

SHARED_KEYS: Final = {
    "seed": "seeds",
    "n": "graphs",
    "data": "data",
    "model": "model",
    **dict.fromkeys(("rounds", "until", "partition", "task"), "plan"),
    **dict.fromkeys(("table", "classes", "class_names"), "plan"),
}
"""The keys and tables of a plan that all lines share, each with the argument that sets it."""


def plan_of_line(given: Any, graph: NamedGraph, changes: Table, line: Variant | None) -> Plan:
    """Return a graph's plan with `changes` and a line's keys; without a line, of its own method.

    Raises UserError, which names the line if its keys are at fault.
    """
    if line is None:
        return plan_of(given, graph, changes)
    shared = {**changes, "method": line.method}
    try:
        return plan_of(given, graph, shared | dict(line.changes))
    except UserError as error:
        try:
            plan_of(given, graph, shared)
        except UserError as without_keys:
            if without_keys.message == error.message:
                raise error from None
        raise UserError(f"methods[{line.name!r}]: {error.message}", error.hint) from None
