"""Sorted sets of peers that need no list of all: a range, or a range without some.

A population of n peers asks n matchers a round; with a list of n indices for each, memory and time
would grow with n^2.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import overload


class Without(Sequence[int]):
    """The sorted sequence `base` without the members of `left_out`, which may lie outside it."""

    def __init__(self, base: Sequence[int], left_out: Iterable[int]) -> None:
        gone = {*left_out}
        if isinstance(base, Without):
            gone.update(base._base[place] for place in base._places)
            base = base._base
        self._base: Sequence[int] = base
        self._places: list[int] = sorted(
            place for j in gone if (place := _place(base, j)) is not None
        )
        # Member k of the rest lies behind as many gaps as begin at or before it.
        self._starts = [place - gap for gap, place in enumerate(self._places)]

    def __len__(self) -> int:
        return len(self._base) - len(self._places)

    @overload
    def __getitem__(self, k: int) -> int: ...
    @overload
    def __getitem__(self, k: slice) -> list[int]: ...
    def __getitem__(self, k: int | slice) -> int | list[int]:
        if isinstance(k, slice):
            return [self[place] for place in range(*k.indices(len(self)))]
        if not -len(self) <= k < len(self):
            raise IndexError(f"member {k} of {len(self)}")
        k %= len(self)
        return self._base[k + bisect_right(self._starts, k)]

    def __contains__(self, j: object) -> bool:
        place = _place(self._base, j) if isinstance(j, int) else None
        return place is not None and _place(self._places, place) is None

    def __repr__(self) -> str:
        return f"{self._base!r} without {[self._base[place] for place in self._places]}"


def others(n: int, index: int) -> Sequence[int]:
    """Return the indices of all n peers but one."""
    return Without(range(n), [index])


def among(members: Iterable[int], known: Sequence[int]) -> list[int]:
    """Return those of `members` that are in `known`, which is sorted."""
    if isinstance(known, Without):
        return [j for j in members if j in known]
    return [j for j in members if _place(known, j) is not None]


def _place(base: Sequence[int], j: int) -> int | None:
    """Return the place of j in a sorted sequence, None where it is not in it."""
    if isinstance(base, range):
        return base.index(j) if j in base else None
    place = bisect_left(base, j)
    return place if place < len(base) and base[place] == j else None
