"""Finds the column that names a table's subjects, whose rows belong on one side of a split."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

import numpy as np

from peer.data.dataset.dataset import Labels
from peer.data.dataset.splits import Keys, mixed
from peer.data.dataset.units import ID_WORDS, SUBJECT, Content, cell_keys, count_of, words_of
from peer.data.encoding.column import MANY, Column

_DEVICE = re.compile(f"(machine|device|engine|sensor|vehicle)( ?{ID_WORDS})?|id")
CATEGORY = re.compile(
    r"\b(shop|store|product|item|article|sku|category|type|class|brand|model|region|country|state"
    r"|county|city|location|site|hospital|clinic|ward|department|branch|school|status|diagnosis)"
)
"""The words in a column's name that say that its many values are categories, and no subjects."""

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
        is_named = bool(SUBJECT.fullmatch(name) or _DEVICE.fullmatch(name))
        if not is_named and (column.name not in identifiers or CATEGORY.search(name)):
            continue
        values = column.values[rows]
        if (
            (count := count_of(values)) < 5
            or count == len(rows)
            or (values > np.floor(values)).any()
        ):
            continue
        if column.kind == "text" and count <= MANY and not re.search(r"\d", "".join(column.levels)):
            continue  # such as the subjects of a school
        keys = cell_keys(column, rows)
        there = np.flatnonzero(keys)
        apart = keys[there] + content.key[there] if content.key is not None else there
        if len(there) and count_of(apart) > count_of(keys[there]):
            found[not is_named, count] = column, keys
    return found[min(found)] if found else (None, None)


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
