"""Notes the classes and columns in which a site's data and the federation's encoding differ.

The names of a notice reach the operator. So a notice has only names that this device would put into
its summary after `bootstrap change`, without asking its owner first.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np

from peer.base.condition import Cause, Condition
from peer.base.names import shown
from peer.data.dataset.classes import class_numbers, without_spares
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.labels import Classes
from peer.data.dataset.use import Extent, Use
from peer.data.encoding.summary import ColumnSummary
from peer.data.loading.array_data import ArrayData
from peer.data.loading.fixed_head import room_in_module
from peer.data.loading.local_data import LocalData
from peer.plan.tables.data import Encoding
from peer.runtime.owner.floors import Floors
from peer.runtime.owner.use import use_of
from peer.storage.owner.consent import Consent
from peer.tables.loading.lacking import spare_columns
from peer.tables.loading.table_data import TableData

_TEXTS = {
    Cause.COLUMNS_LEFT_OUT: "the federation's models do not read this table's column {}",
    Cause.COLUMNS_LACKING: "this table lacks the federation's column {}, which counts as missing",
}


def note_left_out(condition: Condition, data: LocalData, dataset: Dataset, state: Path) -> None:
    """Note or clear the three causes, for the `data` of a state and the `dataset` made of them."""
    plan = data.plan
    floors = Floors.stored(state)
    is_planned = plan.has_noise or plan.encoding != Encoding() or plan.start is not None
    tells = not (is_planned or floors.members)
    agreed = None if floors == Floors() else Consent.stored(state).agreed or Use()
    classes: dict[str, int] = {}
    remedy = ""
    if isinstance(data, TableData) and dataset.encoding is not None:
        _note_columns(condition, data, dataset, agreed, tells=tells)
        classes = _unknown_classes(data, dataset)
    elif isinstance(data, ArrayData) and data.classes is not None:
        classes = data.classes.unknown(dataset)
        remedy = f"; {data.classes.remedy(dataset)}" if classes else ""
    if not classes:
        condition.clear(Cause.CLASSES_LEFT_OUT)
        return
    names: tuple[str, ...] = ()
    if tells and plan.class_names is None and (agreed is None or agreed.names_classes):
        # A class of one row is that row's value, and is in no summary.
        names = tuple(name for name, rows in classes.items() if rows > 1)
    needs_outputs = _lacks_outputs(data, dataset, len(classes))
    if needs_outputs and not remedy:
        remedy = "; the module needs more outputs to bring it in"
    text = f"the federation's models lack this site's class {shown([*classes])}{remedy}"
    condition.note(Cause.CLASSES_LEFT_OUT, text, names=names, needs_outputs=needs_outputs)


def _lacks_outputs(data: LocalData, dataset: Dataset, new: int) -> bool:
    """Tell whether the model has no room for so many `new` classes, even if it is built anew."""
    if isinstance(data, ArrayData) and data.classes is not None:
        needed = data.classes.needed(dataset)
        return data.classes.room_for(needed) < needed
    needed = len(without_spares(dataset.class_names or class_numbers(dataset.classes))) + new
    return room_in_module(data.reading, dataset.shape, needed) < needed


def _note_columns(
    condition: Condition, data: TableData, dataset: Dataset, agreed: Use | None, *, tells: bool
) -> None:
    """Note the columns that differ. If the device `tells` names, they are among those `agreed`."""
    assert dataset.encoding is not None
    site = data.for_models(data.sites[0])
    spare = spare_columns(site, dataset.encoding)
    lacking = [name for name in dataset.features or () if site.table.find(name) is None]
    found = {
        Cause.COLUMNS_LEFT_OUT: [column.name for column in spare],
        Cause.COLUMNS_LACKING: lacking,
    }
    told: dict[Cause, list[str]] = {}
    plan = data.plan
    if tells:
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
