"""What a plan makes of a device's table, in the terms that its owner agrees to."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from peer.base.names import name_key
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.use import Extent, Use
from peer.data.sources.spec import Request, named_by
from peer.errors import UserError
from peer.plan.tables.data import Encoding
from peer.storage.generations import stored_plan
from peer.storage.state import stored_card
from peer.tables.loading.item_data import ItemData
from peer.tables.loading.table_data import TableData
from peer.tables.sources.roles import roles_in

_OF_SPLIT = ("group", "split_column", "split_by_time")
_BY_KIND = {"identifier": Extent.HEADING, "category": Extent.CATEGORIES}


def use_of(data: TableData, dataset: Dataset | None) -> Use:
    """Return the use of a table by its summary, if it sends one, and by its `dataset`, if the
    encoding is known."""
    summary = data.summary()
    site = data.sites[0]
    table = data.for_models(site).table
    told = summary.columns if summary else ()
    columns = {column.name: _BY_KIND.get(column.kind, Extent.VALUES) for column in told}
    inputs = data.item_columns if isinstance(data, ItemData) else ()
    if dataset is not None and not inputs:
        inputs = dataset.features or tuple(column.name for column in site.features)
    for column in filter(None, map(table.find, inputs)):
        columns[column.name] = max(Extent.VALUES, columns.get(column.name, Extent.VALUES))
    spellings = Counter(map(name_key, table.header))

    def spelled(*roles: str) -> tuple[str, ...]:
        found = map(site.table.find, named_by(data.roles, *roles))
        return tuple(column.name for column in found if column is not None)

    return Use(
        labels=spelled("label"),
        names_classes=bool(summary and summary.classes),
        subject=spelled("subject"),
        split=spelled(*_OF_SPLIT),
        twins=tuple(name for name in table.header if spellings[name_key(name)] > 1),
        columns=columns,
        finds_groups=data.plan.finds_groups,
    )


def use_by_model(folder: Path, request: Request) -> Use | None:
    """Return the use by the model in a folder, which the owner's `request` reads; None without one.

    It counts as agreed where a floor is new, or was stored by release 0.4.0. Raises UserError.
    """
    plan, card = stored_plan(folder), stored_card(folder)
    if plan is None or card is None:
        return None
    roles = plan.table
    with suppress(UserError):  # today's options need not fit that plan
        roles = roles_in(replace(request, roles=roles, resumed=False))
    inputs = card.base.columns if card.base else card.schema.features or ()
    columns = dict.fromkeys(inputs, Extent.VALUES)
    names_classes = False
    if card.encoding is not None and plan.encoding == Encoding() and not plan.start:
        # The device has sent a summary, with the headings of all columns that had no role.
        unsent = set(map(name_key, named_by(roles, "label", "omit", "subject", *_OF_SPLIT)))
        columns |= {name: Extent.HEADING for name in card.left_out if name_key(name) not in unsent}
        columns |= {own.name: Extent.CATEGORIES for own in card.encoding.columns if own.categories}
        names_classes = bool(card.encoding.classes)
    return Use(
        labels=card.labels,
        names_classes=names_classes,
        subject=named_by(roles, "subject"),
        split=named_by(roles, *_OF_SPLIT),
        columns=columns,
        finds_groups=plan.finds_groups,
    )
