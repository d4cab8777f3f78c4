"""Keeps rare inputs out of the totals of a fit without noise.

An input that marks a few rows makes its line of X'X the sum of those rows, and one that marks a
single site makes it that site's sum. So the members first count, by masked sums, the rows and the
sites that each input sets apart. A rare input is then 0 in all that they add up.

That is not enough for categories. The rows of all hidden categories are the total less those of the
others. If these rows are rare even together, they count as the column's most usual category.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from peer.data.encoding.layout import Layout, width_of
from peer.masking.requests import Numbers, Program, Regrouped, Sum
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.data import Encoding
from peer.tables.common.rows import Site
from peer.tables.encoding.inputs import as_they_are

LEAST_ROWS = 10
"""[choice] Training rows of all members that an input must set apart, at `LEAST_MEMBERS` sites."""


class Hidden(NamedTuple):
    """The `inputs` that are 0 in a fit. Each of the `merged` lists the remaining inputs of one
    column; a row that has none of them gets the first."""

    inputs: tuple[int, ...] = ()
    merged: tuple[tuple[int, ...], ...] = ()

    def applied_to(self, site: Site) -> Site:
        """Return a site's rows as they enter the sums."""
        if self == Hidden():
            return site
        x = site.x.copy()
        x[:, self.inputs] = 0
        for kept in self.merged:
            x[~x[:, kept].any(axis=1), kept[0]] = 1
        return site._replace(x=x)

    def covers(self, other: Hidden) -> bool:
        """Tell whether this hides all that the `other` does."""
        columns = set(map(frozenset, self.merged))
        return {*other.inputs} <= {*self.inputs} and columns >= set(map(frozenset, other.merged))


class _Counts(NamedTuple):
    """How many `rows` [marks] and `sites` [marks] have each mark. A site counts its rows only up to
    `LEAST_ROWS`, so that the counts tell no site's size."""

    rows: Numbers
    sites: Numbers

    @property
    def is_rare(self) -> Numbers:
        """Whether each mark [marks] is too rare for a total."""
        return np.asarray((self.rows < LEAST_ROWS) | (self.sites < LEAST_MEMBERS))


def encoding_of(site: Site) -> Encoding:
    """Return the encoding of a site's inputs. Without one, all are plain numbers."""
    count = site.x.shape[1]
    if site.encoding is None or sum(map(width_of, site.encoding.columns)) != count:
        return as_they_are([str(at) for at in range(count)])
    return site.encoding


class _Inputs:
    """What the encoding of a site says of its inputs."""

    def __init__(self, site: Site) -> None:
        count = site.x.shape[1]
        encoding = encoding_of(site)
        layout = Layout.of(encoding)
        source = layout.sources
        # The values [3, inputs] for a cell of 0, a cell of 1, and an empty cell.
        self._values = np.tile(np.array([[0], [1], [0]], np.float32), count)
        cells = np.tile(np.array([[0], [1], [np.nan]], np.float32), len(encoding.columns))
        numbers = np.r_[: len(layout.numbers), count - len(layout.logs) : count]
        with np.errstate(over="ignore"):
            self._values[:, numbers] = layout.apply(cells, np, np.float32)[:, numbers]
        self.by_category = [np.flatnonzero(source == at) for at in np.unique(layout.categories)]
        """The inputs of each column of categories, with that of its gaps."""

    def marks(self, x: Numbers) -> Numbers:
        """Return which of a site's rows [m, 3 inputs] have another value than 0, which another
        than 1, and which another than the site's median.

        An empty cell has no other value, unless it enters as a 0 or a 1 itself.
        """
        is_zero, is_one, is_empty = (np.isclose(x, own, 1e-6, 1e-6) for own in self._values)
        is_filled = is_zero | is_one | ~is_empty
        rising = np.sort(np.where(is_filled, x, np.inf), axis=0)
        median = np.take_along_axis(rising, is_filled.sum(axis=0, keepdims=True) // 2, axis=0)
        return np.hstack([is_filled & ~usual for usual in (is_zero, is_one, x == median)])


def rare_inputs(sites: Sequence[Site], members: Sequence[int]) -> Program[Hidden | Regrouped]:
    """Return what the `members` hide, of whose `sites` this program has the rows; or `Regrouped` if
    a sum is lost. It takes one sum, and a second if a column has categories."""
    inputs = _Inputs(sites[0])
    counts = yield from _counted(sites, members, inputs.marks)
    if isinstance(counts, Regrouped):
        return counts
    few_not_zero, few_not_one, few_unusual = counts.is_rare.reshape(3, -1)
    # An input that is constant at each site, such as its region, has no unusual row at all.
    has_unusual = counts.rows.reshape(3, -1)[-1] > 0
    is_hidden = few_not_zero | few_not_one | (few_unusual & has_unusual)
    columns = _remaining(inputs, is_hidden, counts.rows)
    if not columns:
        return _hidden(is_hidden, [])
    others = yield from _counted(sites, members, lambda x: _without_category(x, columns))
    if isinstance(others, Regrouped):
        return others
    is_merged = others.is_rare & (others.rows > 0)
    return _hidden(is_hidden, [columns[at] for at in np.flatnonzero(is_merged)])


def _counted(
    sites: Sequence[Site], members: Sequence[int], marks: Callable[[Numbers], Numbers]
) -> Program[_Counts | Regrouped]:
    rows = np.array([marks(site.x).sum(axis=0).clip(max=LEAST_ROWS) for site in sites])
    rows = rows[[site.member in members for site in sites]]
    answer = yield Sum(np.concatenate([rows.sum(axis=0), (rows > 0).sum(axis=0)]))
    return answer if isinstance(answer, Regrouped) else _Counts(*answer.small.reshape(2, -1))


def _remaining(inputs: _Inputs, is_hidden: Numbers, rows: Numbers) -> list[Numbers]:
    """Return the inputs that are left of each column of categories, the most usual first."""
    columns = (column[~is_hidden[column]] for column in inputs.by_category)
    return [kept[np.argsort(-rows[kept], kind="stable")] for kept in columns if len(kept)]


def _without_category(x: Numbers, columns: Sequence[Numbers]) -> Numbers:
    """Return which rows [m, columns] have none of a column's remaining inputs."""
    return np.stack([~x[:, kept].any(axis=1) for kept in columns], axis=1)


def _hidden(is_hidden: Numbers, merged: Sequence[Numbers]) -> Hidden:
    inputs = tuple(np.flatnonzero(is_hidden).tolist())
    return Hidden(inputs, tuple(tuple(kept.tolist()) for kept in merged))
