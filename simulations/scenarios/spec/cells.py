"""What the text files of graphs and traces have in common: records, comments, numbers and names."""

from __future__ import annotations

import csv
import re
import unicodedata
from collections import defaultdict
from collections.abc import Generator, Hashable, Iterable, Iterator
from contextlib import closing
from decimal import Decimal
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

from peer.base.files.user_files import lines_of
from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.errors import UserError

MAX_FILE = 64 * 2**20
"""Bytes of a graph's or a trace's file that are read at most."""
MAX_LINE = 2 * 2**20
"""[choice] Characters of one of its lines. A list of all other peers fits into so many."""
MOST_COLUMNS = 1_000
"""[choice] No table of edges or intervals has more."""
HEAD = 16
"""Lines that tell how a file is laid out."""
_LINES_OF_CELL = 100
"""[choice] A quote that stays open for longer is a slip."""

NUMBER = re.compile(r"[-+]?(\d++[.,]?\d*+|\.\d++)(e[-+]?\d++)?", re.IGNORECASE)
WORD = re.compile(r'"[^"]*"|\([^()]*\)|0,\d+(?![\d.,])|[^\s,;]+')
"""A name in quotes, a node of a grid such as (0, 1), a share with a decimal comma, or a word."""
SPREADSHEET_ERROR = re.compile(
    r"#(?:[¡¿]?(?:DIV/0|VALUE|REF|NUM|NULL|NAME|SPILL|CALC|FIELD|BLOCKED|CONNECT|BUSY|UNKNOWN|ERROR"
    r"|WERT|BEZUG|ZAHL|VALEUR|NOMBRE|NOM|NOME|NUL|NULO|VALOR|VALORE|RIF)[!?]|N/[AD]|NV|GETTING_DATA)"
    r"(?![^\s,;])"
)
"""What a spreadsheet saves in the place of a formula that fails, in its usual languages."""

_IN_CSV_NAME = r"(?<=[^\s\d,;])#(?=[^\s#])|(?<=[^\W\d] )#(?=\d)|(?<=[,;\t])#(?=\d)"
"""The sign in site#a or Room #2, which spreadsheets do not put in quotes."""
_BEFORE_COMMENT = re.compile(rf'(?:"[^"]*"|{SPREADSHEET_ERROR.pattern}|[^#])*+')
_BEFORE_CSV_COMMENT = re.compile(rf'(?:"[^"]*"|{SPREADSHEET_ERROR.pattern}|{_IN_CSV_NAME}|[^#])*+')
_OPEN_CELL = re.compile(r'(?:^|[,;\t]) *+"[^"]*+$')
_QUOTED = re.compile(r'"[^"]*"|\([^()]*\)')
_NARROW = {code + 0xFEE0: code for code in map(ord, "0123456789.+-")}
"""The signs of a number by their full-width forms."""
_COLOUR = re.compile(r"\x1b\[[\d;]*m")

Node = int | str


class Row(NamedTuple):
    """The `cells` of the record that begins in the line of this `number`."""

    number: int
    cells: list[str]


def records(texts: Iterable[str], file: Path) -> Iterator[tuple[int, str]]:
    """Yield each line with its number. Lines that a quoted cell joins become one, with spaces for
    the breaks. Raises UserError for a quote that is never closed, and past `MAX_LINE`."""
    lines = enumerate(texts, start=1)
    for number, line in lines:
        record = line
        if len(line) <= MAX_LINE and _ends_in_cell(line, file):
            for _, later in islice(lines, _LINES_OF_CELL):
                record += " " + later
                if record.count('"') % 2 == 0:
                    break
            else:
                problem = f"{file} line {number} opens a quote that is not closed"
                raise UserError(problem, 'close it, and write a quote within a cell as ""')
        if len(record) > MAX_LINE:
            problem = f"{file} line {number} is longer than {MAX_LINE:,} characters"
            raise UserError(problem, "check that it is the right file, or write shorter lines")
        yield number, record


def _ends_in_cell(line: str, file: Path) -> bool:
    if line.count('"') % 2 == 0 or is_blank(line):
        return False
    bare = re.sub(r'"[^"]*"', "", line)
    return bool(_OPEN_CELL.search(bare)) and '"' in before_comment(bare, file)


def before_comment(line: str, file: Path) -> str:
    """Return a line of a file without its comment."""
    if "#" not in line:
        return line
    is_csv = file.suffix.lower() in (".csv", ".tsv")
    found = (_BEFORE_CSV_COMMENT if is_csv else _BEFORE_COMMENT).match(line)
    assert found is not None
    return found[0]


def is_blank(content: str) -> bool:
    """Tell whether a line has nothing to read, once `before_comment` has cut it."""
    is_remark = content.lstrip().startswith(("%", "//", "sep=", "```"))
    return is_remark or bool(re.fullmatch(r'[\s,;"]*', content))


def contents_of(file: Path, kind: str) -> Generator[tuple[int, str], None, None]:
    """Yield the number and the text of the records that hold more than a comment.

    `kind` names the file in a UserError.
    """
    with closing(lines_of(file, kind, limit=MAX_FILE)) as texts:
        for number, record in records(texts, file):
            if not is_blank(content := before_comment(record, file)):
                yield number, content


def rows_of(file: Path, kind: str) -> Generator[Row, None, None]:
    """Yield the rows of a file whose lines all have one delimiter. Raises UserError."""
    with closing(contents_of(file, kind)) as contents:
        head = [*islice(contents, HEAD)]
        delimiter = delimiter_of(head[-1][1]) if head else ""
        for number, content in chain(head, contents):
            yield Row(number, cells_of(content, delimiter))


def delimiter_of(content: str, usual: str = "") -> str:
    """Return what separates the cells of a line, the `usual` mark if it can; "" for spaces."""
    bare = _QUOTED.sub("name", content).rstrip(" \t;,")
    return next((mark for mark in usual + "\t;," if mark in bare), "")


def cells_of(content: str, delimiter: str) -> list[str]:
    """Split a line, at spaces if it has no delimiter. Empty cells stay: a header counts them."""
    if not delimiter or content.startswith("("):
        has_signs = any(sign in content for sign in '"(,;')
        words = WORD.findall(content) if has_signs else content.split()  # the same, but far faster
        return [word.strip('"') for word in words if word != "--"]
    try:
        cells = next(csv.reader([content], delimiter=delimiter, skipinitialspace=True), [])
    except csv.Error:  # a cell of enormous length
        return []
    return [cell.strip() for cell in cells]


def node_of(cell: str) -> Node:
    """Return a whole number, also one that numpy has saved as 1.0e+00, or else the name."""
    if NUMBER.fullmatch(cell) and "," not in cell and float(cell).is_integer():
        # int() raises for a text of thousands of digits, even if they are leading zeros.
        return int(Decimal(cell)) if cell.isdecimal() else int(float(cell))
    return cell


def with_point(cell: str) -> str:
    """Return 0,25 as 0.25. The comma of 1,000 may group digits, so that stays no number."""
    if not cell.isascii():
        cell = cell.translate(_NARROW)
    return cell if re.fullmatch(r"[1-9]\d{0,2},\d{3}", cell) else cell.replace(",", ".")


def number_of(cell: str) -> float | None:
    """Return the number in a cell, or None if it has none."""
    text = with_point(cell)
    return float(text) if NUMBER.fullmatch(text) and "," not in text else None


def folded(name: str) -> str:
    """Return a name without its case, the width of its letters, and what nobody sees of it."""
    letters = unicodedata.normalize("NFKC", _COLOUR.sub("", name)).casefold()
    return "".join(filter(str.isprintable, " ".join(letters.split())))


def warn_of_alike(nodes: Iterable[Hashable], source: str) -> None:
    """Warn of names that differ only in case, in the width of letters, or in blanks."""
    spellings = defaultdict(list)
    for node in nodes:
        if isinstance(node, str):
            spellings[folded(node)].append(repr(printable(node)))
    if alike := [" and ".join(names) for names in spellings.values() if len(names) > 1]:
        warn_once(
            f"{source}: {shown(alike, 3)} differ only in case, width or blanks, and are different "
            "peers; spell a peer's name in one way"
        )
