"""What a user is told about a table's columns."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.data_plan import Encoding
from peer.learning.datasets.dataset import Array
from peer.learning.datasets.tabular.labels import RowLabels
from peer.learning.datasets.tabular.sites import Site
from peer.learning.encoding.summarising import summarise
from peer.learning.encoding.summary import LEAST_ROWS
from peer.learning.schema import printable, shown
from peer.learning.tables.table import Column
from peer.logs import warn_once

_ROWS_A_CLASS = 5
"""Of fewer rows, a column may have a value for each class by chance."""
_GLANCE = 16
"""Rows that rule out most columns as copies of the label."""


def why_left_out(column: Column, site: Site) -> str:
    """Return why a column without a role is no feature."""
    if column.name in site.identifiers:
        return "an identifier (#keep=COLUMN keeps one)"
    (summary,), _ = summarise([column], site.train, identifiers=(), keep=())
    if summary.kind == "identifier":
        return "an identifier or free text"
    if summary.kind == "category" and not summary.categories:
        return f"no value has {LEAST_ROWS} training rows at a site"
    return "empty" if summary.kind == "empty" else "no feature at most of the sites"


def warn_of_leaks(source: str, features: Sequence[Column], labels: RowLabels) -> None:
    """Warn of features that repeat the label, as a renamed copy or in other words or numbers."""
    rows = np.flatnonzero(labels.present)
    y = labels.strata[rows] if labels.names else labels.values[rows, 0]
    few = np.array([column.values[rows[:_GLANCE]] for column in features])
    _, first, inverse = np.unique(y[:_GLANCE], return_index=True, return_inverse=True)
    suspect = (few == (few[:, first][:, inverse] if labels.names else y[:_GLANCE])).all(axis=1)
    if not suspect.any():
        return
    _, first, inverse = np.unique(y, return_index=True, return_inverse=True)
    equal, coded = [], []
    for column in (features[place] for place in np.flatnonzero(suspect).tolist() if len(first) > 1):
        values = column.values[rows]
        if column.kind == "number" and (values == y).all():
            equal.append(column.name)
        elif len(y) >= _ROWS_A_CLASS * len(first):
            codes = values[first]
            if len(np.unique(codes)) == len(first) and (values == codes[inverse]).all():
                coded.append(column.name)
    for names, what in ((equal, "equal to the label"), (coded, "one value for each label")):
        if names:
            warn_once(
                f"{source}: {what} in every row: {shown(names)}; #omit=COLUMN leaves a column out"
            )


def warn_of_label(source: str, y: Array) -> None:
    """Warn of standardised labels [m] that are far larger than the others', or vary far less."""
    if np.median(np.abs(y)) > 10 or (y.std(dtype=np.float64) < 0.02 and abs(y.mean()) > 1):
        warn_once(
            f"{printable(source, 200)}: the labels are far from the other sites'; "
            "are they in the same unit?"
        )


def warn_of_units(source: str, x: Array, encoding: Encoding) -> None:
    """Warn of columns whose inputs x [m, width] are nearly all clipped, as in another unit."""
    if encoding.clip is None or not len(x):
        return
    numbers = [column for column in encoding.columns if not column.categories]
    clipped = (np.abs(x[:: 1 + len(x) // 1000, : len(numbers)]) >= encoding.clip).mean(axis=0)
    if far := [numbers[at].name for at in np.flatnonzero(clipped > 0.8)]:
        warn_once(
            f"{printable(source, 200)}: most values of {shown(far)} are far from the federation's "
            "scale, and are clipped; are they in the same unit? A plan's [encoding] sets the scale"
        )
