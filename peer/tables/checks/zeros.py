"""A measurement that is always 0 at one site, while the others have real values."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.encoding.summary import LEAST_ROWS
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.checks.notes import MOST_COLUMNS, Note, sampled
from peer.tables.checks.numbers import code_note, code_notes, is_far_from_zero
from peer.tables.sources.sites import Site


def zero_notes(sites: Sequence[Site], encoding: Encoding) -> Iterator[Note]:
    """Yield the note on missing values for each site that has only zeros of such a measurement.

    Sites that are read together are compared with each other, and a single one with the `encoding`.
    """
    for wanted in (own for own in encoding.columns[:MOST_COLUMNS] if own.kind == "number"):
        found = [_numbers(site, wanted.name) for site in sites]
        blank = [at for at, own in enumerate(found) if len(own) >= LEAST_ROWS and not own.any()]
        if not blank or not _is_measured(found, wanted, encoding):
            continue
        for site in (sites[at] for at in blank):
            column = site.table.find(wanted.name)
            assert column is not None
            is_shared = sum(other.labels is site.labels for other in sites) > 1
            if not is_shared and code_notes("", column.name, column.values):
                continue  # its own table has got the note already
            values = column.values[np.concatenate([site.train, site.test])]
            where = site.name if is_shared else site.table.source
            yield from code_note(where, column.name, values, [0.0])


def _numbers(site: Site, name: str) -> Array:
    """Return the numbers of a sample of a site's rows, without the missing ones."""
    column = site.table.find(name)
    if column is None or column.kind != "number":
        return np.zeros(0)
    values: Array = column.values[sampled(np.concatenate([site.train, site.test]))]
    return values[~np.isnan(values)]


def _is_measured(sites: Sequence[Array], wanted: ColumnEncoding, encoding: Encoding) -> bool:
    """Tell whether 0 is no ordinary value of a column, given the numbers of the `sites`."""
    if len(sites) > 1:
        # An area that is often 0 elsewhere may really be 0 at a whole site.
        others = [own for own in sites if own.any()]
        is_rare = 2 * sum(bool(own.all()) for own in others) >= len(others)
        return is_rare and any(is_far_from_zero(np.unique(own)) for own in others)
    # [choice] Yes and no have a centre below 1. The zeros of a third of the sites bring the centre
    # of a measurement down to about 1.4 times its scale.
    return bool(encoding.clip) and wanted.centre > max(1.1, 1.2 * wanted.scale)
