"""Choices that members state openly, so that a group of three has three real members.

Each member has a slot of its own in a sum, and goes on only if the total has its choice there. The
masks of every later sum depend on this total and on the members' signed keys. So such a sum opens
only if all members have read the same choices, and each has confirmed its own.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import numpy as np

from peer.errors import ProtocolError
from peer.masking.requests import Meeting, Numbers, Program, Sum
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.rows import Rows

Circle = tuple[int, ...]
"""Some members by index, in rising order."""

_LEAST_RATIO = 2.0
_LEAST_RATIO_IF_UNSURE = 1.1
_LEAST_LOG_ODDS = 3.0
"""[choice] A site moves if its group has so many times the squared error of another, and if normal
errors make that one so much more likely."""


class ForgedChoiceError(ProtocolError):
    """A total has another choice in a member's slot than the member has put there."""


def who_chooses(circle: Circle, own: Mapping[int, int]) -> Program[Circle]:
    """Return those of a `circle` who say yes. `own` has 1 or 0 for this program's members of it.
    Raises ForgedChoiceError."""
    answer = yield Sum(np.array([own.get(member, 0) for member in circle], np.int64))
    assert isinstance(answer, Sum)
    stated = dict(zip(circle, answer.small.tolist(), strict=True))
    if any(stated[member] != choice for member, choice in own.items()):
        raise ForgedChoiceError("another member has altered this site's choice of a group")
    return tuple(member for member in circle if stated[member])


def all_consent(groups: Sequence[Circle], rows: Rows, meeting: Meeting) -> Program[bool]:
    """Tell whether every member's group has three members that its owner's floor lists, if it has
    such a floor. Raises ForgedChoiceError."""
    here = {site.member for site in rows.sites}
    objections = {
        member: int(meeting.listed is not None and len(meeting.listed & {*group}) < LEAST_MEMBERS)
        for group in groups
        for member in here.intersection(group)
    }
    everybody = tuple(sorted(member for group in groups for member in group))
    return not (yield from who_chooses(everybody, objections))


def wished_group(errors: Numbers, group: int, rows: int, *, is_unsure: bool) -> int:
    """Return where a site of a `group` belongs, by each group's summed squared `errors` [groups]
    on so many of its rows. It `is_unsure` if it lay near a cut.

    This second choice goes by held-out errors, as PANM's similarity by loss does. The groups'
    finished models place a site more surely than its gradient has.
    """
    ratio = max(errors[group], 1) / max(errors.min(), 1)
    least_ratio = _LEAST_RATIO_IF_UNSURE if is_unsure else _LEAST_RATIO
    is_clear = ratio >= least_ratio and rows / 2 * math.log(ratio) >= _LEAST_LOG_ODDS
    return int(errors.argmin()) if is_clear else group


def after_moves(groups: Sequence[Circle], wishes: Mapping[int, int]) -> Program[list[Circle]]:
    """Return the groups once all members have stated their wishes. Nobody leaves a group of three.

    The models are not fitted again, because totals from before and after a move would differ by the
    part of that one site. `wishes` has the group of each of this program's members. Raises
    ForgedChoiceError.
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
