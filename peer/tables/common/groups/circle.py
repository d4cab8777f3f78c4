"""Sums over a circle: some of a fit's members. All others take part, and give zeros."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count

import numpy as np

from peer.masking.requests import Numbers, Program, Regrouped, Result, Sum
from peer.tables.common.rows import Rows

UNIT = 2.0**16
"""Numbers are added up as whole multiples of one over this."""
_LARGEST = 2.0**23
"""A member's number is cut off here, so that no sum wraps around."""
DRAWN = 0.8
"""[choice] The share of a site's rows that one sum is of."""


def until_dropout(program: Program[Result]) -> Program[Result | Regrouped]:
    """Return the result of a program, or end it as soon as a step is lost."""
    try:
        question = next(program)
        while not isinstance(answer := (yield question), Regrouped):
            question = program.send(answer)
    except StopIteration as end:
        result: Result = end.value
        return result
    return answer


def total_of(parts: Iterable[Numbers | Sequence[float]], *shape: int) -> Program[Numbers]:
    """Return the total of the `parts` of this program's sites, which may be none, and of all other
    members'. Each has this `shape`. The program must run `until_dropout`."""
    whole = np.zeros(shape, np.int64)
    for part in parts:
        whole += np.rint(np.nan_to_num(part).clip(-_LARGEST, _LARGEST) * UNIT).astype(np.int64)
    answer = yield Sum(large=whole.ravel())
    assert isinstance(answer, Sum)
    return np.asarray(answer.large.reshape(shape) / UNIT)


def product(left: Numbers, right: Numbers) -> Numbers:
    """Return the product of two matrices, each rounded to 20 bits below its largest value.

    Up to 8,192 such terms add up exactly in float64, so the threads of BLAS change no bit.
    """
    rounded = []
    for matrix in (left, right):
        exponent = int(np.frexp(np.abs(matrix).max(initial=0))[1])
        unit = 2.0 ** (20 - max(exponent, -100))
        rounded.append(np.rint(matrix.astype(np.float64) * unit) / unit)
    return np.asarray(rounded[0] @ rounded[1])


class Draws:
    """Random numbers for the sums of a fit with these `rows`. None are given out twice."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._shared_steps = count(10_000)  # the models use the steps before
        self._secret_steps = {site.member: count(10_000) for site in rows.sites}
        self._sites = {site.member: site for site in rows.sites}

    def shared(self) -> np.random.Generator:
        """Return a generator that all members have alike."""
        return self._rows.shared_draws(next(self._shared_steps))

    def rows_of(self, member: int, size: int) -> Numbers:
        """Return which of so many rows [size] of a member enter a sum. Nobody else knows them."""
        rng = self._rows.secret_draws(self._sites[member], next(self._secret_steps[member]))
        return np.asarray(rng.random(size) < DRAWN)
