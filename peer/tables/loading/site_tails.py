"""Finds what is unusual in a site's table: its tails, mistyped labels, and rare values."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from typing import NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key
from peer.data.dataset.dataset import Array
from peer.data.encoding.column import Rows
from peer.data.encoding.layout import Layout, width_of
from peer.data.encoding.summary import CLIP, LEAST_ROWS
from peer.data.encoding.votes import Tail, Votes, adapted
from peer.plan.tables.data import Encoding
from peer.tables.checks.notes import MOST_COLUMNS, Note, quoted
from peer.tables.encoding.inputs import cells_of, inputs_of
from peer.tables.encoding.own import own_columns, scale_of
from peer.tables.encoding.ridge import ridge
from peer.tables.encoding.tails import SKEWED, Tails, skew_of, tails_of
from peer.tables.sources.sites import Site

_LEAST_ROWS = 10
_MOST_ROWS, _MOST_CELLS = 20_000, 2_000_000
"""[choice] The tails are found in so many evenly spaced rows, and inputs of rows, at most."""
_MOST_MISTYPED = 0.02
"""[choice] The share of a site's labels that may be mistyped. One always may."""
_GAP = 6.0
"""[choice] A mistyped label is so many times as far from the median as any other."""
_EXPLAINED = 0.25
"""[choice] A value matters if it explains this share of the error that a linear model leaves."""
_LEAST_EFFECT = 3.0
"""[choice] It must also move the label by so many usual errors, and by twice its rows' own."""


class Sample(NamedTuple):
    """Training rows of a site: their `cells` [m, columns] by its own `encoding`, and their `labels`
    [m], which are class numbers, or floats in the label's unit."""

    cells: Array
    encoding: Encoding
    labels: Array


def _sample_of(site: Site, keep: Collection[str]) -> Sample | None:
    """Return a sample of a site's training rows; None if it has too few, or no own encoding.
    Columns in `keep` are read as they are."""
    features = [column for column in site.features if column.name not in site.identifiers]
    if len(site.train) < _LEAST_ROWS:
        return None
    own = own_columns(site.table, features, site.train, Encoding(), keep)
    if own is None:
        return None
    own = own.model_copy(update={"double": True})
    most = min(_MOST_ROWS, _MOST_CELLS // sum(map(width_of, own.columns)))
    rows = site.train[:: math.ceil(len(site.train) / most)]
    labels = site.labels.values[rows]
    labels = labels if site.labels.names else labels[:, 0].astype(np.float64)
    return Sample(cells_of(site.table, rows, own), own, labels)


def site_tails(site: Site, keep: Collection[str]) -> Tails:
    """Return the tails of a site's training rows. Columns in `keep` are read as they are."""
    sample = _sample_of(site, keep)
    return Tails() if sample is None else tails_of(*sample)


def with_tails(own: Encoding, tails: Tails) -> Encoding:
    """Return a site's own encoding, adapted to its tails."""
    by_name = {name_key(tail.name): tail for tail in tails.columns}
    found = (by_name.get(name_key(column.name), Tail(column.name)) for column in own.columns)
    return adapted(own, [*map(Votes.of, found)], tails.label)


def without_mistyped(site: Site, label: str, *, leaves_out: bool) -> Site:
    """Warn of a site's numbers in the column `label` that lie far from all others, and return the
    site; if it `leaves_out`, without those among its training rows. Test rows always stay."""
    values = site.labels.values[site.train, 0]
    if len(values) < _LEAST_ROWS:
        return site
    median = float(np.median(values))
    limit = _limit(values, median)
    for rows, is_training in ((site.train, True), (site.test, False)):
        far = np.sort(rows[np.abs(site.labels.values[rows, 0] - median) > limit])
        if len(far):
            is_far = np.abs(site.labels.values[:, 0] - median) > limit
            far = far[~(_has_far_cell(site, far) | _has_far_category(site, far, is_far))]
        if not len(far):
            continue
        usual = values[np.abs(values - median) <= limit]
        others = f" (and {len(far) - 1:,} more rows like it)" * (len(far) > 1)
        effect = "it is a test row, and dominates this site's scores"
        if is_training and leaves_out:
            effect = "it is left out of the training"
            site = site._replace(train=rows[~np.isin(rows, far)])
        elif is_training:
            effect = "it can spoil this site's model"
        warn_once(
            f"{site.table.where(far[0])}: the label {quoted(label)} is "
            f"{site.labels.values[far[0], 0]:.12g}{others}, while the others are from "
            f"{usual.min():.12g} to {usual.max():.12g}; {effect}; correct it if it is mistyped"
        )
    return site


def _limit(values: Array, median: float) -> float:
    """Return the distance from their median beyond which labels [m] seem mistyped."""
    order = np.argsort(-np.abs(values - median), kind="stable")
    distances = np.abs(values[order] - median)
    most = max(1, int(_MOST_MISTYPED * len(values)))
    usual = values[order[most:]]
    if np.count_nonzero(distances[most:]) < _LEAST_ROWS - 2:
        return math.inf
    gap = _GAP
    if skew_of(usual) > SKEWED or (median == 0 and usual.min() == 0):
        # In a long tail, the largest value is often a multiple of the next.
        gap = max(gap, math.exp(min(2.5 * float(np.log(usual[usual > 0]).std()), 50)))
    apart = np.flatnonzero(distances[:most] > gap * distances[1 : most + 1])
    return gap * float(distances[apart[-1] + 1 if len(apart) else 0])


def _has_far_cell(site: Site, rows: Rows) -> Array:
    """Return which rows [m] have a far value in a feature, which may explain their label."""
    is_far = np.zeros(len(rows), dtype=bool)
    for column in site.features[:MOST_COLUMNS]:
        is_number = column.kind == "number" and column.name not in site.identifiers
        if is_number and (scale := scale_of(column.values[site.train])) is not None:
            is_far |= np.abs(column.values[rows] - scale.centre) > CLIP * scale.scale
    return is_far


def _has_far_category(site: Site, rows: Rows, is_far: Array) -> Array:
    """Return which rows [m] have a category whose labels are mostly far, as those of a rare event
    are. `is_far` marks those labels among all rows of the table."""
    every = np.concatenate([site.train, site.test])
    is_explained = np.zeros(len(rows), dtype=bool)
    for column in site.features[:MOST_COLUMNS]:
        if column.kind == "text" and column.name not in site.identifiers:
            cells = column.values[every]
            counts = np.bincount(cells)
            # Among many single categories, any row may have one by chance.
            if np.count_nonzero(counts == 1) <= max(1, len(every) // 100):
                shares = np.bincount(cells, is_far[every]) / counts.clip(1)
                is_explained |= shares[column.values[rows]] > 0.5
    return is_explained


def rare_value_notes(site: Site, keep: Collection[str], tails: Tails) -> Iterator[Note]:
    """Yield a note of each rare value that moves a site's numeric label much, but is too rare to be
    learned together. Columns in `keep` are read as they are, and `tails` are the site's."""
    if (sample := _sample_of(site, keep)) is None or len(sample.labels) < len(site.train):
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
