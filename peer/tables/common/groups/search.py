"""CFL's recursive bipartition: which cuts count, and when the search ends."""

from __future__ import annotations

from peer.masking.requests import Meeting, Numbers, Program
from peer.metrics.groups import FEWEST_SITES, MOST_GROUPS, MOST_SITES, Answer
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.groups.bipartition import Cut, cut_by_gradients, cut_by_inputs
from peer.tables.common.groups.choices import Circle, all_consent, who_chooses
from peer.tables.common.groups.circle import Draws
from peer.tables.common.groups.gradients import Gradients, gradients_in, z_value
from peer.tables.common.rows import Rows

LEAST_Z = 3.0
"""[choice] From this z value on, sites differ beyond chance."""
_FIRST_EVIDENCE = 1.7
_LATER_EVIDENCE = 2.5
"""[choice] The `Cut.evidence` that the first cut of the gradients needs, and any further one."""
_LATER_STRENGTH = 0.5
_LATER_STRENGTH_AT_GAP = 0.2
"""[choice] Real sites always differ a little. So a further cut needs this share of the strength of
the strongest one so far, or the smaller share if it runs through a gap."""
_INPUTS_Z = 2.5
_EXPECTED_INPUTS_Z = 1.5
_WIDE_GAP = 0.96
"""[choice] The `Cut.z` that a cut of the inputs needs. The lower one does for the first cut of
sites that are known to differ, and for a further one of so high a separation."""
_MOST_NOISE = 0.1
"""[choice] Of a cut of the inputs. Chance alone gives about a quarter."""


class Division:
    """The state of a search, which outlasts a dropout: groups that are made stay as they are.

    Attributes:
        groups: the circles that the members have been parted into so far.
        unsure: those of this program's members that lay near a cut.
        z: the test's value for all members.
        answer: why there is only one circle, as long as that is so.
    """

    def __init__(self, members: Circle, meeting: Meeting) -> None:
        self._meeting = meeting
        self.groups = [members]
        self.unsure: set[int] = set()
        self.z = 0.0
        self.answer: Answer = "alike"
        self._untried = [members]
        self._strongest = 0.0
        self._is_parted = False

    def keep_only(self, members: Circle) -> None:
        """Go on with these members. If a group is left with one or two, all groups end: the other
        groups' counts would give theirs away."""

        def remaining(circles: list[Circle]) -> list[Circle]:
            shrunk = (tuple(one for one in circle if one in members) for circle in circles)
            return [circle for circle in shrunk if circle]

        self.groups = remaining(self.groups)
        self._untried = remaining(self._untried)
        smallest = min(map(len, self.groups), default=0)
        if self._is_parted and (len(self.groups) < 2 or smallest < LEAST_MEMBERS):
            self._end("dissolved")

    def _end(self, answer: Answer) -> None:
        self.answer = answer
        self.groups = []
        self._untried = []
        self._is_parted = False

    def search(self, rows: Rows, linear: Numbers) -> Program[None]:
        """Part the circles for as long as a cut counts. `linear` is the common linear model. The
        program must run `until_dropout`, and can then run again. Raises ForgedChoiceError."""
        draws = Draws(rows)
        if self._is_parted and not (yield from all_consent(self.groups, rows, self._meeting)):
            self._end("declined")
        while self._untried and len(self.groups) < MOST_GROUPS:
            circle = self._untried[0]
            gradients = yield from gradients_in(circle, rows, linear, draws)
            z = yield from z_value(gradients)
            if not self._is_parted:
                self.z = z
                self.answer = _answer_without_groups(z, len(circle))
            cut = None
            if FEWEST_SITES <= len(circle) <= MOST_SITES:
                cut = yield from self._best_cut(gradients, z, draws)
            if cut is not None:
                yield from self._part(circle, cut, rows)
            del self._untried[0]

    def _best_cut(self, gradients: Gradients, z: float, draws: Draws) -> Program[Cut | None]:
        """Return the cut of a circle whose test has given z, if any counts."""
        of_gradients = (yield from cut_by_gradients(gradients, draws)) if z >= LEAST_Z else None
        if of_gradients is not None:
            self._strongest = max(self._strongest, of_gradients.strength)
            if not self._counts(of_gradients, gradients.members):
                of_gradients = None
        of_inputs = yield from cut_by_inputs(gradients, draws)
        if of_inputs is None or not self._inputs_count(of_inputs, gradients.members, z):
            return of_gradients
        if of_gradients is None or of_gradients.evidence < _LATER_EVIDENCE:
            return of_inputs
        return max(of_gradients, of_inputs, key=lambda cut: cut.separation)

    def _inputs_count(self, cut: Cut, count: int, z: float) -> bool:
        """Tell whether the inputs of so many sites form two clusters, whose gradients differ."""
        is_expected = cut.separation >= _WIDE_GAP if self._is_parted else z >= LEAST_Z
        least_z = _EXPECTED_INPUTS_Z if is_expected else _INPUTS_Z
        return cut.z >= least_z and cut.noise <= _MOST_NOISE and _has_gap(cut, count)

    def _counts(self, cut: Cut, count: int) -> bool:
        """Tell whether a cut of the gradients of so many sites is more than chance, or a trifle."""
        # One odd site makes a strong direction, too, and would take two bystanders with it.
        if cut.convinced < LEAST_MEMBERS:
            return False
        if not self._is_parted:
            return cut.evidence >= _FIRST_EVIDENCE
        share = _LATER_STRENGTH_AT_GAP if _has_gap(cut, count) else _LATER_STRENGTH
        return cut.evidence >= _LATER_EVIDENCE and cut.strength >= share * self._strongest

    def _part(self, circle: Circle, cut: Cut, rows: Rows) -> Program[None]:
        """Let the members of a circle state their sides, and make these two groups if they may."""
        above = yield from who_chooses(circle, cut.sides)
        sides = [tuple(member for member in circle if member not in above), above]
        if min(map(len, sides)) < LEAST_MEMBERS:  # the histogram was false
            return
        if not (yield from all_consent(sides, rows, self._meeting)):
            self.answer = "declined" if self.z >= LEAST_Z else self.answer
            return
        self._is_parted = True
        self.unsure |= cut.unsure
        self.groups = sorted([*(group for group in self.groups if group != circle), *sides])
        self._untried += [side for side in sides if len(side) >= FEWEST_SITES]


def _answer_without_groups(z: float, count: int) -> Answer:
    if z < LEAST_Z:
        return "alike"
    if count < FEWEST_SITES:
        return "few-sites"
    return "many-sites" if count > MOST_SITES else "no-split"


def _has_gap(cut: Cut, count: int) -> bool:
    """Tell whether so many sites lie in two clusters. [choice] A normal distribution leaves 0.36
    of its variance within the sides, and a few sites often leave far less by chance."""
    return 1 - cut.separation <= min(0.16, count / 180)
