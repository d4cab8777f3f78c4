"""Masked sums with Gaussian noise, of which each member adds a share.

A sum of sensitivity S gets noise of standard deviation sigma S. That much is in the sum of a group
even without the shares of its `colluders`, who know their own noise and could subtract it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping

import numpy as np

from peer.learning.training.budget import SharedBudget
from peer.masking.requests import LARGEST_GROUP, Meeting, Numbers, Program, Regrouped, Sum
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.paid import Noisy, Paid, PaidSum
from peer.tables.common.rows import Rows

_LEVELS = 32
"""Members compare what is left of their budgets in so many steps."""


def colluders(group: int) -> int:
    """Return how many members of a group may pool what they know. [choice] A quarter, or one."""
    return max(1, group // 4)


def share_of_noise(members: int, trusted: int | None = None) -> float:
    """Return the standard deviation that one of so many members adds, for 1 in the sum. It holds
    for the smallest group, because each group's sum is opened by itself.

    A member may rely on only so many `trusted` ones of its group, itself included. It cannot know
    whom those rely on, so it counts on their usual shares, and adds all the rest itself.
    """
    group = members // -(-members // LARGEST_GROUP)
    usual = 1 / math.sqrt(group - colluders(group))
    if trusted is None or trusted >= group:
        return usual
    honest_others = max(0, trusted - 1 - colluders(trusted))
    return math.sqrt(1 - honest_others * usual**2)


class NoisySums:
    """The sums of some `rows`, whose sites pay for them from their `budgets`, by member. A live
    member has the `meeting` in which it gives them.

    The first sums are those that were `paid` for before the fit broke off, and cost nothing again.
    New ones are added to them. Without budgets, all further sums are lost.
    """

    def __init__(
        self,
        rows: Rows,
        budgets: Mapping[int, SharedBudget],
        meeting: Meeting | None = None,
        paid: Paid | None = None,
    ) -> None:
        self._rows = rows
        self._budgets = budgets
        self._meeting = meeting or Meeting()
        self._paid = paid or Paid()
        self._to_replay = deque(self._paid.sums)
        self._members = rows.members  # those that give the new sums
        self._level = 1.0  # the part of the whole budget that these spend
        self._replayed = 0.0  # the part of the fit that needs no new sums

    def agree(self) -> Program[bool]:
        """Settle how much of the whole budget this fit spends; return False if too few have any.

        After a fit that broke off, members have different amounts left. [choice] The amount is that
        which gives the most signal for its noise. Whoever has less adds only noise in the end.
        """
        rows, levels = self._rows, np.arange(1, _LEVELS + 1) / _LEVELS

        def can_pay() -> Sum:
            left = [own.left for member, own in self._budgets.items() if member in rows.members]
            return Sum((np.array(left)[:, None] >= levels).sum(axis=0))

        counts = (yield from rows.summed(can_pay)).small
        worth = np.where(counts >= LEAST_MEMBERS, levels * counts.astype(float) ** 2, 0)
        self._level = float(levels[worth.argmax()])
        self._members = rows.members
        if not worth.any():
            self._budgets = {}
        return bool(worth.any())

    def summed(
        self, values: Callable[[slice], Numbers], sensitivity: float, part: float
    ) -> Program[Noisy | None]:
        """Return the noisy total of the whole numbers that `values` makes of each site's rows.

        One row or subject must move them by a Euclidean length of at most `sensitivity`. The sum
        costs this `part` of the fit's budget. It is None if the step is lost: a collector may have
        seen it all the same, so it is paid for, and not asked again. Only the very same groups
        repeat a step, with the same noise, which opens the same totals.
        """
        if self._to_replay:
            self._replayed += part
            return self._replay(values(slice(0, 1)).size)
        if not self._budgets:
            return None
        members = self._rows.members
        opened = yield from self._bought(values, sensitivity, part / (1 - self._replayed))
        self._paid.add(PaidSum(members, opened))
        return opened

    def _replay(self, size: int) -> Noisy | None:
        opened = self._to_replay.popleft().opened
        # The cuts of the next sum are drawn by the list of its members.
        self._rows.members = self._to_replay[0].members if self._to_replay else self._members
        return opened if opened is not None and opened.totals.size == size else None

    def _bought(
        self, values: Callable[[slice], Numbers], sensitivity: float, part: float
    ) -> Program[Noisy | None]:
        rows = self._rows
        sigma = next(iter(self._budgets.values())).sigma(part * self._level)
        deviation = sigma * sensitivity * share_of_noise(len(rows.members), self._meeting.trusted)
        total = np.zeros((), np.int64)
        for site, start, size in zip(rows.sites, rows.starts, rows.sizes, strict=True):
            if site.member in rows.members:
                budget, own = self._budgets[site.member], values(slice(start, start + size))
                noise = np.rint(deviation * budget.normal(own.size))
                total = total + (own.ravel() * budget.pay(sigma) + noise).astype(np.int64)
        answer = yield Sum(large=total)
        if isinstance(answer, Regrouped):
            rows.members = answer.members
            return None
        # All members must go on alike, so they leave out what some have added for strangers.
        usual = sigma * sensitivity * share_of_noise(len(rows.members))
        return Noisy(answer.large.astype(np.float64), usual * math.sqrt(len(rows.members)))
