"""The tails of an adaptive encoding from sums over the sites, beside those of its scales.

The sites first count their votes. Where enough of them ask for a logarithm, they then add up its
means, and their distances from the common mean. All is by column, and then for the label.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.names import name_key
from peer.data.encoding.moments import distance_from_centre
from peer.data.encoding.summary import Summary
from peer.data.encoding.votes import Logs, Tail, Votes, adapted
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.data import Encoding

Whole = npt.NDArray[np.int64]

_UNIT = 2.0**20
_LARGEST = 88.0
"""Of the logarithm of a float32."""


class _Counts(NamedTuple):
    """How many sites take part, how many have each `Reach`, how many ask for a logarithm, and how
    many of those have zeros."""

    sites: int
    real: int
    stray: int
    idle: int
    logs: int
    zeros: int

    @property
    def has_log(self) -> bool:
        """Whether the logarithm is summed."""
        return self.logs >= LEAST_MEMBERS and 2 * self.logs >= self.sites


def size_of(names: Encoding, step: int) -> int:
    """Return how many values the tails have in the sum of a step."""
    return (len(names.columns) + 1) * (1 if step else len(_Counts._fields))


def _counts_in(total: Whole) -> list[_Counts]:
    return [_Counts(*row) for row in total.reshape(-1, len(_Counts._fields)).tolist()]


def site_values(summary: Summary, names: Encoding, totals: Sequence[Whole]) -> Whole:
    """Return what a site adds to the next sum of the tails, after their `totals` so far."""
    by_name = {name_key(tail.name): tail for tail in summary.tails}
    tails = [by_name.get(name_key(column.name), Tail(column.name)) for column in names.columns]
    votes = [*map(Votes.of, tails), Votes(logs=summary.log_target)]
    if not totals:
        counts = [
            _Counts(1, real, stray, idle, logs is not None, logs is not None and logs.has_zeros)
            for real, stray, idle, logs in votes
        ]
        return np.array(counts, np.int64).ravel()
    values = np.zeros(len(votes))
    for at, (vote, count) in enumerate(zip(votes, _counts_in(totals[0]), strict=True)):
        if vote.logs is None or not count.has_log:
            continue
        values[at] = vote.logs.mean
        if len(totals) > 1:
            offset = vote.logs.mean - totals[1][at] / _UNIT / count.logs
            distance = distance_from_centre(offset, vote.logs.deviation, count.logs)
            values[at] = min(float(distance), _LARGEST)
    return np.asarray(np.rint(values * _UNIT), np.int64)


def with_tails(encoding: Encoding, totals: Sequence[Whole], plan: Plan) -> Encoding:
    """Return an encoding of all the names' columns with the tails that the three `totals` tell."""
    votes = []
    for count, means, reaches in zip(_counts_in(totals[0]), *totals[1:], strict=True):
        logs = None
        if count.has_log:
            mean = np.clip(means / _UNIT / count.logs, -_LARGEST, _LARGEST)
            deviation = np.clip(reaches / _UNIT / count.logs, 0.01, _LARGEST)
            logs = Logs(round(float(mean), 3), round(float(deviation), 3), count.zeros > 0)
        votes.append(Votes(count.real, count.stray, count.idle, logs))
    return adapted(encoding, votes[:-1], votes[-1].logs, may_widen=plan.model != CUSTOM)
