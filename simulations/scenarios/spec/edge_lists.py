"""Reads lists of edges as people, spreadsheets, numpy and networkx write them.

A few small files, such as three lines of three whole numbers, make sense both as edges and as a
matrix or an adjacency list. They are read as edges, with a warning. Names on the rows and columns,
or the header `source,target,weight`, settle the matter.

A number counts by its value, so 01, 1 and 1.0 are one peer. Names that differ only in case, width
or blanks are different peers, and get a warning.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import networkx as nx

from peer.base.files.user_files import lines_of
from peer.base.logs import warn_once
from peer.base.names import natural, shown
from peer.errors import UserError
from peer.plan.tables.common import MAX_PEERS
from simulations.scenarios.spec.cells import (
    HEAD,
    MAX_FILE,
    MOST_COLUMNS,
    NUMBER,
    SPREADSHEET_ERROR,
    WORD,
    Node,
    Row,
    before_comment,
    cells_of,
    delimiter_of,
    is_blank,
    node_of,
    number_of,
    records,
    warn_of_alike,
    with_point,
)
from simulations.scenarios.spec.matrices import MOST_ENTRIES
from simulations.scenarios.spec.mixing import WEIGHT

_ENDS = (
    ("source", "target"),
    ("source", "destination"),
    ("src", "dst"),
    ("src", "dest"),
    ("from", "to"),
    ("sender", "receiver"),
)
"""The usual headings of an edge's two ends."""
_ENDS_OR_NODES = re.compile(r"u v|i j|(node|peer|site|id)[ _]?[1a] \1[ _]?[2b]")
"""Headings that may as well be the names of two nodes."""
_OF_BARE_FRAME = re.compile(r"\A([,;])0\1(?:1)(?:\1(?:2))?(?=\r?\n0\1)")
"""The header that pandas writes above an index and columns without names."""
_END = "|".join(word for pair in _ENDS for word in pair)
_AROUND_END = re.compile(rf"(?:node[ _]?)?({_END})(?:[ _]?(?:node|peer|site|id|name))*")
_INDEX = ("", "id", "index", "edge", "edge_id")
_OF_VALUES = ("latency", "bandwidth", "loss", WEIGHT)
_ATTRIBUTE = re.compile(r"""\b(\w+)['"]?\s*[:=]\s*(?:np\.\w+\()?['"]?((?:[^\s,;'")}]|,\d)+)""")
"""One of {'latency': 0.2, 'loss': np.float64(0.1)}, as networkx writes them, or latency=0.2."""
FIRST_ATTRIBUTE = re.compile(r"""['"]?(\{|\b\w+\s*=|\b(latency|bandwidth|loss|weight)['"]?\s*:)""")
_PAIR = re.compile(r"[\s,;]*(\d+)[\s,;]+(\d+)(?![^\s,;])")
_HINT = "write one edge a line, such as 0 1 or north,south"


class _Line(NamedTuple):
    number: int
    text: str
    cells: list[str]
    attributes: dict[str, str]

    @property
    def ends(self) -> list[Node]:
        return [node_of(cell) for cell in self.cells[:2]]

    def refusal(self, file: Path, hint: str = _HINT) -> UserError:
        problem = f"{file} line {self.number} is not a pair of peers: {self.text[:40]!r}"
        return UserError(problem, hint)


_AnyRow = TypeVar("_AnyRow", Row, _Line)


def read_edge_list(file: Path, n: int | None = None, *, directed: bool = False) -> nx.Graph[Any]:
    """Return the graph of a file, whose nodes are numbers or names in the order of the peers.

    `n` is the number of peers, if that is known. The edges' attributes are texts. Raises UserError,
    and reads no further than to the first node that is one too many.
    """
    with closing(lines_of(file, "the edges", limit=MAX_FILE)) as texts:
        unread = within_matrix_limits(_lines(_with_headings(texts), file), n, file)
        lines = _within_peers(unread, n, file)
    if (count := _leading_count(lines, n, file)) is not None:
        if n not in (None, count):
            raise UserError(f"{file} begins with {count} nodes, for {n} peers", f"set n = {count}")
        if count > MAX_PEERS:
            raise UserError(f"{file} begins with {count} nodes", f"the limit is {MAX_PEERS:,}")
        n, lines = count, lines[1:]
    if n != 2:
        _refuse_matrix(lines, len(lines), file)
    start, as_edge = _layout(lines, n)
    lines = [*map(as_edge, lines[start:])]
    graph: nx.Graph[Any] = nx.DiGraph() if directed else nx.Graph()
    graph.add_nodes_from(_nodes(lines, n, file))
    for line in lines:
        a, b = line.ends
        attributes = _unnamed(line, file) | line.attributes
        known = graph.get_edge_data(a, b) or {}
        if any(known.get(name, value) != value for name, value in attributes.items()):
            warn_once(f"{file.name}: an edge is listed again with other values; the last count")
        graph.add_edges_from([(a, b, attributes)])
    return graph


def within_matrix_limits(rows: Iterator[_AnyRow], n: int | None, file: Path) -> Iterator[_AnyRow]:
    """Yield the rows. Those of over `MOST_COLUMNS` cells can only belong to a matrix, so raise
    UserError as soon as that has too many columns for n peers, or too many entries."""
    peers = n or MAX_PEERS
    entries = 0
    for row in rows:
        yield row
        if len(row.cells) <= MOST_COLUMNS:
            continue
        beginning = row.cells[:HEAD]
        if heads_edges(beginning) or FIRST_ATTRIBUTE.search(" ".join(beginning)):
            yield from rows  # they are edges with many attributes
            return
        counts = Counter(filter(None, row.cells))
        if (filled := counts.total()) > peers + MOST_COLUMNS:
            raise UserError(
                f"{file} line {row.number} has {filled:,} cells, too many for {peers:,} peers",
                "give a matrix a row and a column for each peer, or write one edge a line",
            )
        entries += sum(count for cell, count in counts.items() if number_of(cell))
        labels = 2 * len(row.cells)  # they may be numbers, too
        if entries - labels > MOST_ENTRIES:
            problem = f"{file} has over {MOST_ENTRIES:,} entries other than 0"
            raise UserError(problem, "a matrix may have no more; write 0 for no edge")


def _within_peers(lines: Iterator[_Line], n: int | None, file: Path) -> list[_Line]:
    """Return all lines. Raises UserError at the first that has a node more than there are peers."""
    read = [*islice(lines, HEAD)]
    if len(read) < HEAD:
        return read
    start, as_edge = _layout(read, n)
    start = max(start, 1)  # only the whole file tells whether the first line is an edge
    below, read = read[start:], read[:start]
    nodes: set[Node] = set()
    for line in chain(below, lines):
        read.append(line)
        nodes.update(as_edge(line).ends)
        if len(nodes) > (n or MAX_PEERS):
            if n is None:
                raise UserError(f"{file} has over {MAX_PEERS:,} nodes", "each node is a peer")
            _refuse_matrix(read, n, file)
            _nodes([*map(as_edge, read[start:])], n, file)  # refuses them, and says why
    return read


def _with_headings(texts: Iterator[str]) -> Iterator[str]:
    """Return the lines, with names for the columns that pandas has only numbered."""
    top = "\n".join([*islice(texts, 2)])
    return chain(_OF_BARE_FRAME.sub(r"\1source\1target\1weight", top).split("\n"), texts)


def _lines(texts: Iterable[str], file: Path) -> Iterator[_Line]:
    """Yield the lines that hold more than a comment."""
    delimiter = ""
    has_words = False
    columns = 0
    for number, line in records(texts, file):
        if is_blank(before_comment(line, file)):
            continue
        # Below a header, the cells of a full row are only cells, whatever signs they hold.
        start = _last_cell(line, delimiter, columns)
        content = line[:start] + before_comment(line[start:], file)
        first = FIRST_ATTRIBUTE.search(content, start)
        cut = first.start() if first else len(content)
        content, attributes = content[:cut], dict(_ATTRIBUTE.findall(content[cut:]))
        # Typed numbers may have any delimiters. Names and headed columns keep that of the file.
        if not has_words and (pair := _PAIR.match(content)):
            rest = content[pair.end() :]
            cells = [
                *pair.groups(),
                *WORD.findall(rest.replace(",", " ") if "," in pair[0] else rest),
            ]
        else:
            delimiter = delimiter_of(content, delimiter)
            cells = cells_of(content, delimiter)
            has_words |= len(cells) > 1
            if delimiter and not columns and _names_ends(cells):
                columns = len(cells)
        yield _Line(number, line, cells, attributes)


def _last_cell(line: str, delimiter: str, columns: int) -> int:
    """Return the place of the last delimiter in a row of so many `columns`; 0 in any other line."""
    if not columns or not delimiter:
        return 0
    marks = [found for found in re.finditer(f'"[^"]*"|{delimiter}', line) if found[0] == delimiter]
    # In "1,2 # far, slow" it is the comment that fills the row.
    has_comment = re.search(r"\d\s+#\s", line)
    return marks[-1].start() if len(marks) == columns - 1 and not has_comment else 0


def heads_edges(cells: Sequence[str]) -> bool:
    """Tell whether a line has the usual headings of an edge's ends, or of one of its values."""
    return _names_ends(cells) or any(cell.lower() in _OF_VALUES for cell in cells[2:])


def _names_ends(cells: Sequence[str]) -> bool:
    """Tell whether a line has the usual headings of an edge's two ends."""
    headings = set(map(_heading, cells))
    return any(headings.issuperset(pair) for pair in _ENDS)


def _refuse_matrix(lines: Sequence[_Line], size: int, file: Path) -> None:
    if size > 2 and all(_is_row_of_matrix(line, size) for line in lines):
        raise UserError(f"{file} holds a matrix, and no list of edges", _HINT)


def _is_row_of_matrix(line: _Line, size: int) -> bool:
    if len(line.cells) != size or not all(map(NUMBER.fullmatch, line.cells)):
        return False
    return all(node in (0, 1) or isinstance(node, str) for node in line.ends)


def _leading_count(lines: Sequence[_Line], n: int | None, file: Path) -> int | None:
    """Return the number of nodes of a first line "nodes", "nodes edges" or "nodes nodes edges".

    Raises UserError if that line may as well be an edge.
    """
    if not lines or lines[0].attributes:
        return None
    match [node_of(cell) for cell in lines[0].cells if cell]:
        case [int(nodes)]:
            return nodes
        case [int(nodes), int(edges)]:
            may_be_edge = edges < nodes
        case [int(nodes), int(columns), int(edges)] if nodes == columns:
            may_be_edge = False
        case _:
            return None
    if not edges or edges != len(lines) - 1:
        return None
    numbers = {node for line in lines[1:] for node in line.ends if isinstance(node, int)}
    last = max(numbers, default=nodes)
    if nodes != (n or last + (0 in numbers)):
        return None
    if may_be_edge and numbers and not (n and 0 in numbers):
        raise UserError(
            f"{file} line {lines[0].number} may be an edge, or count the nodes and edges",
            "move an edge to the end of the file, or remove the count of edges",
        )
    return nodes


def _layout(lines: list[_Line], n: int | None) -> tuple[int, Callable[[_Line], _Line]]:
    """Return where the edges begin, and a function that makes an edge of such a line: with the two
    ends first, and named columns as attributes."""
    for place, line in enumerate(lines[:10]):  # a title may stand above the header
        headings = [_heading(cell) for cell in line.cells]
        ends = next((pair for pair in _ENDS if set(pair) <= set(headings)), None)
        if ends is not None and _are_new(line, lines[place + 1 :]):
            return place + 1, partial(_by_headings, headings=headings, ends=ends)
    filled = [*map(_filled, lines)]
    if len(lines) < 2 or not _is_header(filled[0], filled[1:], n):
        return 0, _filled
    headings = [cell.lower() for cell in lines[0].cells]
    of_ends = [heading for heading in headings if heading not in _INDEX]
    if len(of_ends) < 2:
        of_ends = [*filter(None, headings)]
    of_ends = [heading for heading in of_ends if heading not in _OF_VALUES]
    return 1, partial(_by_headings, headings=headings, ends=of_ends[:2])


def _filled(line: _Line) -> _Line:
    return line._replace(cells=[*filter(None, line.cells)])


def _heading(cell: str) -> str:
    """Return a heading in small letters, and from_node or SourceId as the usual word."""
    core = _AROUND_END.fullmatch(cell.lower())
    return core[1] if core else cell.lower()


def _are_new(line: _Line, below: Sequence[_Line]) -> bool:
    """Tell whether no word of a line comes again, as the names of nodes would."""
    words = set(line.cells) - {""}
    return all(words.isdisjoint(other.cells) for other in below)


def _is_header(first: _Line, below: Sequence[_Line], n: int | None) -> bool:
    """Tell whether a first line without the usual headings is a header."""
    if len(set(first.ends)) < 2 or any(map(NUMBER.fullmatch, first.cells)):
        return False
    if first.attributes or not _are_new(first, below):
        return False
    nodes = {node for line in below for node in line.ends}
    if all(isinstance(node, int) for node in nodes):
        return True
    if n is not None:
        return len(nodes) == n
    if len(first.cells) > 2:
        return all(len(line.cells) > 2 and _is_value(line.cells[2]) for line in below)
    stem = first.cells[0][:-1]
    is_like_nodes = stem and any(str(node).startswith(stem) for node in nodes)
    return bool(_ENDS_OR_NODES.fullmatch(" ".join(first.cells).lower())) and not is_like_nodes


def _by_headings(line: _Line, headings: Sequence[str], ends: Sequence[str]) -> _Line:
    named = {name: cell for name, cell in zip(headings, line.cells, strict=False) if name and cell}
    cells = [named.pop(end) for end in ends if end in named]
    cells += filter(None, line.cells[len(headings) :])
    values = {name: with_point(cell) for name, cell in named.items() if name not in _INDEX}
    return line._replace(cells=cells, attributes=values | line.attributes)


def _is_value(cell: str) -> bool:
    """Tell whether a cell holds a number, or the error of a formula that should have given one."""
    return bool(NUMBER.fullmatch(cell) or SPREADSHEET_ERROR.fullmatch(cell))


def _unnamed(line: _Line, file: Path) -> dict[str, str]:
    """Return the weight that a third cell without a heading is."""
    rest = line.cells[2:]
    if len(rest) == 1 and _is_value(rest[0]):
        return {WEIGHT: with_point(rest[0])}
    if re.search(r"\d", "".join(rest)):
        warn_once(f"{file.name}: numbers without a name are ignored; write 0 1 latency=0.2")
    return {}


def _nodes(lines: Sequence[_Line], n: int | None, file: Path) -> Sequence[Node]:
    """Return the nodes in the order of the peers. Raises UserError for a line that is no edge."""
    counts = Counter(node for line in lines for node in line.ends)
    numbers = sorted(node for node in counts if isinstance(node, int))
    for line in lines:
        names = [node for node in line.ends if isinstance(node, str)]
        is_slip = len(numbers) > len(counts) / 2 and any(counts[name] == 1 for name in names)
        if len(line.cells) < 2 or is_slip or any(map(SPREADSHEET_ERROR.fullmatch, names)):
            raise line.refusal(file)
        if names and not all(map(_is_value, line.cells[2:])):
            hint = "put names with spaces in quotes, and name further columns in a header"
            raise line.refusal(file, hint)
    warn_of_alike(counts, file.name)
    return in_order(counts, n, file)


def in_order(found: Collection[Node], n: int | None, file: Path) -> Sequence[Node]:
    """Return a file's nodes in the order of the peers. Raises UserError unless they fit n."""
    numbers = sorted(node for node in found if isinstance(node, int))
    if len(numbers) < len(found):
        nodes = sorted(found, key=lambda node: natural(str(node)))
        if n is not None and n != len(nodes):
            count = f"{len(nodes)} nodes" + " or more" * (len(nodes) > n)
            raise UserError(
                f"{file} names {count} for {n} peers: {shown([*map(str, nodes)])}",
                "correct n or the names; give a peer without edges an edge to itself",
            )
        return nodes
    if n is None:
        return numbers
    for usual in (range(n), range(1, n + 1)):
        if all(number in usual for number in numbers):
            return usual
    if len(numbers) == n and numbers[0] >= 0:
        return numbers
    stray = next(number for number in numbers if number not in range(n))
    raise UserError(f"there is no peer {stray}: the last is {n - 1}", f"correct n or {file}")
