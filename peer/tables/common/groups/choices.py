"""Choices that members state openly, so that a group of three has three real members.

Each member has a slot of its own in a sum, and goes on only if the total has its choice there. The
masks of every later sum depend on this total and on the members' signed keys. So such a sum opens
only if all members have read the same choices, and each has confirmed its own.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from peer.errors import ProtocolError
from peer.masking.requests import Meeting, Program, Sum
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.rows import Rows

Circle = tuple[int, ...]
"""Some members by index, in rising order."""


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
