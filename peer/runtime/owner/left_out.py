"""Notes the classes and columns in which a site's table and the federation's encoding differ.

The names of a notice reach the operator. So a notice has only names that this device would put into
its summary after `bootstrap change`, without asking its owner first.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np

from peer.base.condition import Cause, Condition
from peer.base.names import shown
from peer.data.dataset.dataset import Dataset
from peer.data.encoding.summary import ColumnSummary
from peer.data.loading.labels import Classes
from peer.data.loading.lacking import spare_columns
from peer.data.loading.table_data import TableData
from peer.plan.tables.data import Encoding
from peer.runtime.floors import Floors
from peer.runtime.owner.use import use_of
from peer.storage.owner.consent import Consent, Extent, Use

_TEXTS = {
    Cause.CLASSES_LEFT_OUT: "the federation's models lack this table's class {}",
    Cause.COLUMNS_LEFT_OUT: "the federation's models do not read this table's column {}",
    Cause.COLUMNS_LACKING: "this table lacks the federation's column {}, which counts as missing",
}


def note_left_out(condition: Condition, data: TableData, dataset: Dataset, state: Path) -> None:
    """Note or clear the three causes, for the `data` of a state and the `dataset` made of them."""
    if dataset.encoding is None:
        return
    site = data.for_models(data.sites[0])
    spare = spare_columns(site, dataset.encoding)
    classes = _unknown_classes(data, dataset)
    lacking = [name for name in dataset.features or () if site.table.find(name) is None]
    found = {
        Cause.CLASSES_LEFT_OUT: list(classes),
        Cause.COLUMNS_LEFT_OUT: [column.name for column in spare],
        Cause.COLUMNS_LACKING: lacking,
    }
    told: dict[Cause, list[str]] = {}
    plan = data.plan
    floors = Floors.stored(state)
    is_planned = plan.has_noise or plan.encoding != Encoding() or plan.start is not None
    if not (is_planned or floors.members):
        agreed = None if floors == Floors() else Consent.stored(state).agreed or Use()
        if agreed is None or agreed.names_classes:
            # A class of one row is that row's value, and is in no summary.
            told[Cause.CLASSES_LEFT_OUT] = [name for name, rows in classes.items() if rows > 1]
        twins = use_of(data, None).twins
        told[Cause.COLUMNS_LEFT_OUT] = [
            column.name
            for column in spare
            if _may_name(column.name, twins, agreed) and (not plan.by_sums or _enters_sums(column))
        ]
        told[Cause.COLUMNS_LACKING] = lacking
    for cause, names in found.items():
        if names:
            text = _TEXTS[cause].format(shown(names))
            condition.note(cause, text, names=tuple(told.get(cause, ())))
        else:
            condition.clear(cause)


def _unknown_classes(data: TableData, dataset: Dataset) -> dict[str, int]:
    """Return the number of rows of each class that the first sites did not have."""
    if data.targets != "classes" or data.plan.class_names is not None or data.plan.has_noise:
        return {}
    site = data.sites[0]
    names = site.labels.names
    numbers = Classes(dataset.classes, dataset.class_names, data.roles.positive).numbers(names)
    counts = np.bincount(site.labels.values[np.concatenate([site.train, site.test])])
    return {names[at]: int(counts[at]) for at in np.flatnonzero(counts) if numbers[at] < 0}


def _may_name(name: str, twins: tuple[str, ...], agreed: Use | None) -> bool:
    if agreed is None:
        return True
    asked = Use(columns={name: Extent.HEADING}, twins=twins)
    return not any(asked.beyond(Use(columns=agreed.columns)))


def _enters_sums(column: ColumnSummary) -> bool:
    """Tell whether an agreement by sums keeps a column that three sites describe like this.

    It drops constants, and categories that fewer than three sites share, which no site can know.
    """
    if column.kind == "yes-no":
        return len(column.categories) > 1
    return column.moments is not None and column.moments.deviation > 0
