"""Watches the sums in which the members of a fit look for groups, and fit their models."""

from collections import defaultdict
from hashlib import sha256

from peer.masking.requests import Sum
from peer.tables.common import common
from peer.tables.common.groups import fit
from peer.tables.common.rows import Rows


def groups_in(models):
    return [group.members for group in models.grouping.groups]


class GroupSums:
    """Masks hide nothing among members that give zeros, so this notes who gives anything else.

    `opened` has those members for each total that a member has read, except for the choices, which
    are meant to be read. `too_few` has every set of one or two that a total, or a group's part of
    one, was of. `fitting` has the members that have begun the models of the groups.
    """

    def __init__(self, patch, too_few=None):
        self.opened = []
        self.too_few = [] if too_few is None else too_few
        self.fitting = set()
        self._givers = defaultdict(set)
        among, deviation = Rows.among, fit.linear_deviation

        def watched_among(rows, circle, sites):
            self._check({*circle} & {*rows.members})
            return among(rows, circle, sites)

        def watched_deviation(rows, *rest):
            self.fitting.add(rows.sites[0].member)
            return deviation(rows, *rest)

        patch.setattr(Rows, "among", watched_among)
        patch.setattr(fit, "linear_deviation", watched_deviation)
        patch.setattr(common, "found_groups", self._found_groups)

    def _check(self, members):
        if 0 < len(members) < 3:
            self.too_few.append(f"a total is of the members {sorted(members)} alone")

    def _found_groups(self, rows, start, *rest):
        program, answer = fit.found_groups(rows, start, *rest), None
        history = sha256(start.linear.tobytes())
        while True:
            try:
                question = program.send(answer)
            except StopIteration as end:
                return end.value
            givers = self._givers[rows.serial, rows.members, history.digest()]
            is_choice = question.small.size <= len(rows.members) and abs(question.small).sum() <= 1
            if question.large.any() or (question.small.any() and not is_choice):
                givers.add(rows.sites[0].member)
            answer = yield question
            if isinstance(answer, Sum):
                history.update(answer.small.tobytes() + answer.large.tobytes())
                self.opened.append(givers)
                self._check(givers)
