"""The rows of a CSV file of texts: one column is a row's topic, and all others are its text."""

from __future__ import annotations

import csv
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice, takewhile
from pathlib import Path
from typing import NamedTuple

from peer.base.logs import warn_once
from peer.errors import UserError

_SEPARATORS = ",;\t"
_HEAD = 200
"""[choice] Lines that tell the separator."""
_WHICH_COLUMN = "topic=N says which column is the topic"


class _Row(NamedTuple):
    """A row that is not empty. One that is too short has no `topic`."""

    line: int
    cells: list[str]
    topic: str | None

    @property
    def may_be_title(self) -> bool:
        return self.topic is None or sum(bool(cell.strip()) for cell in self.cells) == 1


def texts_and_topics(lines: Iterator[str], column: int, path: Path) -> tuple[list[str], list[str]]:
    """Return each row's text, and its topic, which is in the `column` (from 1).

    Raises UserError, which names the `path`.
    """
    head = [*islice(lines, _HEAD)]
    separator = max(_SEPARATORS, key=lambda separator: _fit(head, separator, column, path))
    rows = _below_header([*_rows(chain(head, lines), separator, column, path)], path)
    texts, topics = [], []
    for line, cells, topic in rows:
        if topic is None:
            raise UserError(
                f"{path}, line {line}: {len(cells)} cells are no topic and text",
                f"{_WHICH_COLUMN}; plain text must not end in .csv",
            )
        texts.append(" ".join(cells[: column - 1] + cells[column:]))
        topics.append(topic)
    if len(set(topics)) == len(topics) > 2:
        warn_once(f"{path}: no two rows have the same topic; {_WHICH_COLUMN}")
    return texts, topics


def _fit(head: list[str], separator: str, column: int, path: Path) -> tuple[int, int]:
    """Rank a separator by the rows that it gives a topic, and then by how few the topics are."""
    topics = []
    with suppress(UserError):  # it is raised again if this separator is chosen
        for row in _rows(head, separator, column, path):
            if row.topic is not None:
                topics.append(row.topic)
    return len(topics), -len(set(topics))


def _below_header(rows: list[_Row], path: Path) -> list[_Row]:
    """Return the rows without titles and header, which have topics that no other row has.

    [choice] Unless a title is among such rows, only the first is left out: a topic may be rare.
    """
    counts = Counter(row.topic for row in rows)
    top = [*takewhile(lambda row: row.topic is None or counts[row.topic] == 1, rows)]
    if len(top) < len(rows) and any(row.may_be_title for row in top):
        warn_once(f"{path}: the texts begin in line {rows[len(top)].line}")
        return rows[len(top) :]
    has_header = len(rows) > 1 and top and top[0].topic is not None
    return rows[1:] if has_header else rows


def _rows(lines: Iterable[str], separator: str, column: int, path: Path) -> Iterator[_Row]:
    """Yield the rows. Raises UserError, above all for a quote that is not closed: it would take in
    the rest of the file."""
    reader = csv.reader(lines, delimiter=separator, strict=True)
    line = 1
    try:
        for cells in reader:
            if any(cell.strip() for cell in cells):
                has_topic = len(cells) >= max(2, column)
                yield _Row(line, cells, cells[column - 1].strip() if has_topic else None)
            line = reader.line_num + 1
    except csv.Error as error:
        raise UserError(
            f"cannot read {str(path)!r} as text: line {line}: {error}",
            "quotes are closed before a separator, and doubled within a cell",
        ) from None
