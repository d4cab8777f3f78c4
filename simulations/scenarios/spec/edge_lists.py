"""Reads lists of edges as people, spreadsheets, numpy and networkx write them."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

import networkx as nx

from peer.base.files.text_lines import lines_of
from peer.base.logs import warn_once
from peer.base.names import natural, shown
from peer.errors import UserError
from peer.plan.tables.common import MAX_PEERS
from simulations.scenarios.spec.mixing import WEIGHT

MAX_FILE = 64 * 2**20
"""Bytes of a graph's file that are read at most."""
_HEAD = 16
"""Lines that tell which columns hold the ends of the edges."""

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
_ATTRIBUTE = re.compile(r"""\b(\w+)['"]?\s*[:=]\s*(?:np\.\w+\()?['"]?((?:[^\s,;'")}]|,\d)+)""")
"""One of {'latency': 0.2, 'loss': np.float64(0.1)}, as networkx writes them, or latency=0.2."""
_FIRST_ATTRIBUTE = re.compile(r"""['"]?(\{|\b\w+\s*=|\b(latency|bandwidth|loss|weight)['"]?\s*:)""")
_WORD = re.compile(r'"[^"]*"|\([^()]*\)|0,\d+(?![\d.,])|[^\s,;]+')
"""A name in quotes, a node of a grid such as (0, 1), a share with a decimal comma, or a word."""
_PAIR = re.compile(r"[\s,;]*(\d+)[\s,;]+(\d+)(?![^\s,;])")
_BEFORE_COMMENT = re.compile(r'(?:"[^"]*"|[^#])*+')
_NUMBER = re.compile(r"[-+]?(\d++[.,]?\d*+|\.\d++)(e[-+]?\d++)?", re.IGNORECASE)
_HINT = "write one edge a line, such as 0 1 or north,south"

Node = int | str


class _Line(NamedTuple):
    number: int
    text: str
    cells: list[str]
    attributes: dict[str, str]

    @property
    def ends(self) -> list[Node]:
        return [_node(cell) for cell in self.cells[:2]]

    def refusal(self, file: Path, hint: str = _HINT) -> UserError:
        problem = f"{file} line {self.number} is not a pair of peers: {self.text[:40]!r}"
        return UserError(problem, hint)


def read_edge_list(file: Path, n: int | None = None, *, directed: bool = False) -> nx.Graph[Any]:
    """Return the graph of a file, whose nodes are numbers or names in the order of the peers.

    `n` is the number of peers, if that is known. The edges' attributes are texts. Raises UserError,
    and reads no further than to the first node that is one too many.
    """
    with closing(lines_of(file, "the edges", limit=MAX_FILE)) as texts:
        lines = _within_peers(_lines(_with_headings(texts)), n, file)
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


def _within_peers(lines: Iterator[_Line], n: int | None, file: Path) -> list[_Line]:
    """Return all lines. Raises UserError at the first that has a node more than there are peers."""
    read = [*islice(lines, _HEAD)]
    if len(read) < _HEAD:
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


def _lines(texts: Iterable[str]) -> Iterator[_Line]:
    """Yield the lines that hold more than a comment."""
    delimiter = ""
    has_words = False
    for number, line in enumerate(texts, start=1):
        content = _BEFORE_COMMENT.findall(line)[0]
        if content.lstrip().startswith(("%", "//", "sep=")) or re.fullmatch(r'[\s,;"]*', content):
            continue
        first = _FIRST_ATTRIBUTE.search(content)
        cut = first.start() if first else len(content)
        content, attributes = content[:cut], dict(_ATTRIBUTE.findall(content[cut:]))
        # Typed numbers may have any delimiters. Names and headed columns keep that of the file.
        if not has_words and (pair := _PAIR.match(content)):
            rest = content[pair.end() :]
            cells = [
                *pair.groups(),
                *_WORD.findall(rest.replace(",", " ") if "," in pair[0] else rest),
            ]
        else:
            bare = re.sub(r'"[^"]*"|\([^()]*\)', "name", content).rstrip(" \t;,")
            delimiter = next((mark for mark in delimiter + "\t;," if mark in bare), "")
            cells = _cells(content, delimiter)
            has_words |= len(cells) > 1
        yield _Line(number, line, cells, attributes)


def _cells(content: str, delimiter: str) -> list[str]:
    """Split a line, at spaces if it has no delimiter. Empty cells stay: a header counts them."""
    if not delimiter or content.startswith("("):
        return [word.strip('"') for word in _WORD.findall(content) if word != "--"]
    try:
        cells = next(csv.reader([content], delimiter=delimiter, skipinitialspace=True))
    except csv.Error:  # a cell of enormous length
        return []
    return [cell.strip() for cell in cells]


def _node(cell: str) -> Node:
    """Return a whole number, also one that numpy has saved as 1.0e+00, or else the name."""
    if _NUMBER.fullmatch(cell) and "," not in cell and float(cell).is_integer():
        # int() raises for a text of thousands of digits, even if they are leading zeros.
        return int(Decimal(cell)) if cell.isdecimal() else int(float(cell))
    return cell


def _refuse_matrix(lines: Sequence[_Line], size: int, file: Path) -> None:
    if size > 2 and all(_is_row_of_matrix(line, size) for line in lines):
        raise UserError(f"{file} holds a matrix, and no list of edges", _HINT)


def _is_row_of_matrix(line: _Line, size: int) -> bool:
    if len(line.cells) != size or not all(map(_NUMBER.fullmatch, line.cells)):
        return False
    return all(node in (0, 1) or isinstance(node, str) for node in line.ends)


def _leading_count(lines: Sequence[_Line], n: int | None, file: Path) -> int | None:
    """Return the number of nodes of a first line "nodes", "nodes edges" or "nodes nodes edges".

    Raises UserError if that line may as well be an edge.
    """
    if not lines or lines[0].attributes:
        return None
    match [_node(cell) for cell in lines[0].cells if cell]:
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
    if len(set(first.ends)) < 2 or any(map(_NUMBER.fullmatch, first.cells)):
        return False
    if first.attributes or not _are_new(first, below):
        return False
    nodes = {node for line in below for node in line.ends}
    if all(isinstance(node, int) for node in nodes):
        return True
    if n is not None:
        return len(nodes) == n
    if len(first.cells) > 2:
        return all(len(line.cells) > 2 and _NUMBER.fullmatch(line.cells[2]) for line in below)
    stem = first.cells[0][:-1]
    is_like_nodes = stem and any(str(node).startswith(stem) for node in nodes)
    return bool(_ENDS_OR_NODES.fullmatch(" ".join(first.cells).lower())) and not is_like_nodes


def _by_headings(line: _Line, headings: Sequence[str], ends: Sequence[str]) -> _Line:
    named = {name: cell for name, cell in zip(headings, line.cells, strict=False) if name and cell}
    cells = [named.pop(end) for end in ends if end in named]
    cells += filter(None, line.cells[len(headings) :])
    values = {name: _with_point(cell) for name, cell in named.items() if name not in _INDEX}
    return line._replace(cells=cells, attributes=values | line.attributes)


def _with_point(cell: str) -> str:
    """Return 0,25 as 0.25. The comma of 1,000 may group digits, so that stays no number."""
    return cell if re.fullmatch(r"[1-9]\d{0,2},\d{3}", cell) else cell.replace(",", ".")


def _unnamed(line: _Line, file: Path) -> dict[str, str]:
    """Return the weight that a third cell without a heading is."""
    rest = line.cells[2:]
    if len(rest) == 1 and _NUMBER.fullmatch(rest[0]):
        return {WEIGHT: _with_point(rest[0])}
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
        if len(line.cells) < 2 or is_slip:
            raise line.refusal(file)
        if names and not all(map(_NUMBER.fullmatch, line.cells[2:])):
            hint = "put names with spaces in quotes, and name further columns in a header"
            raise line.refusal(file, hint)
    if len(numbers) < len(counts):
        nodes = sorted(counts, key=lambda node: natural(str(node)))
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
