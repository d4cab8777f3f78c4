"""What leaves a device of its table: which columns a plan uses, and which names others see."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace

from peer.base.condition import Cause, Condition
from peer.base.names import name_key, printable, shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.use import Extent, Use
from peer.data.encoding.summary import ColumnSummary
from peer.data.loading.disclosure import Disclosure, ReadableNames
from peer.data.loading.local_data import LocalData
from peer.data.sources.spec import named_by
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.safety import MOST_TESTED
from peer.plan.tables.data import Encoding
from peer.tables.loading.lacking import spare_columns
from peer.tables.sources.roles import roles_in, without_omitted
from peer.tables.sources.sites import Site
from peer.wording import option

_OF_SPLIT = ("group", "split_column", "split_by_time")
_BY_KIND = {"identifier": Extent.HEADING, "category": Extent.CATEGORIES}
_TEXTS = {
    Cause.COLUMNS_LEFT_OUT: "the federation's models do not read this table's column {}",
    Cause.COLUMNS_LACKING: "this table lacks the federation's column {}, which counts as missing",
}


class TableDisclosure(Disclosure):
    """The disclosure of the `data` of one `site`. A pretrained model reads its `item_columns`.

    `picks_by_group`: the column of the sites leaves some of the rows out.
    """

    def __init__(
        self, data: LocalData, site: Site, item_columns: tuple[str, ...], *, picks_by_group: bool
    ) -> None:
        super().__init__()
        self._data = data
        self._site = site
        self._readable = without_omitted(site.table, data.reading.request)
        self._item_columns = item_columns
        self._picks_by_group = picks_by_group

    def readable_names(self) -> ReadableNames | None:
        """See `Disclosure`."""
        data = self._data
        if not data.summaries:
            return None
        if data.plan.has_noise or data.plan.encoding.columns or data.plan.start:
            heading = "No category or class name leaves this table: the plan has them all."
            return ReadableNames(heading, {})
        summary = data.summaries[0]
        when = " after a change of the plan" * data.reading.request.resumed
        lists = {"columns": tuple(column.name for column in summary.columns)}
        lists[f"classes of {shown(data.roles.labels)}"] = summary.classes
        for column in summary.columns:
            lists[f"categories of {printable(column.name)}"] = tuple(sorted(column.categories))
        return ReadableNames(
            f"These names leave in readable form when the members agree on their columns{when}:",
            lists,
            "To keep a column out, add #omit=COLUMN to --data.",
        )

    def check_floor(self, *, is_strict: bool) -> None:
        """See `Disclosure`."""
        data = self._data
        if self._picks_by_group and (is_strict or "group" not in data.reading.request.options):
            raise UserError(
                f"the column {printable(data.roles.group or '')!r} of the sites picks some of "
                "these rows, so this device's floor refuses it",
                "give a table of this site's rows alone, or ask the operator to leave out "
                "table.group",
            )
        tested = len(self._site.test)
        is_mostly_tested = tested > MOST_TESTED * (len(self._site.train) + tested)
        if data.plan.table.test_from and not data.plan.has_noise and is_mostly_tested:
            raise UserError(
                "test_from leaves under half of this site's rows in the sums, so this device's "
                "floor refuses it",
                "ask the operator for a later table.test_from, or give your own: "
                + option("test_from", "DATE", written=""),
            )

    def use(self, dataset: Dataset | None) -> Use:
        """See `Disclosure`."""
        summary = self._data.summary()
        table = self._readable
        told = summary.columns if summary else ()
        columns = {column.name: _BY_KIND.get(column.kind, Extent.VALUES) for column in told}
        inputs = self._item_columns
        if dataset is not None and not inputs:
            inputs = dataset.features or tuple(column.name for column in self._site.features)
        for column in filter(None, map(table.find, inputs)):
            columns[column.name] = max(Extent.VALUES, columns.get(column.name, Extent.VALUES))
        spellings = Counter(map(name_key, table.header))
        return Use(
            labels=self._spelled("label"),
            names_classes=bool(summary and summary.classes),
            subject=self._spelled("subject"),
            split=self._spelled(*_OF_SPLIT),
            twins=tuple(name for name in table.header if spellings[name_key(name)] > 1),
            columns=columns,
            finds_groups=self._data.plan.finds_groups,
        )

    def _spelled(self, *roles: str) -> tuple[str, ...]:
        """Return the columns that have one of some roles, as the table spells them."""
        found = map(self._site.table.find, named_by(self._data.roles, *roles))
        return tuple(column.name for column in found if column is not None)

    def use_by_model(self, plan: Plan, card: ModelCard) -> Use:
        """See `Disclosure`."""
        request = self._data.reading.request
        roles = plan.table
        with suppress(UserError):  # today's options need not fit that plan
            roles = roles_in(replace(request, roles=roles, resumed=False))
        inputs = card.base.columns if card.base else card.schema.features or ()
        columns = dict.fromkeys(inputs, Extent.VALUES)
        names_classes = False
        if card.encoding is not None and plan.encoding == Encoding() and not plan.start:
            # The device has sent a summary, with the headings of all columns that had no role.
            unsent = set(map(name_key, named_by(roles, "label", "omit", "subject", *_OF_SPLIT)))
            columns |= {
                name: Extent.HEADING for name in card.left_out if name_key(name) not in unsent
            }
            columns |= {
                own.name: Extent.CATEGORIES for own in card.encoding.columns if own.categories
            }
            names_classes = bool(card.encoding.classes)
        return Use(
            labels=card.labels,
            names_classes=names_classes,
            subject=named_by(roles, "subject"),
            split=named_by(roles, *_OF_SPLIT),
            columns=columns,
            finds_groups=plan.finds_groups,
        )

    def note_columns(
        self, condition: Condition, dataset: Dataset, agreed: Use | None, *, tells: bool
    ) -> None:
        """See `Disclosure`."""
        if dataset.encoding is None:
            return
        spare = spare_columns(self._site._replace(table=self._readable), dataset.encoding)
        lacking = [name for name in dataset.features or () if self._readable.find(name) is None]
        found = {
            Cause.COLUMNS_LEFT_OUT: [column.name for column in spare],
            Cause.COLUMNS_LACKING: lacking,
        }
        told: dict[Cause, list[str]] = {}
        if tells:
            twins = self.use(None).twins
            by_sums = self._data.plan.by_sums
            told[Cause.COLUMNS_LEFT_OUT] = [
                column.name
                for column in spare
                if _may_name(column.name, twins, agreed) and (not by_sums or _enters_sums(column))
            ]
            told[Cause.COLUMNS_LACKING] = lacking
        for cause, names in found.items():
            if names:
                text = _TEXTS[cause].format(shown(names))
                condition.note(cause, text, names=tuple(told.get(cause, ())))
            else:
                condition.clear(cause)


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
