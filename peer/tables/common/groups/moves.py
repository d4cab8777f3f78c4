"""A second choice of the group, by each site's held-out error, as in PANM's similarity by loss.

The groups' finished models place a site more surely than its gradient has. They are not fitted
again, because totals from before and after a move would differ by the part of that one site.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from peer.masking.requests import Numbers, Program
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.groups.choices import Circle, who_chooses

_LEAST_RATIO = 2.0
_LEAST_RATIO_IF_UNSURE = 1.1
_LEAST_LOG_ODDS = 3.0
"""[choice] A site moves if its group has so many times the squared error of another, and if normal
errors make that one so much more likely."""


def wished_group(errors: Numbers, group: int, rows: int, *, is_unsure: bool) -> int:
    """Return where a site of a `group` belongs, by each group's summed squared `errors` [groups]
    on so many of its rows. It `is_unsure` if it lay near a cut."""
    ratio = max(errors[group], 1) / max(errors.min(), 1)
    least_ratio = _LEAST_RATIO_IF_UNSURE if is_unsure else _LEAST_RATIO
    is_clear = ratio >= least_ratio and rows / 2 * math.log(ratio) >= _LEAST_LOG_ODDS
    return int(errors.argmin()) if is_clear else group


def after_moves(groups: Sequence[Circle], wishes: Mapping[int, int]) -> Program[list[Circle]]:
    """Return the groups once all members have stated their wishes. Nobody leaves a group of three.

    `wishes` has the group of each of this program's members. Raises ForgedChoiceError.
    """
    group_of = {member: at for at, group in enumerate(groups) for member in group}
    everybody = tuple(sorted(group_of))
    moved = [{*group} for group in groups]
    for target in range(len(groups)):
        choices = {member: int(wish == target) for member, wish in wishes.items()}
        for member in (yield from who_chooses(everybody, choices)):
            origin = moved[group_of[member]]
            if len(origin) > LEAST_MEMBERS:
                origin.remove(member)
                moved[target].add(member)
                group_of[member] = target
    return [tuple(sorted(group)) for group in moved]
