"""How far one network is ahead of another on the same samples.

A *score* is the number that decides, with the sign that makes larger better. It is NaN where
nothing could be measured.
"""

from __future__ import annotations

from typing import NamedTuple


class Spread(NamedTuple):
    """The standard `error` of a figure that is made of so many independent `units`."""

    error: float
    units: int

    @property
    def margin(self) -> float:
        """Half the width of Student's 95 % interval."""
        from scipy.special import stdtrit

        return float(stdtrit(self.units - 1, 0.975)) * self.error


class Lead(NamedTuple):
    """The scores of two networks on the same samples, and the `spread` of their difference if
    anything shows it."""

    ours: float
    theirs: float
    spread: Spread | None = None

    @property
    def size(self) -> float:
        """The difference of the scores; NaN unless both are finite."""
        return self.ours - self.theirs

    @property
    def is_clear(self) -> bool:
        """Whether the 95 % interval shows that ours is the better one."""
        return self.spread is not None and self.size > self.spread.margin

    @property
    def is_likely(self) -> bool:
        """Whether ours leads by over a standard error, or leads at all where that is not known."""
        return self.size > (0.0 if self.spread is None else self.spread.error)
