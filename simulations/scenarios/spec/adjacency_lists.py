"""Reads lists of neighbours: networkx's lines "a b c", and lines such as "a: b c"."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import networkx as nx

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.plan.tables.common import MAX_PEERS
from simulations.scenarios.spec.cells import (
    HEAD,
    SPREADSHEET_ERROR,
    Node,
    cells_of,
    contents_of,
    delimiter_of,
    node_of,
    number_of,
)
from simulations.scenarios.spec.edge_lists import FIRST_ATTRIBUTE, in_order

_KIND = "the neighbours"
_WITH_COLON = re.compile(r'\s*+("[^"]*+"|\([^()]*+\)|[^:,;\t"]++)\s*+:(?:\s(.*))?')
"""The blank after the colon tells it from that of host:port."""
_HINT = "write a node and its neighbours in each line, such as north: south, west"


def has_colons(file: Path) -> bool:
    """Tell whether most of a file's first lines are like "a: b c". Raises UserError."""
    with closing(contents_of(file, "the edges")) as contents:
        head = [content for _, content in islice(contents, HEAD)]
    alike = [line for line in head if _WITH_COLON.fullmatch(line)]
    return sum(not FIRST_ATTRIBUTE.search(line) for line in alike) > len(head) / 2


def read_adjacency_list(
    file: Path, n: int | None = None, *, directed: bool = False
) -> nx.Graph[Any]:
    """Return the graph of a file whose lines have a node and then its neighbours.

    If it is `directed`, arrows go from the node to these. The nodes are as `read_edge_list` has
    them. Raises UserError, and splits no line after that with the first node too many.
    """
    with closing(contents_of(file, _KIND)) as contents:
        most = (n or MAX_PEERS) + 1
        # A node may have several lines, so only different beginnings count.
        lines, firsts = [], set()
        for number, content in contents:
            lines.append((number, content))
            firsts.add(tuple(content.partition(":")[0].split(maxsplit=1)[:1]))
            if len(firsts) > most:
                raise UserError(f"{file} has over {most - 1:,} nodes", "each node is a peer")
    lists = _after_colons(lines, file) if has_colons(file) else _plain(lines)
    arrows: nx.DiGraph[Node] = nx.DiGraph()
    for (number, content), cells in zip(lines, lists, strict=True):
        if not cells or not _may_be_node(cells[0]):
            raise _refusal(file, number, content)
        node = node_of(cells[0])
        arrows.add_node(node)
        _check_count(arrows, n, file)
        for neighbour in dict.fromkeys(cells[1:]):
            if not _may_be_node(neighbour):
                raise _refusal(file, number, content)
            arrows.add_edge(node, node_of(neighbour))
            _check_count(arrows, n, file)
    if not directed:
        _warn_of_directions(arrows, file)
    graph: nx.Graph[Any] = nx.DiGraph() if directed else nx.Graph()
    graph.add_nodes_from(in_order(arrows.nodes, n, file))
    graph.add_edges_from(arrows.edges)
    return graph


def _check_count(nodes: Collection[Node], n: int | None, file: Path) -> None:
    """Raise UserError if there are more nodes than peers."""
    if len(nodes) > MAX_PEERS:
        raise UserError(f"{file} has over {MAX_PEERS:,} nodes", "each node is a peer")
    if n is not None and len(nodes) > n:
        in_order(nodes, n, file)  # refuses them, and says why


def _plain(lines: Sequence[tuple[int, str]]) -> Iterator[list[str]]:
    return ([*filter(None, cells_of(line, delimiter_of(line)))] for _, line in lines)


def _after_colons(lines: Sequence[tuple[int, str]], file: Path) -> Iterator[list[str]]:
    """Return the node and the neighbours of each line. Raises UserError."""
    parts = []
    for number, content in lines:
        if (found := _WITH_COLON.fullmatch(content)) is None:
            raise _refusal(file, number, content)
        parts.append((found[1].strip(' "'), (found[2] or "").strip("[] \t")))
    nodes = {node for node, _ in parts}
    has_delimiters = any(delimiter_of(rest) for _, rest in parts)
    # Lines such as "a b: 3" are edges with weights.
    like_edges = [
        (number, content)
        for (number, content), (node, _) in zip(lines, parts, strict=True)
        if " " in node and not content.lstrip().startswith(('"', "("))
    ]
    neighbours = (other for _, rest in parts for other in _neighbours(rest, nodes, has_delimiters))
    if like_edges and nodes.isdisjoint(neighbours):
        raise _refusal(file, *like_edges[0])
    return ([node, *_neighbours(rest, nodes, has_delimiters)] for node, rest in parts)


def _neighbours(text: str, nodes: Collection[str], has_delimiters: bool) -> list[str]:
    """Split at spaces, unless commas or the nodes show that a name may have some."""
    delimiter = delimiter_of(text)
    cells = [*filter(None, cells_of(text, delimiter))]
    if delimiter or all(cell in nodes or number_of(cell) is not None for cell in set(cells)):
        return cells
    name = text.strip(' ",;')
    return [name] if has_delimiters or name in nodes else cells


def _may_be_node(cell: str) -> bool:
    """Weights and other attributes are no nodes, and a list of neighbours has no place for them."""
    is_fraction = number_of(cell) is not None and isinstance(node_of(cell), str)
    return not (is_fraction or FIRST_ATTRIBUTE.search(cell) or SPREADSHEET_ERROR.fullmatch(cell))


def _refusal(file: Path, number: int, content: str) -> UserError:
    return UserError(f"{file} line {number} is no list of neighbours: {content[:40]!r}", _HINT)


def _warn_of_directions(arrows: nx.DiGraph[Node], file: Path) -> None:
    """A list of an undirected graph has every edge once, or every edge twice."""
    mutual = {arrows.has_edge(b, a) for a, b in arrows.edges if a != b}
    if len(mutual) > 1:
        warn_once(
            f"{file.name} lists only some edges at both ends, and all are read as undirected; for "
            "arrows, say directed = true in a scenario, or give a networkx DiGraph"
        )
