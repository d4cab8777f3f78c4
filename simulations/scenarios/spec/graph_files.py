"""Reads a graph from a file of any known format, or from a matrix."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
from scipy import sparse

from peer.base.files.user_files import text_of, without_mark
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.plan.tables.common import MAX_PEERS
from simulations.scenarios.spec.adjacency_lists import has_colons, read_adjacency_list
from simulations.scenarios.spec.cells import (
    HEAD,
    MAX_FILE,
    node_of,
    number_of,
    rows_of,
    warn_of_alike,
)
from simulations.scenarios.spec.edge_lists import heads_edges, read_edge_list
from simulations.scenarios.spec.matrices import matrix_graph, read_npy
from simulations.scenarios.spec.matrix_text import square_in
from simulations.scenarios.spec.user_graphs import check_size, read_graphml

_BEGINNINGS = {
    ".npy": re.compile(rb"\x93NUMPY"),
    ".graphml": re.compile(rb"\s*+<(\?xml|graphml)"),
    ".gml": re.compile(rb"(\s*+(#|Creator\b|Version\b)[^\n]*+)*+\s*+graph\s*+\["),
    ".adjlist": re.compile(rb"#[^\n]*+\n# GMT "),  # the comments of nx.write_adjlist
}
"""How files of each format begin, by its usual suffix."""
_IF_MATRIX = "if it is a matrix, give its rows and columns names, or save it as .npy"
_IF_NEIGHBOURS = "if each line is a node and its neighbours, end the file's name with .adjlist"
_GML_GRAPH = re.compile(r"^[^\S\n]*+graph\s*+\[", re.MULTILINE)
_GML_NODE = re.compile(r'"[^"]*+"|#.*+|\b(node)\s*+\[')


def read_graph(path: Path, n: int | None = None, *, directed: bool = False) -> nx.Graph[Any]:
    """Return the graph of a file, with the file's labels as nodes.

    It may hold GraphML, GML, an edge list, an adjacency list, or a matrix as text or .npy. `n` is
    the number of peers, if that is known. Lists have arrows only if they are `directed`; the other
    formats say so themselves. Raises UserError.
    """
    graph: nx.Graph[Any]
    match _format_of(path):
        case ".graphml":
            graph = read_graphml(path, n or MAX_PEERS)
        case ".gml":
            graph = _read_gml(path, n or MAX_PEERS)
        case ".npy":
            check_size(path)
            graph = read_npy(path, n)
        case ".adjlist":
            graph = read_adjacency_list(path, n, directed=directed)
        case _:
            graph = _read_text(path, n, directed=directed)
    warn_of_alike(graph, path.name)
    return graph.to_directed() if directed and not graph.is_directed() else graph


def graph_of_matrix(matrix: Any) -> nx.Graph[Any]:
    """Return the graph of a matrix of shape (n, n), whose entry ij is what i takes from j.

    It is a numpy array, a scipy sparse matrix, a torch tensor, or a DataFrame, whose labels become
    the nodes. The graph is directed unless the matrix is symmetric. Raises UserError.
    """
    source = "the matrix"
    if hasattr(matrix, "columns"):
        rows = [*matrix.index] if hasattr(matrix, "index") else None  # polars has none
        graph = matrix_graph(_numbers(matrix.to_numpy()), source, rows, [*matrix.columns])
        warn_of_alike(graph, source)
        return graph
    if hasattr(matrix, "detach"):
        tensor = matrix.detach().cpu().to_dense()
        matrix = (tensor.double() if tensor.is_floating_point() else tensor).numpy()
    return matrix_graph(matrix if sparse.issparse(matrix) else _numbers(matrix), source)


def _numbers(matrix: Any) -> Any:
    """Return an array, of floats if it holds objects that are numbers."""
    try:
        array = np.asarray(matrix)
        return array.astype(np.float64) if array.dtype == object else array
    except (TypeError, ValueError):
        hint = "give n rows of n numbers; the names of the nodes go into a frame's index"
        raise UserError("the matrix has entries that are no numbers", hint) from None


def _format_of(file: Path) -> str:
    """Return the usual suffix of a file's format, by its first bytes or else by its name."""
    start = b""
    with suppress(OSError):  # the reader says why
        if file.is_file():
            with file.open("rb") as content:
                start = without_mark(content.read(4096))
    suffixes = (suffix for suffix, beginning in _BEGINNINGS.items() if beginning.match(start))
    return next(suffixes, file.suffix.lower())


def _read_text(file: Path, n: int | None, *, directed: bool) -> nx.Graph[Any]:
    """Return the graph of a list or a matrix. What may be a list of edges is read as one."""
    if not file.is_file():  # a pipe can be read only once
        return read_edge_list(file, n, directed=directed)
    if has_colons(file):
        return read_adjacency_list(file, n, directed=directed)
    square = square_in(file, n)
    if square is not None and n == 2 != len(square.body):
        square = None  # two peers' edges may be listed both ways, and with their loops
    if square is not None and square.is_certain:
        return square.graph(n)
    may_be_matrix = square is not None and square.is_plausible and n in (None, len(square.body))
    lines = _first_lines(file)
    advice = [_IF_MATRIX] * may_be_matrix + [_IF_NEIGHBOURS] * _may_list_neighbours(lines)
    try:
        graph = read_edge_list(file, n, directed=directed)
    except UserError as error:
        if square is not None and may_be_matrix:
            return square.graph(n)
        raise UserError(error.message, "; ".join(advice) or error.hint) from None
    if n != 2 and _are_entries(graph, lines):
        problem = f"{file} has the rows of a matrix that is not square"
        raise UserError(problem, "give each of n rows n numbers, or write one edge a line")
    if advice:
        problem = f"{file.name} is read as a list of edges, as a header source,target,... would say"
        warn_once("; ".join([problem, *advice]))
    return graph


def _first_lines(file: Path) -> list[list[str]]:
    """Return the filled cells of a file's first lines; none if a header calls them edges."""
    with closing(rows_of(file, "the edges")) as rows:
        lines = [[*filter(None, row.cells)] for row in islice(rows, HEAD)]
    return [] if any(map(heads_edges, lines)) else lines


def _are_entries(graph: nx.Graph[Any], lines: Sequence[Sequence[str]]) -> bool:
    """Tell whether the nodes that lines of many numbers have given are only 0, 1 and fractions."""
    counts = [sum(number_of(cell) is not None for cell in cells) for cells in lines]
    others = [node for node in graph if node not in (0, 1)]
    if len(lines) < 3 or counts[0] < 3:
        return False
    if not others:  # two peers have four arrows at most, with their loops
        return max(counts) > 3 and (len(lines) > 4 or len(set(counts)) > 1)
    return all(isinstance(node, str) and 0 < (number_of(node) or 0) < 1 for node in others)


def _may_list_neighbours(lines: Sequence[Sequence[str]]) -> bool:
    """Tell whether some lines have over two cells, all of which may be nodes, and no node begins
    two lines."""
    firsts = {node_of(cells[0]) for cells in lines if cells}
    further = [node_of(cell) for cells in lines for cell in cells[2:]]
    if len(firsts) < len(lines) or not further:
        return False
    if any(number_of(cell) is not None for cell in further if isinstance(cell, str)):
        return False
    has_repeats = any(len(set(cells)) < len(cells) for cells in lines)
    seconds = {node_of(cells[1]) for cells in lines if len(cells) > 1}
    has_known = not (firsts | seconds).isdisjoint(further)
    return not has_repeats and (has_known or len({*map(len, lines)}) > 2)


def _read_gml(file: Path, n: int) -> nx.Graph[Any]:
    """Return the graph of a GML file of up to `n` nodes: by their labels if these tell them apart,
    and else by their ids. Raises UserError."""
    text = text_of(file, "the graph", limit=MAX_FILE)
    if (count := sum(bool(found[1]) for found in _GML_NODE.finditer(text))) > n:
        raise UserError(f"{file} has {count} vertices for {n} peers", "each node is a peer")
    try:
        graph = _parsed_gml(text)
    except Exception as error:  # the parser raises whatever its parts raise
        raise UserError(f"cannot read {file} as GML: {str(error).splitlines()[0][:200]}") from None
    # networkx writes every label as a text, also a number.
    labels = {node: node_of(str(label)) for node, label in graph.nodes(data="label", default="")}
    if len(set(labels.values()) - {""}) == len(graph):
        return nx.relabel_nodes(graph, labels)
    if any(label != "" for label in labels.values()):
        warn_once(f"{file.name}: labels are missing or repeated, so the nodes are named by id")
    return graph


def _parsed_gml(text: str) -> nx.Graph[Any]:
    try:
        return nx.parse_gml(text, label="id")
    except nx.NetworkXError as error:
        if "is duplicated" not in str(error):
            raise
    # Maps of real networks list parallel links, and do not say that they have any.
    return nx.parse_gml(_GML_GRAPH.sub("graph [ multigraph 1 ", text, count=1), label="id")
