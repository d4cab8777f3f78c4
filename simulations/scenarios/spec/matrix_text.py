"""Finds a matrix in a text file, with or without labels, and tells it from a list of edges."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np

from peer.errors import UserError
from simulations.scenarios.spec.cells import HEAD, Node, Row, node_of, number_of, rows_of
from simulations.scenarios.spec.edge_lists import heads_edges, within_matrix_limits
from simulations.scenarios.spec.matrices import matrix_graph
from simulations.scenarios.spec.mixing import ROUNDING
from simulations.scenarios.spec.values import Values

_MOST_OF_EDGE = 3
"""Numbers that a line of an edge list usually has at most: the two ends, and a weight."""
_NO_ENTRY = ("", "-")


@dataclass(frozen=True)
class Square:
    """The part of a `file` that may be a matrix: n rows of n cells, and their labels."""

    file: Path
    body: Sequence[Row]
    rows: Sequence[Node] | None
    columns: Sequence[Node] | None

    @cached_property
    def entries(self) -> Values:
        """The numbers [n, n]; NaN where a cell has none."""
        return np.array([_numbers(row.cells) for row in self.body])

    @property
    def is_certain(self) -> bool:
        """Whether the cells make no sense as edges."""
        n = len(self.body)
        if self.rows and self.columns and set(self.rows) == set(self.columns):
            has_names = any(isinstance(label, str) for label in self.rows)
            if has_names or n > _MOST_OF_EDGE:
                return True
        ends = self.entries[:, :2]
        if self._has_gaps:
            return False
        if n == 2:
            return self.rows is None and bool(((ends > 0) & (ends < 1)).all())
        # As edges, these would join two nodes again and again, or nodes named like 0.25.
        has_no_nodes = not ((ends % 1 == 0) & (ends > 1)).any()
        if n == _MOST_OF_EDGE and self.columns and not self.rows:  # or a header of two peers' edges
            return has_no_nodes and self._has_usual_entries
        return has_no_nodes or (n > _MOST_OF_EDGE and self._is_symmetric)

    @property
    def is_plausible(self) -> bool:
        """Whether somebody may have meant a matrix, although the cells can be edges too."""
        n = len(self.body)
        if n == 2 or np.isnan(self.entries).any():  # two peers have one edge in either reading
            return False
        is_adjacency = not self.entries.diagonal().any() or np.isin(self.entries, (0, 1)).all()
        return n > _MOST_OF_EDGE or self._is_symmetric or bool(is_adjacency)

    @property
    def _has_gaps(self) -> bool:
        """Whether more than one slip and an empty diagonal explain the cells without a number."""
        places = np.argwhere(np.isnan(self.entries))
        return sum(i != j or self.body[i].cells[j] not in _NO_ENTRY for i, j in places) > 1

    @property
    def _has_usual_entries(self) -> bool:
        """Whether these are the numbers of a mixing matrix, or of an undirected graph."""
        sums = (self.entries.sum(axis) for axis in (0, 1))
        has_shares = any(np.allclose(own, 1, atol=ROUNDING) for own in sums)
        return has_shares or self._is_symmetric

    @property
    def _is_symmetric(self) -> bool:
        return np.array_equal(self.entries, self.entries.T, equal_nan=True)

    def graph(self, n: int | None) -> nx.Graph[Any]:
        """Return the matrix's graph. Raises UserError for over n rows, or a cell without number."""
        entries = self.entries
        for i, j in np.argwhere(np.isnan(entries)):
            row = self.body[i]
            # A half that is left empty may mean no edges, or the same as the other half.
            if row.cells[j] not in _NO_ENTRY or np.nan_to_num(entries[j, i]):
                problem = f"{self.file} line {row.number} has {row.cells[j][:40]!r} in a matrix"
                raise UserError(problem, "write a number in every cell, and 0 for no edge")
        return matrix_graph(np.nan_to_num(entries), self.file.name, self.rows, self.columns, n=n)


def square_in(file: Path, n: int | None) -> Square | None:
    """Return the square of cells that a file consists of, if it does. Raises UserError.

    Of a long list of edges, or a matrix that is far too large for n peers, only the beginning
    is read.
    """
    with closing(rows_of(file, "the edges")) as all_rows:
        unread_rows = within_matrix_limits(all_rows, n, file)
        rows = [*islice(unread_rows, HEAD)]
        width = max((len(row.cells) for row in rows), default=0)
        rows += islice(unread_rows, width)
        if width < 2 or next(unread_rows, None) is not None:
            return None
    rows = _table(rows)
    if not rows or any(heads_edges(row.cells) for row in rows[:2]):
        return None
    return next(_squares(file, _with_names_first(rows)), None)


def _table(rows: list[Row]) -> list[Row]:
    """Return the rows without brackets, empty columns at the sides, and titles or a count above."""
    rows = [Row(row.number, _without_brackets(row.cells)) for row in rows]
    filled = {place for row in rows for place, cell in enumerate(row.cells) if cell}
    left, right = min(filled, default=0), max(filled, default=0) + 1
    rows = [Row(row.number, row.cells[left:right]) for row in rows]
    while len(rows) > 2 and _is_title(rows[0].cells, len(rows) - 1, len(rows[-1].cells)):
        rows = rows[1:]
    return rows


def _without_brackets(cells: list[str]) -> list[str]:
    """Python prints a matrix as [[0, 1], [1, 0]]."""
    if not cells or not cells[0].startswith("["):
        return cells
    return [*filter(None, (cell.strip("[] ") for cell in cells))]


def _is_title(cells: Sequence[str], below: int, width: int) -> bool:
    """Tell whether a line is a short text, or counts the rows `below` it."""
    words = [*filter(None, cells)]
    if all(number_of(word) is not None for word in words):
        return [*map(node_of, words)] == [below]
    return len(words) == 1 or len(words) < width - 1


def _with_names_first(rows: Sequence[Row]) -> Sequence[Row]:
    """If a column has the header's names, return it first, and leave out columns of remarks."""
    if len(rows) < 3 or len({len(row.cells) for row in rows}) > 1:
        return rows
    header = rows[0].cells
    columns = [*map(set, zip(*(row.cells for row in rows[1:]), strict=True))]
    texts = [j for j, cells in enumerate(columns) if all(number_of(own) is None for own in cells)]
    first = next((j for j in texts if "" not in columns[j] and columns[j] < set(header)), None)
    if first is None:
        return rows
    remarks = {j for j in texts if header[j] not in columns[first]}
    kept = [first, *(j for j in range(len(header)) if j not in {first, *remarks})]
    return [Row(row.number, [row.cells[j] for j in kept]) for row in rows]


def _squares(file: Path, rows: Sequence[Row]) -> Iterator[Square]:
    """Yield the ways in which the rows are a square: below a header or not, labelled or not."""
    for header, body in ((rows[0].cells, rows[1:]), (None, rows)):
        n = len(body)
        widths = {len(row.cells) for row in body}
        if n < 2 or widths not in ({n}, {n + 1}):
            continue
        labels = [node_of(row.cells[0]) for row in body] if widths == {n + 1} else None
        columns = None if header is None else [*map(node_of, header[-n:])]
        if header is not None and len(header) not in (n, len(body[0].cells)):
            continue
        # Numbers in a corner are an entry, and so is all of their row.
        if header is not None and len(header) > n and number_of(header[0]) is not None:
            continue
        if any(own and len(set(own)) < n for own in (labels, columns)):
            continue
        is_labelled_twice = labels and columns and set(labels) == set(columns)
        if is_labelled_twice or (_are_labels(labels) and _are_labels(columns)):
            yield Square(file, [Row(r.number, r.cells[-n:]) for r in body], labels, columns)


def _are_labels(labels: Sequence[Node] | None) -> bool:
    """Tell whether the only labels of a matrix, if any, are names, or count from 0 or 1."""
    if labels is None or [*labels] in ([*range(len(labels))], [*range(1, len(labels) + 1)]):
        return True
    return all(isinstance(label, str) and label and number_of(label) is None for label in labels)


def _numbers(cells: Sequence[str]) -> list[float]:
    known = {cell: number_of(cell) for cell in set(cells)}  # most cells of a large matrix are 0
    return [np.nan if (number := known[cell]) is None else number for cell in cells]
