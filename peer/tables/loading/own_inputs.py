"""Gives a data set of tables the own encoding of each site."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

import numpy as np

from peer.data.dataset.dataset import Dataset
from peer.data.dataset.dialect import FORMS
from peer.data.encoding.column import Rows
from peer.data.encoding.layout import cell_type, with_optional
from peer.data.encoding.own import OwnEncoding
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.tables.data import Scale
from peer.tables.encoding.inputs import cells_of
from peer.tables.encoding.own import own_columns, scale_of
from peer.tables.encoding.tails import Tails
from peer.tables.loading.site_tails import with_tails
from peer.tables.sources.sites import Site


def with_own_encodings(
    dataset: Dataset,
    sites: Sequence[Site],
    rows: Sequence[tuple[Rows, Rows]],
    plan: Plan,
    keep: Collection[str],
    *,
    tails: Sequence[Tails] | None = None,
) -> Dataset:
    """Return the data set of some sites, whose (training, test) `rows` it holds, with their own
    encodings and cells. `keep` names the columns that the user wants as they are. With the
    `tails` of each site, the encodings are adapted to these."""
    shared, found = dataset.encoding, []
    # The peers of a natural partition share one table. Under [privacy] few plans train alone.
    is_unused = plan.privacy.enabled and not (plan.blends or plan.has_verdict)
    if shared is None or plan.partition.kind == "natural" or is_unused:
        return dataset
    has_network = plan.model != CUSTOM and plan.start is None and not plan.final.single_network
    for place, (site, (train, _)) in enumerate(zip(sites, rows, strict=True)):
        features = [column for column in site.features if column.name not in site.identifiers]
        kept = {column.name for column in map(site.table.find, keep) if column is not None}
        own = own_columns(site.table, features, train, shared, kept) if len(train) else None
        if own is not None and not site.labels.names and (common := shared.target) is not None:
            labels = scale_of(site.labels.values[train, 0]) or common
            centre = (labels.centre - common.centre) / common.scale
            target = Scale(centre=centre, scale=labels.scale / common.scale)
            own = own.model_copy(update={"target": target})
        if own is not None and tails is not None:
            own = with_tails(own, tails[place])
        rules = tuple((key, text) for key in FORMS if (text := getattr(site.table.dialect, key)))
        keys = {"shared": shared, "own": own, "has_network": has_network, "rules": rules}
        found.append(None if own is None else OwnEncoding.model_validate(keys))
    if not any(found):
        return dataset
    width = max(len(own.cells.columns) for own in found if own)
    kind = np.result_type(*(cell_type(own.cells) for own in found if own))
    train_cells, test_cells = (
        np.full((len(y), width), np.nan, kind) for y in (dataset.train_y, dataset.test_y)
    )
    for side, cells in enumerate((train_cells, test_cells)):
        parts = np.split(cells, np.cumsum([len(pair[side]) for pair in rows])[:-1])
        for part, site, pair, encoding in zip(parts, sites, rows, found, strict=True):
            if encoding is not None and len(part):
                readable = with_optional(encoding.cells, dataset.lacking)
                own_cells = cells_of(site.table, pair[side], readable)
                part[:, : own_cells.shape[1]] = own_cells
    return replace(dataset, train_cells=train_cells, test_cells=test_cells, own=tuple(found))
