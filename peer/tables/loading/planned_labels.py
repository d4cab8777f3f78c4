"""Under noise, a table's classes come from the plan, and each label is looked up by itself."""

from __future__ import annotations

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.data.dataset.labels import Classes, positives
from peer.data.encoding.cells import canonical, is_missing, whole
from peer.data.encoding.column import distinct
from peer.data.encoding.summary import category_key
from peer.data.loading.by_row import LIST_THEM, no_classes
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.plan.tables.data import TablePlan
from peer.tables.files.table import Table
from peer.tables.sources.labels import RowLabels, respelling_hint, warn_of_absent
from peer.tables.sources.tables import column_of


def has_classes(reading: Reading) -> bool:
    """Tell whether a stored model or the plan says how many classes there are."""
    return bool(reading.card or reading.request.classes.count or reading.plan.encoding.classes)


def planned_classes(reading: Reading, roles: TablePlan) -> Classes:
    """Return the classes of the stored model, else the plan's, else 0 and 1. Raises UserError."""
    plan = reading.plan
    if reading.card is not None:
        return Classes(reading.card.schema.classes, reading.card.schema.class_names, roles.positive)
    if not (has_classes(reading) or roles.positive):
        return Classes(2, None)
    labels = plan.encoding.classes
    if not labels and plan.class_names and positives(plan.class_names, roles.positive).sum() == 1:
        labels = plan.class_names  # so that the positive name becomes that of the second class
    classes = Classes.of(labels, roles.positive, plan)
    if classes.size < 2:
        raise no_classes()
    return classes


def planned_labels(table: Table, roles: TablePlan, reading: Reading) -> RowLabels:
    """Return the labels of a table, with each row's class as its stratum.

    A row of another class is left out, because a refusal would tell the others that it exists.
    Raises UserError where that would cost over a fifth of the rows, or the plan has no classes.
    """
    classes = planned_classes(reading, roles)
    cells, places = distinct(column_of(table, roles.labels[0]), np.arange(len(table)))
    listed = (*(classes.names or ()), *reading.plan.encoding.classes, *roles.positive)
    keys = set(map(category_key, listed))
    spelled = ["" if is_missing(c) and category_key(c) not in keys else canonical(c) for c in cells]
    is_absent = np.array([not name for name in spelled], bool)[places]
    warn_of_absent(table, is_absent)
    numbers = {name: _class_of(name, classes, reading) for name in filter(None, spelled)}
    names = tuple(sorted(name for name, number in numbers.items() if number >= 0))
    place_of = {name: place for place, name in enumerate(names)}
    values = np.array([place_of.get(name, -1) for name in spelled], np.int64)[places]
    if len(lost := np.flatnonzero((values < 0) & ~is_absent)):
        is_named = all(whole(name) is None for name in numbers)
        if not has_classes(reading) or (is_named and classes.names is None):
            raise no_classes()
        known = classes.names or [str(number) for number in range(classes.size)]
        unknown = shown([name for name, number in numbers.items() if number < 0])
        cause = f"{table.where(lost[0])}: the plan's classes ({shown(known)}) lack {unknown}"
        hint = respelling_hint(roles.labels[0], [*numbers], known) + f"; else {LIST_THEM}"
        if len(lost) > max(1, len(table) // 5):
            raise UserError(cause, hint)
        warn_once(f"{cause}; left out {len(lost):,} of {len(table):,} rows; " + hint)
    strata = np.array([*(numbers[name] for name in names), 0], np.int64)[values]
    return RowLabels(values, values >= 0, strata, names)


def _class_of(label: str, classes: Classes, reading: Reading) -> int:
    """Return the number of a label's class, or -1. A whole number is a place in `class_names`."""
    listed = reading.plan.class_names
    place = None if classes.positive or listed is None else whole(label)
    if place is not None and all(whole(name) is None for name in listed or ()):
        return place if 0 <= place < classes.size else -1
    return int(classes.numbers([label])[0])
