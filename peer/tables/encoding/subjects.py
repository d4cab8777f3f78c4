"""Finds the column that names a table's subjects, whose rows belong on one side of a split."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

import numpy as np

from peer.data.dataset.dataset import Labels
from peer.data.dataset.splits import Keys, mixed
from peer.data.dataset.units import ID_WORDS, SUBJECT, Content, cell_keys, count_of, words_of
from peer.data.encoding.column import MANY, Column, distinct

_DEVICE = re.compile(f"(machine|device|engine|sensor|vehicle)( ?{ID_WORDS})?|id")
_PERSON = re.compile(
    r"((first|last|full|family|given|sur|fore|nach|vor) ?)?name|nom|nombre|nome|naam"
    r"|(.* )?(e ?mail( address)?|(tele)?phone (no|nr|number))"
)
_KIND_OF_THING = re.compile("subject|animal|account|client|machine|device|engine|sensor|vehicle")
"""Names of columns whose few words may be kinds, such as the subjects of a school."""
_ADDRESS = re.compile(r"[^\s@]+@[^\s@]+\.\w+")
_FULL_NAME = re.compile(r"[^\W\d_][^\d,]*,? [^\d,]+")
CATEGORY = re.compile(
    r"\b(shop|store|product|item|article|sku|category|type|class|brand|model|region|country|state"
    r"|county|city|location|site|hospital|clinic|ward|department|branch|school|status|diagnosis)"
)
"""The words in a column's name that say that its many values are categories, and no subjects."""
_THING = re.compile(r"\b(neighbou?rhood|district|zip|postal|occupation|job|title|breed|make)")

LEAST_SUBJECTS = 5
ROWS_A_SUBJECT = 11
"""[choice] The most rows that the values of a column have on average, if that suggests subjects."""

Subjects = tuple[Column, Keys] | tuple[None, None]
"""The column that names the subjects of some rows, if one does, and its `cell_keys` [m]."""


def subject_among(
    columns: Sequence[Column], identifiers: Collection[str], rows: Labels, content: Content
) -> Subjects:
    """Return the subjects of some rows [m], if the name and the cells of a column suggest them.

    [choice] That column names at least 5, and some of them in rows that are no copies. Other
    identifiers count too, unless their name is that of a category. The coarsest is taken.
    """
    found: dict[tuple[bool, int], Subjects] = {}
    for column in (column for column in columns if column.kind != "date"):
        name = words_of(column.name)
        is_named = any(words.fullmatch(name) for words in (SUBJECT, _PERSON, _DEVICE))
        if not is_named and (column.name not in identifiers or CATEGORY.search(name)):
            continue
        values = column.values[rows]
        if (
            (count := count_of(values)) < LEAST_SUBJECTS
            or count == len(rows)
            or (values > np.floor(values)).any()
        ):
            continue
        has_few_words = count <= MANY and not re.search(r"\d", "".join(column.levels))
        if column.kind == "text" and has_few_words and _KIND_OF_THING.fullmatch(name):
            continue
        keys = cell_keys(column, rows)
        there = np.flatnonzero(keys)
        apart = keys[there] + content.key[there] if content.key is not None else there
        if len(there) and count_of(apart) > count_of(keys[there]):
            found[not is_named, count] = column, keys
    return found[min(found)] if found else (None, None)


def names_things(column: Column) -> bool:
    """Tell whether a column's name says that its values are places or kinds."""
    return any(words.search(words_of(column.name)) for words in (CATEGORY, _THING))


def may_name_persons(column: Column, rows: Labels) -> bool:
    """Tell whether the cells of some rows [m] may name their subjects, although neither the
    column's name nor the labels show that.

    [choice] They are many, with a few rows each and none that is common. Or nearly all of them are
    spelled as names or addresses are.
    """
    if column.kind != "text" or names_things(column):
        return False
    cells, places = distinct(column, rows)
    has_few_rows = len(rows) <= ROWS_A_SUBJECT * len(cells)
    if len(cells) >= MANY and has_few_rows and 5 * np.bincount(places).max() < len(rows):
        return True
    return len(cells) >= LEAST_SUBJECTS and _are_spelled_as_persons(cells)


def persons_among(columns: Sequence[Column], rows: Labels) -> tuple[Column, bool] | None:
    """Return the column that names the most persons in some rows [m], if one may name `MANY` with
    several rows each, and whether its spelling shows that they are persons."""
    found = [
        (len(cells), place, cells)
        for place, column in enumerate(columns)
        if may_name_persons(column, rows)
        if MANY <= len(cells := distinct(column, rows)[0]) <= len(rows) / 2
    ]
    if not found:
        return None
    _, place, cells = max(found)
    return columns[place], _are_spelled_as_persons(cells)


def is_address(cell: str) -> bool:
    """Tell whether a cell is an e-mail address, which is one person's however many rows have it."""
    return bool(_ADDRESS.fullmatch(cell))


def _are_spelled_as_persons(cells: Sequence[str]) -> bool:
    return sum(is_address(cell) or _is_spelled_as_name(cell) for cell in cells) > 0.9 * len(cells)


def _is_spelled_as_name(cell: str) -> bool:
    has_capitals = cell[:1].isupper() and cell.rpartition(" ")[2][:1].isupper()
    return has_capitals and bool(_FULL_NAME.fullmatch(cell))


def subjects_behind(places: Labels, subjects: Keys) -> Labels:
    """Return how many different `subjects` [m] have each of the `places` [m], from 0 on."""
    order = np.lexsort([subjects, places])
    is_first = np.ones(len(order), bool)
    is_first[1:] = (np.diff(places[order]) != 0) | (np.diff(subjects[order]) != 0)
    return np.bincount(places[order[is_first]])


def tied(content: Content, subjects: Keys | None) -> Keys | None:
    """Return the unit of each row [m]: its subject's key, else that of its content.

    Subjects that share a copy become one unit, unless that would tie most rows together.
    """
    if subjects is None:
        return content.key
    own = mixed(np.arange(len(subjects))) if content.key is None else content.key
    unit = np.where(subjects > 0, subjects, own)
    if content.whole is None or count_of(content.whole) == count_of(content.whole + unit):
        return unit
    from scipy.sparse import coo_array, csgraph

    keys, number = np.unique(unit, return_inverse=True)
    _, first, copy = np.unique(content.whole, return_index=True, return_inverse=True)
    links = coo_array((np.ones(len(unit)), (number, number[first[copy]])), (len(keys),) * 2)
    part = csgraph.connected_components(links, directed=False)[1]
    # A named subject decides, so that it keeps the side that it has at other sites.
    order = np.argsort(~np.isin(keys, subjects), kind="stable")
    joined: Keys = keys[order[np.unique(part[order], return_index=True)[1]]][part[number]]
    return unit if np.bincount(part[number]).max() > len(unit) / 2 else joined
