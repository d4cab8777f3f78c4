"""The rows that a peer has held out, as its table has them."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.dialect import DIALECT, FORMS
from peer.data.dataset.labels import Classes
from peer.data.encoding.column import Column
from peer.export.inputs.kind import Places, RawRows
from peer.plan.tables.data import TablePlan
from peer.tables.export.columns import site_columns, table_columns
from peer.tables.files.rules import rules_of
from peer.tables.files.table import Table
from peer.tables.loading.table_data import TableData
from peer.tables.sources.forms import tables_again
from peer.tables.sources.sites import Site
from peer.tables.sources.tables import categorical, joined


def raw_rows(local: TableData, card: ModelCard, places: Places) -> RawRows:
    """Return what `InputKind.raw_rows` does. Its `Site` has those training and test rows."""
    site = local.sites[0]
    rows = np.concatenate([site.train, site.test])
    if len(rows) > places.samples:  # rows of a class that the federation lacks were left out
        classes = Classes(card.schema.classes, card.schema.class_names, local.roles.positive)
        rows = rows[classes.numbers(site.labels.names)[site.labels.values[rows]] >= 0]
    site = site._replace(train=rows[places.train], test=rows[places.test])
    return RawRows(site, _raw_columns(local, site, card))


def _raw_columns(local: TableData, site: Site, card: ModelCard) -> dict[str, Array] | None:
    """Return the model's columns of a site's test rows before the site's rules have mended them:
    the model applies these rules itself."""
    table, rows = site.table, site.test
    names = list(card.base.columns) if card.base else site_columns(card)
    if rules_of(table.dialect):
        own, request = dict(zip(card.columns, names, strict=False)), local.reading.request
        words = [own.get(name, name) for name in categorical(card.cells)]
        request = replace(
            request, roles=TablePlan(categorical=tuple(words)), encoding=None, stored=None,
            options={k: v for k, v in request.options.items() if k in DIALECT and k not in FORMS},
            labelled=False,
        )  # fmt: skip
        table = joined(tables_again(local.reading.spec, request).tables)
        rows = np.searchsorted(_lines(table), _lines(site.table)[rows])
    ordered = names if card.base else table_columns(card)
    return {name: _cells(table.find(name), rows) for name in ordered} or None


def _lines(table: Table) -> Array:
    """Return a rising number [m] for each row's file and line."""
    return np.asarray(getattr(table, "owners", 0) * 2**40 + table.places)


def _cells(column: Column | None, rows: Array) -> Array:
    if column is None:
        return np.full(len(rows), np.nan)
    values: Array = column.values[rows]
    if column.kind == "text":
        return np.array([cell or None for cell in column.levels], dtype=object)[values]
    if column.kind == "date":
        values = np.rint(values * 86_400_000).astype("datetime64[ms]")
    return values
