"""The noisy totals that a private fit has paid for, so that it can go on after it broke off.

Every member of the fit has seen them, and whatever is computed from them costs no more epsilon.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Self

import numpy as np

from peer.masking.requests import MOST_MEMBERS, Numbers
from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS
from peer.tables.common.common import digest_of

MOST_SUMS = 40
_LARGEST = 2.0**52


class Noisy(NamedTuple):
    """The `totals` of a sum, and the standard `deviation` of the noise in each."""

    totals: Numbers
    deviation: float


class PaidSum(NamedTuple):
    """The `members` that were asked for a sum, and what was `opened`; None if it was lost."""

    members: tuple[int, ...]
    opened: Noisy | None


@dataclass
class Paid:
    """The `sums` of a fit so far. `keep` is called after each new one."""

    sums: list[PaidSum] = field(default_factory=list)
    keep: Callable[[Paid], None] = lambda _: None

    def add(self, paid: PaidSum) -> None:
        """Append a sum, and have all of them kept."""
        self.sums.append(paid)
        self.keep(self)

    @property
    def opened(self) -> list[PaidSum]:
        """The sums that were not lost."""
        return [paid for paid in self.sums if paid.opened is not None]

    @property
    def digest(self) -> bytes:
        """What members compare before they go on together; empty before the first sum."""
        return digest_of(self.tensors()).encode() if self.sums else b""

    def tensors(self) -> dict[str, Numbers]:
        """Return all of it as arrays by name. A sum's deviation follows its totals."""
        tensors: dict[str, Numbers] = {}
        for step, paid in enumerate(self.sums):
            tensors[f"{step}/members"] = np.array(paid.members, np.int32)
            if paid.opened is not None:
                tensors[f"{step}/totals"] = np.append(*paid.opened)
        return tensors

    @classmethod
    def of(cls, tensors: Mapping[str, Numbers]) -> Self:
        """Return the sums among `tensors`, which may be another member's. Raises ValueError."""
        sums: list[PaidSum] = []
        while len(sums) < MOST_SUMS and f"{len(sums)}/members" in tensors:
            members = tensors[f"{len(sums)}/members"]
            is_list = members.dtype == np.int32 and members.ndim == 1 and (members >= 0).all()
            if not is_list or not LEAST_MEMBERS <= members.size <= MOST_MEMBERS:
                raise ValueError("a paid sum of impossible members")
            values = tensors.get(f"{len(sums)}/totals")
            sums.append(
                PaidSum(tuple(members.tolist()), None if values is None else _noisy(values))
            )
        asked = {member for paid in sums for member in paid.members}
        if max(asked, default=0) >= MAX_PEERS:
            raise ValueError("a paid sum of impossible members")
        return cls(sums)


def _noisy(values: Numbers) -> Noisy:
    is_list = values.dtype == np.float64 and values.ndim == 1 and values.size > 1
    if not (is_list and (np.abs(values) < _LARGEST).all() and values[-1] >= 1):
        raise ValueError("a paid sum with impossible values")
    return Noisy(values[:-1], float(values[-1]))
