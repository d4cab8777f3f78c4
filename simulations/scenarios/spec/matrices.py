"""Makes graphs of adjacency and mixing matrices, whose entry ij is what i takes from j."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
from scipy import sparse

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.errors import UserError
from peer.plan.tables.common import MAX_PEERS
from simulations.scenarios.spec.cells import folded
from simulations.scenarios.spec.mixing import WEIGHT

MOST_ENTRIES = 2_000_000
"""Entries other than 0, each of which becomes an edge in memory."""
_ROUNDING = 1e-7
"""[choice] Mirrored entries that differ by less count as equal: float32 rounds so."""
_SQUARE = "give a row and a column for each peer"

Labels = Sequence[Hashable]


def matrix_graph(
    matrix: Any,
    source: str,
    rows: Labels | None = None,
    columns: Labels | None = None,
    *,
    n: int | None = None,
) -> nx.Graph[Any]:
    """Return the graph of an array or a sparse matrix of shape (n, n).

    Its nodes are the labels of the `rows`, or of the `columns`, or 0 to n - 1. It is directed
    unless the matrix is symmetric, and has weights unless all entries are 0 or 1. Raises UserError
    that names the `source`, also for more rows than a given `n`.
    """
    entries = _entries(matrix, source, n)
    nodes, order = _nodes(rows, columns, entries.shape[0], source)
    entries = entries[:, order]
    is_symmetric = _is_symmetric(entries)
    if not is_symmetric and not entries.diagonal().any():
        warn_once(
            f"{source}: row i lists the peers that i takes from; an adjacency matrix of networkx "
            "lists those that it sends to, so transpose such a one"
        )
    graph: nx.Graph[Any] = nx.Graph() if is_symmetric else nx.DiGraph()
    graph.add_nodes_from(nodes)
    found = sparse.coo_array(sparse.tril(entries) if is_symmetric else entries)
    has_weights = bool((found.data != 1).any())
    graph.add_edges_from(
        (nodes[j], nodes[i], {WEIGHT: weight} if has_weights else {})
        for j, i, weight in sorted(zip(found.col, found.row, found.data.tolist(), strict=True))
    )
    return graph


def read_npy(file: Path, n: int | None) -> nx.Graph[Any]:
    """Return the graph of a matrix that `numpy.save` has written. Raises UserError."""
    try:
        # Mapped, so that a header cannot claim more memory than the file has bytes.
        matrix = np.lib.format.open_memmap(file, mode="r")
    except Exception as error:
        hint = "save an array of numbers by numpy.save; pickled objects are never loaded"
        raise UserError(f"cannot read {file} as an array: {error}", hint) from None
    return matrix_graph(matrix, file.name, n=n)


def _entries(matrix: Any, source: str, n: int | None) -> sparse.csr_array:
    """Return the entries other than 0 of a square matrix of finite numbers. Raises UserError."""
    shape = tuple(matrix.shape)
    if len(shape) != 2 or shape[0] != shape[1] or not shape[0]:
        raise UserError(f"{source} has the shape {shape}, which is not square", _SQUARE)
    if shape[0] > MAX_PEERS:
        raise UserError(f"{source} has {shape[0]:,} rows", f"the limit is {MAX_PEERS:,} peers")
    if n is not None and shape[0] > n:
        raise UserError(f"{source} has {shape[0]:,} rows for {n} peers", _SQUARE)
    if matrix.dtype.kind not in "biuf":
        problem = f"{source} has entries of type {matrix.dtype}, which are no real numbers"
        raise UserError(problem, "the names of the nodes go into a frame's index")
    count = matrix.nnz if sparse.issparse(matrix) else np.count_nonzero(matrix)
    if count > MOST_ENTRIES:
        raise UserError(
            f"{source} has {count:,} entries other than 0", f"the limit is {MOST_ENTRIES:,}"
        )
    entries = sparse.csr_array(matrix.astype(np.float64))
    entries.sum_duplicates()
    entries.eliminate_zeros()
    found = entries.tocoo()
    if len(unusable := np.flatnonzero(~np.isfinite(found.data))):
        first = unusable[0]
        place = f"[{found.row[first]}, {found.col[first]}]"
        raise UserError(f"{source} has {found.data[first]} at {place}", "write 0 for no edge")
    return entries


def _nodes(
    rows: Labels | None, columns: Labels | None, n: int, source: str
) -> tuple[Labels, list[int]]:
    """Return the nodes, and the column of each. Raises UserError."""
    for labels in (rows, columns):
        if twice := [str(label) for label, count in Counter(labels or ()).items() if count > 1]:
            raise UserError(f"{source} names a node twice: {shown(twice)}", _SQUARE)
    if rows is None or columns is None:
        return rows or columns or range(n), [*range(n)]
    # pandas reads numbers in an index as numbers, and those in a header as texts.
    of_rows, of_columns = [*map(str, rows)], [*map(str, columns)]
    if set(of_rows) != set(of_columns) and len(set(map(folded, of_rows))) == n:
        of_rows, of_columns = [*map(folded, of_rows)], [*map(folded, of_columns)]
    if differing := sorted(set(of_rows) ^ set(of_columns)):
        unnamed = [*map(str, range(n))]
        if unnamed in (of_rows, of_columns):
            return (columns if of_rows == unnamed else rows), [*range(n)]
        raise UserError(f"{source}: its rows and columns differ in {shown(differing)}", _SQUARE)
    places = {label: place for place, label in enumerate(of_columns)}
    return rows, [places[label] for label in of_rows]


def _is_symmetric(entries: sparse.csr_array) -> bool:
    has_same_edges = ((entries != 0) != (entries.T != 0)).nnz == 0
    return bool(has_same_edges and abs(entries - entries.T).max() <= _ROUNDING)
