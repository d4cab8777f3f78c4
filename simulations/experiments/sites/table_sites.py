"""Sites with tables, or with the texts or images that a pretrained model reads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.dataset.classes import one_class
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.labels import Classes
from peer.data.loading.local_data import LocalData
from peer.errors import UserError
from peer.plan import Plan
from peer.system import shell
from peer.tables.loading.table_data import TableData
from peer.tables.sources.sites import Site
from peer.wording import flag
from simulations.experiments.sites.samples import SiteData, fair_metric

MOST_CLASSES = 1000


class TableSites(SiteData):
    """The `SiteData` of tables, for which the usual training is made."""

    _data: TableData
    sites: Sequence[Site]

    def __init__(self, data: LocalData) -> None:
        assert isinstance(data, TableData)
        super().__init__(data)
        self.sites = data.sites

    def plan_keys(self, plan: Plan) -> dict[str, Any]:
        """See `SiteData`."""
        return _class_keys(self.sites, plan) if self._data.targets == "classes" else {}

    def places_of_tests(self) -> list[tuple[str, object]]:
        """See `SiteData`."""
        row_names = self._data.row_names
        return [(site.name, row) for site in self.sites for row in row_names(site, site.test)]

    def dialects(self) -> list[Dialect]:
        """See `SiteData`."""
        return [site.table.dialect for site in self.sites]

    def files(self) -> dict[str, str]:
        """See `SiteData`."""
        return {site.name: site.table.source for site in self.sites}


def _class_keys(sites: Sequence[Site], plan: Plan) -> dict[str, Any]:
    """Return the names of the classes, and a headline metric that rare classes cannot fool."""
    rows: Counter[str] = Counter()
    trained: Counter[str] = Counter()
    for site in sites:
        rows.update(dict.fromkeys(site.labels.names, 0))  # also of rows without a site
        for counter, part in ((trained, site.train), (rows, site.train), (rows, site.test)):
            places, counts = np.unique(site.labels.values[part], return_counts=True)
            counter.update({site.labels.names[at]: n for at, n in zip(places, counts, strict=True)})
    classes = Classes.of(sorted(rows), plan.table.positive, plan)
    if classes.size < 2:
        raise UserError(one_class("the label").message, "name another column with " + flag("label"))
    if classes.size > MOST_CLASSES:
        raise UserError(
            f"the label has {classes.size:,} classes, over {MOST_CLASSES:,}",
            "name another column with " + flag("label") + ", or give " + flag("task", "regression"),
        )
    if not classes.positive and (single := [name for name, count in rows.items() if count == 1]):
        warn_once(f"classes of a single row, which may be mistakes: {shown(single)}")
    keys: dict[str, Any] = {"class_names": classes.names}
    shares = np.bincount(classes.numbers(list(trained)) + 1, list(trained.values()))
    if plan.task.kind == "classification" and (metric := fair_metric(shares, classes.size)):
        keys["task.metric"] = metric
        if classes.size == 2 and not classes.positive and shares.argmax() == 2:
            (usual, _), (rare, _) = trained.most_common()[0], rows.most_common()[-1]
            warn_once(
                f"the positive class of F1 and sensitivity is {printable(usual)!r}, which "
                "most rows have; "
                + flag("positive", printable(rare), written=shell.quoted(printable(rare)))
                + " makes it the rare one"
            )
    return keys
