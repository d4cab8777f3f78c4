"""What a program asks of a masked sum, and what it is answered. The program does no I/O."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import numpy as np
import numpy.typing as npt

Numbers = npt.NDArray[Any]
Result = TypeVar("Result")

MOST_MEMBERS = 1000
LARGEST_GROUP = 64
"""A member masks its values once for each other member of its group."""


class Sum(NamedTuple):
    """The request to add up these integers over all members. The totals of `small` must stay below
    2^31, and those of `large` below 2^50. Answer: a `Sum` of the totals, or `Regrouped`."""

    small: Numbers = np.zeros(0, np.int64)
    large: Numbers = np.zeros(0, np.int64)


class Regrouped(NamedTuple):
    """The step is lost, and these `members` go on."""

    members: tuple[int, ...]


@dataclass
class Meeting:
    """What a member knows of the others in its sums. A live member renews it at each meeting."""

    trusted: int | None = None
    """How many members of its group the owner's floor lists, itself included; None without one."""
    listed: frozenset[int] | None = None
    """Those members themselves."""


Program = Generator[Sum, Sum | Regrouped, Result]


def in_one_place(program: Program[Result]) -> Result:
    """Return the result of a program that has the values of all members: its requests are the
    totals already."""
    try:
        request = next(program)
        while True:
            request = program.send(request)
    except StopIteration as end:
        result: Result = end.value
        return result
