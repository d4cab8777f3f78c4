"""Keeps rows on their side of the split when a site changes the rules that mend its table.

A state knows its rows by hashes of their inputs, and a new rule changes these. Without this step
all rows would be drawn anew, and most test rows would be ones that the model was trained on.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from peer.data.dataset.dialect import FORMS
from peer.data.dataset.splits import Sides, hashes, renamed
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.tables.encoding.inputs import cells_of, inputs_of
from peer.tables.files.rules import rules_of
from peer.tables.files.table import Table
from peer.tables.sources.forms import tables_again
from peer.tables.sources.tables import joined


def mended_sides(table: Table, reading: Reading, stored: Sides) -> Sides:
    """Return the `stored` sides of a table's rows as they are hashed by today's rules."""
    card, request = reading.card, reading.request
    if card is None or card.dialect is None:
        return stored
    encoding = card.encoding
    if not (encoding and encoding.columns) or rules_of(table.dialect) == rules_of(card.dialect):
        return stored
    request = replace(request, options={k: v for k, v in request.options.items() if k not in FORMS})
    try:
        found = tables_again(reading.spec, request)
        before, now = (
            hashes(inputs_of(cells_of(own, np.arange(len(own)), encoding), encoding))
            for own in (joined(found.tables), table)
        )
    except UserError:  # the file has changed too, and the new rules give the inputs of before
        return stored
    return renamed(stored, before, now) if len(before) == len(now) else stored
