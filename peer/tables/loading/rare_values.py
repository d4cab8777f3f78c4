"""Notes on values that matter for a site's label, but that are too rare to be learned together."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import numpy as np

from peer.data.encoding.layout import Layout
from peer.data.encoding.summary import LEAST_ROWS
from peer.tables.checks.notes import Note, quoted
from peer.tables.encoding.inputs import inputs_of
from peer.tables.encoding.ridge import ridge
from peer.tables.encoding.tails import Tails
from peer.tables.loading.site_tails import sample_of, with_tails
from peer.tables.sources.sites import Site

_EXPLAINED = 0.25
"""[choice] A value matters if it explains this share of the error that a linear model leaves."""
_LEAST_EFFECT = 3.0
"""[choice] It must also move the label by so many usual errors, and by twice its rows' own."""


def rare_value_notes(site: Site, keep: Collection[str], tails: Tails) -> Iterator[Note]:
    """Yield a note of each rare value that moves a site's numeric label much. Columns in `keep` are
    read as they are, and `tails` are the site's."""
    if (sample := sample_of(site, keep)) is None or len(sample.labels) < len(site.train):
        return
    encoding = with_tails(sample.encoding, tails)
    layout = Layout.of(encoding)
    x = inputs_of(sample.cells, encoding).astype(np.float64)
    usual = np.median(x, axis=0)
    counts = (x != usual).sum(axis=0)
    is_rare = (counts > 1) & (counts < min(LEAST_ROWS, len(x) / 10))
    is_rare[len(usual) - len(layout.indicators) - len(layout.logs) :] = False
    if not is_rare.any():
        return
    y = (
        sample.labels
        if tails.label is None
        else np.log(sample.labels + tails.label.as_scale().shift)
    )
    fit = ridge(x, y[:, None])
    first_category = len(layout.numbers) + len(layout.dates)
    for place in np.flatnonzero(is_rare).tolist():
        rows = x[:, place] != usual[place]
        # All inputs of the column count, because a category's weight means nothing by itself.
        inputs = layout.sources == layout.sources[place]
        parts = x[:, inputs] @ fit.weights[inputs, 0]
        effect = np.square(parts[rows] - np.median(parts)).mean()
        own_error = np.square(fit.residuals[rows]).mean()
        is_clear = effect > max(_LEAST_EFFECT**2 * fit.error / len(x), 4 * own_error)
        if not is_clear or effect * rows.sum() < _EXPLAINED * fit.error:
            continue
        column = encoding.columns[layout.sources[place]]
        value = "differ from its usual value"
        if column.categories:
            value = f"are {quoted(column.categories[int(layout.code[place - first_category])])}"
        text = f"training cells of {quoted(column.name)} {value}, which moves the label much; what "
        text += "is so rare may stay out of the federation's models, and then a site learns it "
        text += "from its own rows alone; more such rows would mend that"
        yield Note(
            "rare values",
            site.name or site.table.source,
            column.name,
            int(rows.sum()),
            len(x),
            text,
        )
