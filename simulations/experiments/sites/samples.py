"""Sites whose samples come from loaders or arrays, and have no table."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from peer.data.dataset.dataset import Array, Dataset
from peer.data.loading.local_data import LocalData
from peer.tables.loading.table_data import TableData


class SampleSite(NamedTuple):
    """A site, and the numbers [m] of its training and of its test samples, each from 0."""

    name: str
    train: Array
    test: Array


class SampleData:
    """Offers of such `data` what the experiment uses of a `TableData`."""

    def __init__(self, data: LocalData) -> None:
        self.targets = data.targets
        self.summaries = data.summaries
        self._dataset = data.dataset()
        self.sites = [self._site(*pair) for pair in enumerate(self._dataset.groups)]

    def _site(self, index: int, name: str) -> SampleSite:
        sides = (self._dataset.train_group, self._dataset.test_group)
        return SampleSite(name, *(np.arange(np.count_nonzero(side == index)) for side in sides))

    def dataset(self) -> Dataset:
        """Return the samples of all sites. Large or augmented ones are read batch by batch."""
        return self._dataset


def places_of_tests(data: TableData | SampleData) -> list[tuple[str, object]]:
    """Return the site and the row of every test sample, as predictions.csv names them."""
    if isinstance(data, SampleData):
        return [(site.name, int(row)) for site in data.sites for row in site.test]
    return [(site.name, row) for site in data.sites for row in data.row_names(site, site.test)]
