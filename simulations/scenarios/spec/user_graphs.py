"""Users' graphs, from Python or from files: their nodes' numbers, and their attributes."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from xml.etree.ElementTree import ParseError, iterparse

import networkx as nx
from pydantic import ValidationError

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.plan.mistakes import cause_of
from peer.plan.tables.common import MAX_PEERS
from peer.plan.tables.partition import PartitionPlan
from simulations.scenarios.spec.cells import MAX_FILE
from simulations.scenarios.spec.links import Quality
from simulations.scenarios.spec.mixing import WEIGHT, mixing_weights

CLUSTER = "cluster"
"""The attribute of a node that is its true cluster."""
_NODES_OF = {"node": ("id",), "edge": ("source", "target")}
"""The attributes by which the elements of GraphML name nodes."""
UNITS = (
    "an edge may have latency (seconds), bandwidth (Mbit/s), loss (a share up to 0.5) and a mixing "
    "weight"
)


def peer_indices(nodes: Collection[Hashable]) -> dict[Hashable, int]:
    """Return each node's index: its name if the names are 0 to n - 1, and else its place."""
    if set(map(str, nodes)) == set(map(str, range(len(nodes)))):
        return {node: int(str(node)) for node in nodes}
    return {node: place for place, node in enumerate(nodes)}


def numbered(
    given: nx.Graph[Any], indices: Mapping[Hashable, int], source: str, *, strict: bool
) -> nx.Graph[int]:
    """Return a graph of peer indices, with the directions and attributes that a scenario uses.

    Warns of what it leaves out, naming the `source`. An attribute with an unusable value raises
    UserError if `strict`. Files are not read so: other programs write them, in units of their own.
    """
    graph: nx.Graph[int] = nx.DiGraph() if given.is_directed() else nx.Graph()
    graph.add_nodes_from(range(len(indices)))
    usual_cluster = given.graph.get("node_default", {}).get(CLUSTER)
    for node, cluster in given.nodes(data=CLUSTER, default=usual_cluster):
        if cluster is not None:
            graph.nodes[indices[node]][CLUSTER] = cluster
    attributes = {}
    weights = {}
    for a, b, data in given.edges(data=True):
        if a == b:
            if WEIGHT in data:
                weights[a, b] = data[WEIGHT]
            continue
        if graph.has_edge(indices[a], indices[b]):
            warn_once(f"{source}: of parallel edges, only the first is used")
            continue
        graph.add_edge(indices[a], indices[b])
        attributes[a, b] = given.graph.get("edge_default", {}) | data
        weights[a, b] = attributes[a, b].get(WEIGHT)
    for (a, b), weight in mixing_weights(weights, source, directed=graph.is_directed()).items():
        graph.edges[indices[a], indices[b]][WEIGHT] = weight
    names = {str(name) for data in attributes.values() for name in data}
    if unknown := sorted(names - {*Quality.model_fields, WEIGHT, "id"}):
        warn_once(f"{source}: the edges' {', '.join(unknown)} is ignored; {UNITS}")
    for name in Quality.model_fields:
        try:
            values = _values_of(name, attributes, source)
        except UserError as error:
            if strict:
                raise
            warn_once(f"{error.message}, so the {name} of all edges is ignored; {UNITS}")
            continue
        for (a, b), value in values.items():
            graph.edges[indices[a], indices[b]][name] = value
    return graph


def _values_of(
    name: str, attributes: Mapping[tuple[Any, Any], Mapping[str, Any]], source: str
) -> dict[tuple[Any, Any], float]:
    """Return an attribute of the edges that have it. Raises UserError for an unusable value."""
    values = {}
    for edge, data in attributes.items():
        if data.get(name) is None:
            continue
        try:
            values[edge] = Quality.model_validate({name: data[name]}).stated[name]
        except ValidationError as error:
            cause = cause_of(error.errors(include_url=False)[0])
            problem = f"{source}: the edge {edge} has {name} {data[name]!r} ({cause})"
            raise UserError(problem, UNITS) from None
    return values


def clusters_of(graph: nx.Graph[int], partition: PartitionPlan) -> list[int] | None:
    """Return each peer's cluster by its node's attribute, or None if no node has one.

    Values other than the partition's numbers are numbered in the order of their texts. Raises
    UserError if only some nodes have one, or they do not fit the partition.
    """
    labels = [graph.nodes[i].get(CLUSTER) for i in range(len(graph))]
    lacking = sum(label is None for label in labels)
    if lacking == len(labels):
        return None
    if lacking:
        raise UserError(f"{lacking} of {len(labels)} nodes have no cluster", "give one to each")
    if partition.sizes is not None:
        raise UserError("both the nodes and partition.sizes set clusters", "leave out sizes")
    names = sorted(set(map(str, labels)))
    if len(names) > partition.clusters:
        raise UserError(
            f"the nodes name {len(names)} clusters, and the plan's partition has "
            f"{partition.clusters}",
            "set partition.kind, such as rotation or label-permutation, and partition.clusters",
        )
    numbers = [str(cluster) for cluster in range(partition.clusters)]
    if set(names) <= set(numbers):
        names = numbers
    return [names.index(str(label)) for label in labels]


def read_graphml(file: Path, n: int = MAX_PEERS) -> nx.Graph[Any]:
    """Return the graph of a GraphML file, which may have up to `n` nodes. Raises UserError."""
    check_size(file)
    _check_nodes(file, n)
    try:
        given: nx.Graph[Any] = nx.read_graphml(file)
    except Exception as error:  # the parser raises whatever its parts raise
        raise UserError(f"cannot read {file} as GraphML: {error}") from None
    return given


def _check_nodes(file: Path, n: int) -> None:
    """Stop at the first graph's first node too many: networkx would parse the whole file."""
    nodes: set[str | None] = set()
    depth = 0
    # What cannot be parsed is left to networkx, which also opens compressed files.
    with suppress(OSError, ParseError, LookupError, ValueError), file.open("rb") as content:
        for event, element in iterparse(content, ("start", "end")):  # noqa: S314 - as networkx
            tag = element.tag.rpartition("}")[2]
            depth += 1 if event == "start" else -1
            if event == "end" and (tag, depth) == ("graph", 1):
                return
            if event == "start" and depth == 3:
                nodes.update(map(element.get, _NODES_OF.get(tag, ())))
            if len(nodes) > n:
                problem = f"{file} has {n + 1} vertices or more for {n} peers"
                raise UserError(problem, "each node is a peer")


def check_size(file: Path) -> None:
    """Raise UserError for a file that is missing, or too long for a graph."""
    try:
        size = file.stat().st_size
    except OSError as error:
        raise UserError(f"cannot read {file}: {error.strerror}") from None
    if size > MAX_FILE:
        problem = f"{file} has {size} bytes, more than {MAX_FILE}"
        raise UserError(problem, "check that it is the right file")
