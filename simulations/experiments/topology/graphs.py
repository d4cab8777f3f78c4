"""Turns the argument `graphs` of `simulate_topology` into graphs of peer indices."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias

import networkx as nx

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import user_code_errors
from peer.errors import UserError
from simulations.experiments.topology.arguments import UNNAMED, NamedGraph
from simulations.scenarios.spec.edge_lists import read_edge_list
from simulations.scenarios.spec.topology import united
from simulations.scenarios.spec.user_graphs import numbered, peer_indices, read_graphml

Graph: TypeAlias = "nx.Graph[Any] | str | os.PathLike[str]"
Topology: TypeAlias = "Graph | Sequence[Graph] | Callable[[int], Graph]"

MOST_CHANGING = 2_000_000
"""Nodes and edges of the different graphs of one changing topology, which are all in memory."""
_HINT = (
    "give a networkx graph or its file, a list of graphs for the rounds, a function of the round, "
    "or a dict of these by name"
)


def named_graphs(graphs: Any, rounds: int) -> list[NamedGraph]:
    """Return one topology, or those of a dict. Raises UserError.

    Graphs of the same nodes number them alike, so that a node has the same data and churn in each.
    A function is called once for each of the `rounds`.
    """
    by_name = graphs if isinstance(graphs, Mapping) else {UNNAMED: graphs}
    if not by_name or len(set(map(str, by_name))) < len(by_name):
        raise UserError("graphs is empty, or has a name twice", _HINT)
    numberings: dict[frozenset[Hashable], dict[Hashable, int]] = {}
    found = []
    for name, given in by_name.items():
        source = f"graphs[{name!r}]" if by_name is graphs else "graphs"
        in_turn = _each_round(given, source)
        first = next(in_turn, nx.Graph())
        if len(first) < 2:
            raise UserError(f"{source} has fewer than 2 nodes", "each node is a peer")
        indices = numberings.setdefault(frozenset(first), peer_indices(first.nodes))
        nodes = tuple(sorted(indices, key=indices.__getitem__))
        start = numbered(first, indices, source, strict=True)
        later = itertools.islice(in_turn, rounds - 1)
        period = _numbered_rounds(start, later, indices, source)
        if callable(given):
            period = _shortest_cycle(period)
        if (parts := nx.number_connected_components(nx.Graph(united(period)))) > 1:
            verb = "begins" if len(period) == 1 else "stays"
            warn_once(f"{source} {verb} in {parts} parts that do not reach each other")
        found.append(NamedGraph(str(name), nodes, period))
    return found


def _each_round(given: Any, source: str) -> Iterator[nx.Graph[Any]]:
    """Yield the graphs from round 1 on; those of a function have no end."""
    if isinstance(given, list | tuple):
        yield from (_graph(own, f"{source}[{place}]") for place, own in enumerate(given))
    elif callable(given):
        for t in itertools.count(1):
            with user_code_errors(f"{source} failed for round {t}"):
                made = given(t)
            yield _graph(made, f"{source}({t})")
    else:
        yield _graph(given, source)


def _graph(given: Any, source: str) -> nx.Graph[Any]:
    if isinstance(given, nx.Graph):
        return given
    if not isinstance(given, str | os.PathLike):
        is_matrix = hasattr(given, "shape")
        hint = "give a mixing matrix as nx.from_numpy_array(W.T, create_using=nx.DiGraph)"
        problem = f"{source} cannot be of type {type(given).__name__}"
        raise UserError(problem, hint if is_matrix else _HINT)
    file = Path(given).expanduser()
    try:
        return read_graphml(file) if file.suffix.lower() == ".graphml" else read_edge_list(file)
    except UserError as error:
        raise UserError(f"{source}: {error.message}", error.hint) from None


def _numbered_rounds(
    start: nx.Graph[int],
    later: Iterable[nx.Graph[Any]],
    indices: Mapping[Hashable, int],
    source: str,
) -> list[nx.Graph[int]]:
    """Return the numbered graphs of the rounds; equal ones are one object. Raises UserError."""
    graphs = [start]
    different: dict[Hashable, nx.Graph[int]] = {}
    size = 0
    for t, given in enumerate(later, start=2):
        if new := [repr(node) for node in given if node not in indices]:
            raise UserError(
                f"{source}: the graph of round {t} has nodes that the first lacks: {shown(new)}",
                "give the first graph all nodes; to compare graphs, give a dict of them by name",
            )
        different = different or {_edges_of(start): start}
        graph = numbered(given, indices, source, strict=True)
        graphs.append(different.setdefault(_edges_of(graph), graph))
        if graphs[-1] is graph:
            size += len(graph) + graph.number_of_edges()
        if size > MOST_CHANGING:
            raise UserError(
                f"{source}: the graphs up to round {t} have over {MOST_CHANGING:,} nodes and edges",
                "give a shorter list of graphs, which is then repeated",
            )
    return graphs


def _edges_of(graph: nx.Graph[int]) -> Hashable:
    edges = frozenset((i, j, *data.items()) for i, j, data in graph.edges(data=True))
    return graph.is_directed(), edges


def _shortest_cycle(graphs: list[nx.Graph[int]]) -> list[nx.Graph[int]]:
    """Return the first graphs if the others repeat them, so that a function equals their list."""
    for period in range(1, len(graphs) // 2 + 1):
        if graphs[period:] == graphs[:-period]:
            return graphs[:period]
    return graphs
