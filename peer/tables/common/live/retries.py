"""When a member that still needs a fit calls for the next. It is given the time, in seconds."""

from __future__ import annotations

import math

from peer.tables.common.live.fitting import Outcome

_PAUSES = (2.0, 4.0, 8.0, 15.0, 30.0, 60.0, 60.0, 60.0, 600.0, 3600.0)
"""[choice] After the first lost fit in a row, after the second, and so on."""


class Retries:
    """What a member remembers of its last fits.

    Attributes:
        ended_at: when the last one ended. due_at: when it may call for the next.
        losses: how many in a row have brought nothing. lost_at: when the first of these ended.
        futile_among, futile_rows: the members and the number of its own rows with which a fit ran
            to its end, and brought nothing. That is not worth repeating.
    """

    def __init__(self) -> None:
        self.ended_at = -math.inf
        self.due_at = -math.inf
        self.losses = 0
        self.lost_at = -math.inf
        self.futile_among: frozenset[int] = frozenset()
        self.futile_rows = 0
        self._present: frozenset[int] = frozenset()

    @property
    def has_given(self) -> bool:
        """Whether it has been in any fit."""
        return self.ended_at > -math.inf

    def end(self, outcome: Outcome, present: frozenset[int], rows: int, now: float) -> None:
        """Note the end of a fit among the members `present`, to which it gave so many `rows`."""
        self.ended_at = now
        self._present = present
        is_futile_again = outcome is Outcome.INFERIOR and present == self.futile_among
        if outcome is not Outcome.LOST:
            is_futile = outcome is not Outcome.TAKEN
            self.futile_among = present if is_futile else frozenset()
            self.futile_rows = rows if is_futile else 0
        if outcome in (Outcome.TAKEN, Outcome.UNPAID):
            self.forget_losses()
            return
        if not self.losses:
            self.lost_at = now
        # A whole fit opens many totals, and a member that stays out of two will stay out again.
        self.due_at = now + _PAUSES[-1 if is_futile_again else min(self.losses, len(_PAUSES) - 1)]
        self.losses += 1

    def see(self, present: frozenset[int], now: float) -> None:
        """Note who is present. With other members, a fit may well succeed."""
        if present != self._present:
            self._present = present
            self.hurry(now)

    def hurry(self, now: float) -> None:
        """Cut a long pause short."""
        self.due_at = min(self.due_at, now + _PAUSES[0])

    def forget_losses(self) -> None:
        """Note that no fit is needed any more."""
        self.losses = 0
        self.lost_at = self.due_at = -math.inf
