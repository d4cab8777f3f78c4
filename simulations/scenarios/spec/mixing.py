"""Decides whether the weights of a user's graph are mixing weights.

networkx calls any number of an edge its weight, be it a distance or a count of meetings. So weights
count as shares of an average only where they add up as such.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

import networkx as nx

from peer.base.logs import warn_once

WEIGHT = "weight"
"""The attribute of an edge that is the share of its start's model in the average at its end."""
ROUNDING = 0.021
"""[choice] How far from 1 the weights may add up: people write a third as 0.33."""

Edge = tuple[Any, Any]


def mixing_weights(given: Mapping[Edge, Any], source: str, *, directed: bool) -> dict[Edge, float]:
    """Return the weights of the edges between different nodes, if they are mixing weights.

    `given` has every edge and self-loop, with None where it has no weight. A node keeps what its
    edges leave of 1, so its self-loop is only checked. Other weights get a warning that names the
    `source`, and none is returned.
    """
    between = [edge for edge in given if edge[0] != edge[1]]
    if all(given[edge] is None for edge in between):
        return {}
    weights = {edge: _number(value) for edge, value in given.items()}
    if all(weights[edge] == 1 for edge in between):
        return {}  # an adjacency matrix, which says no more than that the edges are there
    if not (fault := _fault(weights, directed=directed)):
        return {edge: weights[edge] for edge in between}
    if directed and not _fault({(b, a): w for (a, b), w in weights.items()}, directed=True):
        fault += (
            "; those out of each node would do. If these are the shares that a node sends, as in "
            'push-sum, see "Your own algorithm" in the manual. If they are what it takes, '
            "reverse the arrows, along which models travel, or transpose the matrix"
        )
    warn_once(f"{source}: the edges' weight is ignored, as it is no mixing weight: {fault}")
    return {}


def has_weights(graph: nx.Graph[int]) -> bool:
    """Tell whether a scenario's graph has mixing weights. All its edges have one, or none has."""
    return next((WEIGHT in data for *_, data in graph.edges(data=True)), False)


def _number(value: Any) -> float:
    try:
        return float(value)
    except (TypeError, ValueError, OverflowError):
        return math.nan


def _totals(weights: Mapping[Edge, float], *, directed: bool) -> dict[Any, float]:
    """Return the sum of the weights into each node that has any."""
    totals: dict[Any, float] = defaultdict(float)
    for (a, b), weight in weights.items():
        for node in {b} if directed else {a, b}:
            totals[node] += weight
    return totals


def _fault(weights: Mapping[Edge, float], *, directed: bool) -> str:
    """Return why these are no mixing weights, or "" if they are."""
    for (a, b), weight in weights.items():
        if math.isnan(weight) or weight < -1e-6 * (a == b):  # 1 - sum(others) may be rounded
            return f"the edge {(a, b)} has no number of 0 or more"
    for node, total in _totals(weights, directed=directed).items():
        if total > 1 + ROUNDING or ((node, node) in weights and total < 1 - ROUNDING):
            return (
                f"those {'into' if directed else 'of'} node {node!r} add up to {total:.3g}, not 1"
            )
    return ""
