"""Finds the subjects and the order in time by which a random split gives its test rows away."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import numpy as np

from peer.base.names import name_key, printable
from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import Keys, mixed
from peer.data.dataset.units import count_of
from peer.data.encoding.column import MANY, Column, Rows
from peer.tables.checks.label import correlation, ranks_of
from peer.tables.checks.notes import MOST_COLUMNS, SAMPLE, Note, quoted, sampled
from peer.tables.checks.numbers import is_dated
from peer.tables.encoding.subjects import ROWS_A_SUBJECT, names_things
from peer.tables.sources.labels import RowLabels
from peer.tables.sources.sites import Site
from peer.wording import option

_TIME_NAME = re.compile(r"(?i)t|time|day|date|week|period|step")


def _label_ranks(labels: RowLabels, rows: Rows) -> Array:
    """Return the ranks [m] of some rows' numbers, or of their largest class against the others."""
    y = labels.strata[rows] if labels.names else labels.values[rows, 0]
    return ranks_of(y == np.bincount(y).argmax() if labels.names else y)


def subject_by_labels(
    columns: Sequence[Column], labels: RowLabels, rows: Rows, unit: Array | None
) -> Column | None:
    """Return a column that behaves like a subject's in some ascending rows [m], if one does.

    [choice] It has `MANY` values or more. The labels of equal values correlate by over 0.8, or by
    0.3 if they are texts of few rows each, and twice as much as those of neighbouring values. Rows
    of one `unit` [m] do not count, since they stay on one side anyway.
    """
    some, found = rows[:SAMPLE], {}  # a subject's rows tend to follow each other
    if len(some) < 2 * MANY:
        return None
    y, unit = _label_ranks(labels, some), some if unit is None else unit[:SAMPLE]
    for column in columns[:MOST_COLUMNS]:
        x = column.values[some]
        if column.kind == "date" or (x > np.floor(x)).any() or is_time(column):
            continue
        order = np.lexsort([mixed(some), x])  # the file's order may be that of the label
        gaps, is_free = np.diff(x[order]), np.diff(unit[order]) != 0
        equal, steps = np.flatnonzero((gaps == 0) & is_free), np.flatnonzero(gaps > 0)
        if min(len(equal), len(steps) + 1) < MANY or 4 * len(equal) < len(x):
            continue
        within, between = (correlation(y[order[at]], y[order[at + 1]]) for at in (equal, steps))
        is_likely = column.kind == "text" and len(equal) <= (ROWS_A_SUBJECT - 1) * len(steps)
        least = max(0.3 if is_likely else 0.8, 4 / np.sqrt(len(equal) + 5))
        if within > max(least, 2 * between) and not names_things(column):
            found[column.kind == "text", len(steps)] = column
    return found[max(found)] if found else None


def time_by_labels(
    columns: Sequence[Column], labels: RowLabels, rows: Rows, subjects: Keys | None
) -> Column | None:
    """Return a column of times in which neighbouring rows [m] have similar labels, if there is one.
    A drawn test row then lies between training rows that give its label away.

    [choice] The labels must correlate by over 0.3 with the time, or with the labels that follow.
    Few rows need more, since they correlate by chance. Each of the `subjects` [m] counts by one of
    its rows, since the others are like it for another reason.
    """
    if not (times := [*filter(is_time, columns[:MOST_COLUMNS])]):
        return None
    if subjects is not None:
        shuffled = np.argsort(mixed(rows))
        rows = rows[np.sort(shuffled[np.unique(subjects[shuffled], return_index=True)[1]])]
    y = _label_ranks(labels, some := sampled(rows))
    for column in times:
        order = np.argsort(moments := column.values[some])
        # Rows of one moment are in the file's order, which may be that of the label.
        steps = np.flatnonzero(np.diff(moments[order]) > 0)
        least = max(0.3, 4 / np.sqrt(len(steps) + 1))
        trend = abs(correlation(y[order[steps]], steps)) if least < 1 else 0
        if least < 1 and max(trend, correlation(y[order[steps]], y[order[steps + 1]])) > least:
            return column
    return None


def is_time(column: Column) -> bool:
    """Tell whether a column seems to say when a row was recorded."""
    named = column.kind == "number" and _TIME_NAME.fullmatch(column.name)
    dated = column.kind == "date" or named or is_dated(column)
    return bool(dated) and not re.search(r"(?i)birth|born|dob", column.name)


def leak_notes(where: str, site: Site, keep: Sequence[str]) -> Iterator[Note]:
    """Yield notes of the leaks that a site's drawn split has to leave open."""
    if site.evidence is None or site.in_time:
        return
    rows = np.sort(np.concatenate([site.train, site.test]))
    kept = set(map(name_key, keep))
    columns = [column for column in site.features if name_key(column.name) not in kept]
    unit = None if site.unit is None else site.unit[rows]
    is_open = site.chosen is None and not site.evidence.column
    if is_open and (column := subject_by_labels(columns, site.labels, rows, unit)):
        text = (
            f"rows repeat a value of {quoted(column.name)}, mostly with a similar label; if it "
            "names a patient or another subject, the scores hold for known subjects only, unless "
            "you add " + option("subject", printable(column.name))
        )
        repeated = len(rows) - count_of(column.values[rows])
        yield Note("subjects", where, column.name, repeated, len(rows), text)
    if column := time_by_labels(columns, site.labels, rows, site.subjects_of(rows)):
        text = (
            f"rows are split at random, but neighbours in {quoted(column.name)} have "
            "similar labels, so scores promise too much for later rows; to test on "
            "those, add " + option("split_by_time", printable(column.name))
        )
        yield Note("time", where, column.name, len(rows), len(rows), text)
