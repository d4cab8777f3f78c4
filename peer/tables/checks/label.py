"""Labels of the wrong kind, and columns that reveal the label."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.dataset.classes import MANY_CLASSES
from peer.data.dataset.dataset import Array
from peer.data.dataset.labels import Classes
from peer.data.encoding.cells import is_numeric
from peer.data.encoding.column import MANY, Column, Rows
from peer.tables.checks.notes import MOST_COLUMNS, Note, quoted, sampled
from peer.tables.checks.numbers import code_notes
from peer.tables.sources.labels import RowLabels, bounds_hint
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import Site
from peer.wording import Phrase, flag, option

_ROWS_A_CLASS = 5
"""Of fewer rows, a column may have a value for each class by chance."""
_GLANCE = 16
"""Rows that rule out most columns as copies of the label."""
_LEFT = 0.05
"""[choice] A column reveals the label if it leaves this share of the majority rule's errors."""
_NO_LABEL = re.compile(
    r"(?i)unk(nown)?|missing|refused|no (answer|data)"
    r"|(not|don.?t) (known?|recorded|assessed|done|tested|stated|available|applicable)"
)


def kind_notes(where: str, column: Column, labels: RowLabels) -> Iterator[Note]:
    """Yield the notes on a label: codes for missing, and numbers that suit the other task.

    [choice] Classes seem a quantity if they are over ten numbers, or six that rise to one peak and
    fall. A quantity seems classes if it has leading zeros, or few values in uneven steps.
    """
    name, present = column.name, labels.values[labels.present]
    if labels.names:
        for at in (at for at, own in enumerate(labels.names) if _NO_LABEL.fullmatch(own)):
            text = f"labels in {quoted(name)} are {quoted(labels.names[at])}, which is learned as "
            text += "a class; if it stands for a missing label, add "
            text += mending_option("missing", (name, labels.names[at]))
            yield Note("the label", where, name, int((present == at).sum()), len(present), text)
        numbers = np.array([float(own) if is_numeric(own) else np.nan for own in labels.names])
        if np.isnan(numbers).mean() > 0.3:
            return
        yield from code_notes(where, name, numbers[present])
        counts = np.bincount(present, minlength=len(numbers))[np.argsort(numbers)]
        peaked = np.abs(np.diff(counts, prepend=0, append=0)).sum() <= 2.3 * counts.max()
        uneven = len(counts) > 5 and peaked and counts.max() > 5 * counts.min()
        bounds = bounds_hint(name, labels.names)
        if labels.coded or not (uneven or len(counts) > 10 or (bounds and len(counts) > 5)):
            return
        what: str = Phrase(
            "as classes, without an order; if it is a quantity, give ", flag("task", "regression")
        )
        what += ' (in a plan, task.kind = "regression")' + (bounds and ", and " + bounds)
    else:
        yield from code_notes(where, name, present[:, 0])
        seen, counts = np.unique(present[sampled(np.arange(len(present))), 0], return_counts=True)
        steps = np.diff(seen[counts > 2])
        few = len(steps) > 1 and len(seen) <= min(MANY_CLASSES, len(present) / 10)
        if not column.padded and not (few and steps.mean() > 2.5 * steps.min()):
            return
        what = Phrase(
            "as a quantity, but they look like codes; for classes, give ",
            flag("task", "classification"),
        )
        what += ' (in a plan, task.kind = "classification")'
    text = f"labels in {quoted(name)} are numbers that are learned " + what
    count = int((~np.isnan(numbers))[present].sum()) if labels.names else len(present)
    yield Note("the label", where, name, count, len(present), text)


def one_class_notes(where: str, name: str, site: Site, classes: Classes) -> list[Note]:
    """Return a note if all training rows of a site are of one class."""
    places = np.unique(site.labels.values[site.train])
    numbers = np.unique(classes.numbers(site.labels.names)[places])
    if len(numbers) != 1 or numbers[0] < 0 or len(site.train) < _ROWS_A_CLASS:
        return []
    only = str(numbers[0]) if classes.names is None else classes.names[numbers[0]]
    text = f"training labels in {quoted(name)} are of the class {quoted(only)}, so this site's "
    text += "model will answer that for every row; to tell the classes apart, a device takes the "
    text += "federation's model by peer export --common"
    return [Note("the label", where, name, len(site.train), len(site.train), text)]


def leak_notes(
    source: str, where: str, features: Sequence[Column], labels: RowLabels
) -> Iterator[Note]:
    """Yield notes of features that alone tell nearly every label: by their categories, by their
    gaps, or by the order of their numbers.

    [choice] A number reveals a numeric label if their ranks correlate by over 0.995.
    """
    rows = np.flatnonzero(labels.present)
    y = labels.strata if labels.names else labels.values[:, 0]
    copies, rows = _warn_of_copies(source, features, labels, rows), sampled(rows)
    ranks = ranks_of(y := y[rows])
    told: dict[str, int] = {}
    parted: dict[str, int] = {}
    for column in features[:MOST_COLUMNS] if len(rows) >= 30 else ():
        name, x = column.name, column.values[rows]
        if column.kind == "text" and labels.names:
            told[name] = _told(x, y, any_class=True)
        elif column.kind == "text":
            told[name] = _told(_cut(y, x), x) if len(column.levels) <= MANY else 0
        elif labels.names:
            told[name] = _told(gaps := np.isnan(x), y, any_class=bool(gaps.mean() > 0.5))
            if count := _told(_cut(x, y), y):
                parted[name] = count
        elif (there := ~np.isnan(x)).sum() >= 30:
            own = ranks if there.all() else ranks_of(y[there])
            told[name] = int(there.sum()) * (abs(correlation(ranks_of(x[there]), own)) > 0.995)
    # [choice] Classes that three measurements part, each by itself, are simply far apart.
    for name, count in (told | (parted if len(parted) < 3 else {})).items():
        if count and name not in copies:
            text = (
                f"checked rows reveal their label by {quoted(name)} alone; if that is not "
                "known before the label is, add " + option("omit", printable(name))
            )
            yield Note("columns that reveal the label", where, name, count, len(rows), text)


def _told(groups: Array, y: Array, *, any_class: bool = False) -> int:
    """Return how many of the classes y [m] the `groups` [m] tell; 0 unless they tell nearly all,
    or with `any_class` nearly all of one class against the others."""
    (names, at), (classes, y) = (np.unique(own, return_inverse=True) for own in (groups, y))
    if not 1 < len(names) <= len(y) / 10 or len(classes) > len(y) / _ROWS_A_CLASS:
        return 0
    table = np.bincount(at * len(classes) + y, minlength=len(names) * len(classes))
    table = table.reshape(len(names), -1)
    sizes = table.sum(axis=0)
    errors, usual = [len(y) - table.max(axis=1).sum()], [len(y) - sizes.max()]
    if any_class:
        errors += [*np.minimum(table, table.sum(axis=1, keepdims=True) - table).sum(axis=0)]
        usual += [*np.minimum(sizes, len(y) - sizes)]
    pairs = zip(errors, usual, strict=True)
    return next((len(y) - int(e) for e, most in pairs if most >= 5 and e <= _LEFT * most), 0)


def _cut(x: Array, y: Array) -> Array:
    """Return groups [m] of numbers x [m]: their values if they are few, else ranges that would
    part the classes y [m] if those did not overlap. Missing cells are a group."""
    if len(np.unique(x)) <= MANY:
        return x
    there = ~np.isnan(x)
    counts = np.bincount(y[there])
    means = np.bincount(y[there], ranks_of(x[there])) / np.maximum(counts, 1)
    ends = np.sort(x[there])[np.cumsum(counts[np.argsort(means)]).clip(1) - 1]
    return np.where(there, np.searchsorted(ends, x), -1)


def ranks_of(values: Array) -> Array:
    """Return the ranks [m] of values [m]; equal ones share their mean rank."""
    _, places, counts = np.unique(values, return_inverse=True, return_counts=True)
    ranks: Array = (np.cumsum(counts) - counts / 2)[places]
    return ranks


def correlation(one: Array, other: Array) -> float:
    """Return the correlation of two arrays [m]; 0 if one is constant."""
    return float(np.corrcoef(one, other)[0, 1]) if np.ptp(one) and np.ptp(other) else 0.0


def _warn_of_copies(
    source: str, features: Sequence[Column], labels: RowLabels, rows: Rows
) -> list[str]:
    """Warn of features that repeat the label, as a renamed copy or in other words or numbers, and
    return their names."""
    y = labels.strata[rows] if labels.names else labels.values[rows, 0]
    few = np.array([column.values[rows[:_GLANCE]] for column in features])
    _, first, inverse = np.unique(y[:_GLANCE], return_index=True, return_inverse=True)
    suspect = (few == (few[:, first][:, inverse] if labels.names else y[:_GLANCE])).all(axis=1)
    if not suspect.any():
        return []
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
                f"{source}: {what} in every row: {shown(names)}; "
                + option("omit", "COLUMN")
                + " leaves a column out"
            )
    return equal + coded
