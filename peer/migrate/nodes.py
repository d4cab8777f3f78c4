"""The files of a bootstrap node's run: its registry, coordinator, parameter tree and encoding.

Release f270cb2 had other digests of plans and of models.
"""

from __future__ import annotations

from typing import Any, Final

from peer.base.files.formats import STATE, TREE
from peer.migrate.plans import first_digests

Fields = dict[str, Any]


def registry(fields: Fields, plan: Any) -> Fields:
    """Return the JSON of a registry in today's format. The next announcer tells the model."""
    if fields.get("plan") not in first_digests(plan):
        return fields
    return fields | {"plan": plan.digest, "model": ""}


def encoding(fields: Fields) -> Fields:
    """Return the JSON of an encoding in today's format. Up to 0.8.0, one stage had another name."""
    return fields | {"stage": "no-encoding"} if fields.get("stage") == "as-before" else fields


def with_postponement(fields: Fields) -> Fields:
    """Return the JSON of a parameter tree with the keys that the nodes of version 1 lack."""
    nodes = fields.get("nodes")
    if not isinstance(nodes, list) or not all(isinstance(node, dict) for node in nodes):
        return fields  # the reader calls it damaged
    return fields | {"nodes": [{"postponed": None, "last_mean": None} | node for node in nodes]}


def _coordinator(fields: Fields, plan: Any) -> Fields:
    """Return the JSON of a coordinator in today's format. The next report tells the model."""
    if fields.get("plan") not in first_digests(plan):
        return fields
    return fields | {"plan": plan.digest, "layout": fields["layout"] | {"model": ""}}


def _tree(fields: Fields, plan: Any) -> Fields:
    """Return the JSON of a parameter tree in today's format."""
    if fields.get("plan") not in first_digests(plan):
        return fields
    return fields | {"plan": plan.digest}


BESIDE_REGISTRY: Final = (
    ("coordinator.json", STATE, _coordinator),
    ("tree/tree.json", TREE, _tree),
)
"""The other files that may need a step, each with its format."""
