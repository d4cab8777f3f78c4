"""The order of a model's columns, and rows that come with or without their names."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from peer.base.names import name_key, printable
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dialect import Dialect
from peer.data.sources.tabular import is_frame
from peer.tables.files.rules import rules_of


def site_columns(card: ModelCard) -> list[str]:
    """Return the names that the site's own table has for `card.columns`, in the order of those."""
    renames = (rule for rule in rules_of(card.dialect or Dialect()) if rule.key == "rename")
    own = {name_key(rule.parts[0]): rule.column for rule in renames}
    return [own.get(name_key(name), name) for name in card.columns]


def table_columns(card: ModelCard) -> list[str]:
    """Return the `site_columns` in the order of the site's table, each once. Those that the table
    lacks come last. A model that does not know the table's order keeps that of `card.columns`."""
    names = site_columns(card)
    if card.site is None or not card.site.order:
        return names
    exact = {name: place for place, name in enumerate(card.site.order)}
    alike = {name_key(name): place for name, place in exact.items()}
    places = {
        own: exact.get(name, alike.get(name_key(name), len(card.site.order)))
        for name, own in zip(card.columns, names, strict=True)
    }
    return sorted(places, key=places.__getitem__)


def named_rows(rows: Any) -> Any | None:
    """Return rows that name their columns as a data frame, a dict or a list of dicts. Return None
    for rows without names, such as an array."""
    if is_frame(rows) or isinstance(rows, Mapping):
        return rows
    if isinstance(rows, list | tuple):
        return rows if rows and all(isinstance(row, Mapping) for row in rows) else None
    if fields := getattr(getattr(rows, "dtype", None), "names", None):  # numpy's records
        return {name: rows[name].reshape(-1) for name in fields}
    if hasattr(rows, "iloc") and all(isinstance(name, str) for name in rows.index):
        return rows.to_dict()  # one row of a data frame, which pandas gives as a series
    return None


def warn_of_order(names: Sequence[str], *, stacklevel: int) -> None:
    """Warn that an array's columns are taken to be `names`. `stacklevel` is what the caller would
    give to `warnings.warn`."""
    warnings.warn(
        "the array does not name its columns, so they are taken in this order: "
        f"{', '.join(map(printable, names))}; give a data frame to have them matched by name",
        UserWarning,
        stacklevel=stacklevel + 1,
    )
