"""What a table adds to a site's report: its differences, its effects, and its columns' weight."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from peer.data.dataset.dataset import Array
from peer.tables.export.rows import any_rows
from peer.tables.sources.sites import Site
from peer.views.report.sections import Sections
from peer.views.report.tables.differences import differences
from peer.views.report.tables.effects import effects
from peer.views.report.tables.importance import importance


class TableSections(Sections):
    """The sections of held-out rows that were found as the table has them."""

    @property
    def _site(self) -> Site:
        assert self.found.raw is not None
        site: Site = self.found.raw.site
        return site

    def _columns(self, rows: Array) -> dict[str, Array]:
        """Return the raw columns of some test rows; none unless the model takes columns by name."""
        raw = self.found.raw
        if raw is None or raw.columns is None or not self.model.columns:
            return {}
        return {name: cells[rows] for name, cells in raw.columns.items()}

    def inputs(self, rows: Array) -> Array:
        """Return the inputs that the model makes of the raw rows."""
        columns = self._columns(rows)
        with any_rows():
            return self.model.inputs(columns) if columns else super().inputs(rows)

    def units(self) -> Array | None:
        """Return the subject of each test row."""
        site = self._site
        if site.unit is None:
            return super().units()
        # A site that is a single subject is judged for that subject, as the split does it.
        return site.unit[site.test] if np.ptp(site.unit) else None

    def of_training(self, folder: Path) -> dict[str, Any]:
        """Return the `differences` from other sites, and the `effects`."""
        model, site, labels = self.model, self._site, self.found.dataset.train_y
        page = {"differences": differences(site, model.card, self.plan)}
        return page | effects(model, folder, site, labels, self.plan)

    def of_reliance(self, rows: Array, y: Array, positive: Any) -> dict[str, Any]:
        """Return the `importance` of the columns."""
        if not (columns := self._columns(rows)):
            return {}
        with any_rows():
            return {"importance": importance(self.model.estimator(), columns, y, positive)}
