"""Summaries of the candidates' errors, and their robust mean over many peers.

With residuals r_c of each candidate c on a peer's validation rows, the squared error of weights a
is a' G a, where G_cd = r_c . r_d. A summary is G per row, and the number of rows. Peers exchange
summaries, so that one with six validation rows need not decide by these alone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Self

import numpy as np
import numpy.typing as npt

from peer.learning.learner import Vector
from peer.plan.tables.common import LEAST_SHARED

Matrix = npt.NDArray[np.float64]

BASIC = ("federated", "tuned-lightly", "network", "tuned-heavily", "linear", "trees")
"""The candidates that a summary begins with, as far as the site's kind of data has them."""
ON_FOLDS = ("linear", "trees", "common-linear", "personal-linear", "common-trees", "personal-trees")
"""The candidates of a summary's `folds`, which may lack the last two. This is a format, too."""
_OF_GROUPS = ("group-linear", "group-trees", "personal-group-trees")
_FOLDS_BY_SIZE = {
    1 + len(names) ** 2: names
    for names in (
        ON_FOLDS[:4],
        ON_FOLDS[:4] + _OF_GROUPS[:1],
        ON_FOLDS,
        ON_FOLDS + _OF_GROUPS[:1],
        ON_FOLDS + _OF_GROUPS,
    )
}
"""The models of the site's group follow them, if it has any. So the size tells the candidates."""
LARGEST = 1e24
"""Of a value of a summary. The sum of 100,000 such still fits into a message."""
RADIUS = 3.0
"""[choice] In distances from the median summary that 70 % of all keep."""


@dataclass(frozen=True, eq=False)
class ErrorSummary:
    """The errors of c candidates: their `names`, and as `values` [1 + c c] the number of rows and
    then G per row. Drivers pass it on without looking inside.

    With models from sums, `folds` is the summary of the candidates `ON_FOLDS`. They can be judged
    on all rows, and not only on the validation rows.
    """

    names: tuple[str, ...]
    values: Vector
    folds: ErrorSummary | None = None

    @classmethod
    def of(cls, names: Iterable[str], rows: float, products: Matrix) -> Self:
        """Return the summary of so many `rows`, whose G per row is `products` [c, c]."""
        return cls(tuple(names), np.array([rows, *products.ravel()], dtype=np.float32))

    @property
    def rows(self) -> float:
        """The number of validation rows."""
        return float(self.values[0])

    @property
    def products(self) -> Matrix:
        """G per row [c, c]."""
        return self.values[1:].astype(np.float64).reshape(len(self.names), -1)

    @property
    def basic(self) -> tuple[str, ...]:
        """The first candidates, as far as they are the `BASIC` ones. Sites that differ in these
        have different kinds of data, so their errors say nothing about each other."""
        same = [ours == theirs for ours, theirs in zip(self.names, BASIC, strict=False)]
        return BASIC[: [*same, False].index(False)]

    def only(self, names: Sequence[str]) -> Self:
        """Return the summary of some of its candidates, in the order of `names`."""
        if tuple(names) == self.names and self.folds is None:
            return self
        places = [*map(self.names.index, names)]
        return self.of(names, self.rows, self.products[np.ix_(places, places)])

    def with_mean(self, name: str, shares: Mapping[str, float]) -> Self:
        """Return it with one more candidate: the mean of some of its own by their `shares`."""
        means = np.vstack([np.eye(len(self.names)), [shares.get(n, 0.0) for n in self.names]])
        products = np.einsum("ac,cd,bd->ab", means, self.products, means)
        return self.of([*self.names, name], self.rows, products)

    def with_folds(self, values: Vector) -> Self:
        """Return it with the `folds` of these values, if there are any. Raises ValueError."""
        if not values.size:
            return replace(self, folds=None)
        if values.size not in _FOLDS_BY_SIZE:
            raise ValueError("the parts of a summary do not fit each other")
        return replace(self, folds=ErrorSummary(_FOLDS_BY_SIZE[values.size], values))

    def is_possible(self) -> bool:
        """Tell whether the residuals of at least `LEAST_SHARED` rows could have given it."""
        return self._is_possible

    @cached_property
    def _is_possible(self) -> bool:
        first = self.names if self.names[:4] == ON_FOLDS[:4] else self.basic
        has_shape = len(first) > 1 and self.values.size == 1 + len(self.names) ** 2
        if not has_shape or not (np.abs(self.values) <= LARGEST).all() or self.rows < LEAST_SHARED:
            return False
        # The tolerance grows with the errors, so a huge further one could hide a false basic part.
        return all(
            np.array_equal(g, g.T) and np.linalg.eigvalsh(g)[0] >= -1e-5 * abs(g.trace())
            for g in (self.products, self.only(first).products)
        )

    def by_candidate(self) -> dict[str, Vector]:
        """Return G as it is stored and sent: by name, each candidate's products with those before
        it and with itself."""
        g = self.products.astype(np.float32)
        return {name: g[at, : at + 1] for at, name in enumerate(self.names)}

    @classmethod
    def joined(cls, rows: float, by_candidate: Mapping[str, Vector]) -> Self:
        """Return the summary of so many `rows`. Raises ValueError if the parts do not fit."""
        names = sorted(by_candidate, key=lambda name: by_candidate[name].size)
        g = np.empty((len(names), len(names)))
        for at, name in enumerate(names):
            if by_candidate[name].size != at + 1:
                raise ValueError("the parts of a summary do not fit each other")
            g[at, : at + 1] = g[: at + 1, at] = by_candidate[name]
        return cls.of(names, rows, g)


def summarise(residuals: Mapping[str, Matrix]) -> ErrorSummary:
    """Return the summary of the candidates' residuals, each [rows, k], by name."""
    rows = len(next(iter(residuals.values())))
    flat = np.stack([own.ravel() for own in residuals.values()]).clip(-1e6, 1e6)
    products = np.einsum("ci,di->cd", flat, flat) / max(1, rows)  # no BLAS: threads change no bit
    return ErrorSummary.of(residuals, rows, products)


def pool(summaries: Iterable[ErrorSummary | None]) -> ErrorSummary | None:
    """Return the mean of the summaries that are possible and of the usual kind of data, over the
    candidates that all of these have; None without any.

    Up to a quarter of them cannot move it far. None counts for more rows than the upper quartile
    has. One that lies d > `RADIUS` from the median counts (`RADIUS` / d)^2 of that, so a wilder lie
    does less. The median itself would be biased: the errors of few rows are skewed.
    """
    given = [own for own in summaries if own is not None and own.is_possible()]
    found = _comparable(given)
    if not found:
        return None
    g = np.stack([own.products for own in found])
    rows = np.array([own.rows for own in found])
    rows = rows.clip(max=np.quantile(rows, 0.75, method="lower"))
    centred = g - g.mean(axis=(1, 2), keepdims=True)  # a constant changes no weights
    distances = np.sqrt(np.square(centred - np.median(centred, axis=0)).sum(axis=(1, 2)))
    radius = RADIUS * np.quantile(distances, 0.7, method="lower") + 1e-12
    counts = rows * np.square(radius / distances.clip(min=radius))
    mean = np.einsum("i,icd->cd", counts / counts.sum(), g)
    folds = pool(own.folds for own in given if own.folds is not None)
    return replace(ErrorSummary.of(found[0].names, rows.sum(), mean), folds=folds)


def _comparable(summaries: Sequence[ErrorSummary]) -> list[ErrorSummary]:
    """Return the summaries of the usual kind of data, cut down to the candidates that all have.

    [choice] A candidate is left out rather than the summaries that lack it. Otherwise liars could
    be more than a quarter of those that remain.
    """
    if not summaries:
        return []
    usual = sorted(own.basic for own in summaries)[len(summaries) // 2]
    alike = [own for own in summaries if own.basic == usual]
    names = [name for name in alike[0].names if all(name in own.names for own in alike)]
    return [cut for own in alike if (cut := own.only(names)).is_possible()]
