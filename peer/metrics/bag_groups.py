"""Which sites learn together, for data that have no groups from sums.

Status, reports and `simulate_sites` all ask `groups_of_bags`. Names are users' text, so callers
escape markup. Imports neither torch nor numpy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import combinations, product
from statistics import median_low
from typing import Any, NamedTuple

from peer.metrics.bag_division import divide
from peer.metrics.difference_text import change, error_text, overall_measure
from peer.metrics.formatting import peer_names
from peer.metrics.groups import MOST_SITES
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import federation_verdict
from peer.plan import Plan

_LAG = 2
"""[choice] The rounds by which a running device may be behind the others."""
_FIRST_SEARCH = 2
"""The round by which `auto` has surely tested for groups."""
_BLIND = frozenset({"fedavg", "ditto", "dpsgd", "epidemic"})
"""Beside the baselines, these methods choose partners without looking at them."""
_DIFFERENCES = {
    "labels": "Their labels seem to differ: the same inputs get other labels.",
    "inputs": "Their inputs seem to differ: no renaming of labels explains the groups.",
    "both": "Some seem to differ in their labels, and some in their inputs.",
}
_UNEXPLAINED = "They may differ in their labels, their inputs, or only their shares of classes."


class LastBag(NamedTuple):
    """The `members` of a `site`'s bag after round `t`, and those that it has set `apart` by a test,
    if it tells them. A site that `is_away` does not take part in the rounds now.
    It may tell what seems to `differ` between the groups."""

    site: int
    t: int
    members: tuple[int, ...]
    apart: tuple[int, ...] | None = None
    is_away: bool = False
    differ: str | None = None

    def rejects(self, other: LastBag) -> bool:
        """Tell whether the site has looked at another one, and does not keep it.

        A bag also lacks those who were absent. So without `apart`, only sites that ran can count.
        """
        if self.apart is not None:
            return other.site in self.apart
        have_met = not (self.is_away or other.is_away) and other.t >= self.t
        return have_met and other.site not in self.members


@dataclass(frozen=True)
class BagGroups:
    """The groups of sites that a method has formed of the peers' bags."""

    method: str
    """The method that has formed the groups."""
    by_gain: bool
    """Whether it has tested that they pay."""
    groups: tuple[tuple[int, ...], ...]
    """The sites of each group; a site in no group has a list of its own."""
    differ: str | None = None
    """What seems to set the groups apart: `labels`, `inputs` or `both`; null if that is unknown."""
    gains: tuple[str | None, ...] = ()
    """For each group that pays, the verdict of its sites in words; null where it has none."""

    def to_json(self) -> dict[str, Any]:
        """Return `learn_together` of `status --json`. Sites are indices."""
        return vars(self) | {"groups": [*map(list, self.groups)], "gains": [*self.gains]}

    @property
    def answer(self) -> str:
        """What was found, and how far it can be trusted."""
        if len(self.groups) == 1 and self.differ:
            return f"The sites form no clear groups, but most keep apart from some. {self._cause}"
        if len(self.groups) == 1 and self.by_gain:
            return f"No conflict was found among the {len(self.groups[0])} sites."
        if len(self.groups) == 1:
            return f"{self.method} formed no clear groups. It does not test whether any would pay."
        alone = sum(len(group) == 1 for group in self.groups)
        count = len(self.groups) - alone
        division = "1 group" if count == 1 else f"{count or 'no'} groups"
        if alone:
            division += ", with "
            division += "1 site by itself" if alone == 1 else f"{alone} sites by themselves"
        if self.by_gain:
            return f"By the sites' own samples, it pays to form {division}."
        return f"{self.method} formed {division}. It does not test whether that pays."

    @property
    def _cause(self) -> str:
        return _DIFFERENCES.get(self.differ or "", _UNEXPLAINED)

    def lines(self, plan: Plan, most: int = MOST_SITES) -> list[str]:
        """Return the `answer` and the groups, with at `most` so many names for each."""
        said = [self.answer]
        if len(self.groups) == 1:
            return said
        together = [group for group in self.groups if len(group) > 1]
        for number, group in enumerate(together, start=1):
            said.append(f"Group {number}: {peer_names(plan, group, most)}.")
        if alone := [group[0] for group in self.groups if len(group) == 1]:
            heading = "Like no other site" if self.by_gain else "In no group"
            said.append(f"{heading}: {peer_names(plan, alone, most)}.")
        if self.by_gain:
            sharing = " Where it helps, the groups still share weights." if self.differ else ""
            said.append(self._cause + sharing)
        gain_of = dict(zip(self.groups, self.gains, strict=False))
        numbered = enumerate(map(gain_of.get, together), start=1)
        if gains := [f"group {number} is {gain}" for number, gain in numbered if gain]:
            said.append(f"Against training alone, {', '.join(gains)}.")
        return said


def forms_groups(plan: Plan) -> bool:
    """Tell whether the plan's method matches or clusters the sites."""
    return not (plan.by_sums or plan.traits.matcher == "rivals.baselines" or plan.method in _BLIND)


def shows_bag_groups(plan: Plan) -> bool:
    """Tell whether a run is of a user's module on other data than tables, whose test is by sums."""
    return (plan.tailored or plan.model == "custom") and not plan.table.labels


def groups_of_bags(
    plan: Plan, bags: Iterable[LastBag], verdicts: Mapping[int, Verdict] | None = None
) -> BagGroups | None:
    """Return the groups; None if the method forms none, until two sites have a usable model, or
    while nobody has looked whether two of the groups belong together. `verdicts` are by site."""
    first = max(plan.rounds, _FIRST_SEARCH) if plan.groups_by_gain else plan.rounds
    of_site = verdicts or {}
    settled = sorted(_as_ended(plan, bag, of_site.get(bag.site)) for bag in bags if bag.t >= first)
    if not settled or not forms_groups(plan):
        return None
    # Nobody keeps a device that has been away, and that says nothing of its data.
    oldest = median_low(bag.t for bag in settled) - _LAG
    groups = _divided(tuple(bag for bag in settled if bag.t >= oldest))
    if sum(map(len, groups)) < 2:
        return None
    if not plan.groups_by_gain:
        return BagGroups(plan.method, plan.groups_by_gain, groups)
    told = Counter(bag.differ for bag in settled if bag.differ in _DIFFERENCES)
    differ = told.most_common(1)[0][0] if told else None
    if len(groups) == 1:  # sites can confirm borders and still disagree on where these run
        has_borders = 2 * told.total() > len(settled)
        return BagGroups(plan.method, plan.groups_by_gain, groups, differ if has_borders else None)
    gains = tuple(_gain([of_site[i] for i in group if i in of_site]) for group in groups)
    return BagGroups(plan.method, plan.groups_by_gain, groups, differ, gains)


def _as_ended(plan: Plan, bag: LastBag, verdict: Verdict | None) -> LastBag:
    """Without validation samples a site never leaves all partners. But if it has ended with only
    its model alone, it keeps none of them."""
    if not plan.groups_by_gain or verdict is None:
        return bag
    # A site that keeps the module which it has brought has shown no conflict.
    has_fallen_back = verdict.is_own_only and "network" in verdict.parts
    return bag._replace(members=()) if has_fallen_back else bag


def _gain(verdicts: Sequence[Verdict]) -> str | None:
    """Return how a group's sites together do against training alone, such as "12 % better in
    Brier score"."""
    figures = federation_verdict(verdicts)
    if figures is None or figures["difference"] is None:
        return None
    if figures["outcome"] not in ("gain", "loss"):
        return "not clearly better or worse"
    if figures["measure"] == "evaluate":
        word = "better" if figures["outcome"] == "gain" else "worse"
        return f"{word} by {error_text(abs(figures['difference']))}"
    return f"{change(figures)} in {overall_measure(figures['measure'])}"


@lru_cache(maxsize=4)  # a page asks at every redraw
def _divided(bags: tuple[LastBag, ...]) -> tuple[tuple[int, ...], ...]:
    """Return the groups, or none at all if some division between them rests on no look."""
    of_site = {bag.site: bag for bag in bags}
    groups = [
        [of_site[site] for site in group]
        for group in divide({bag.site: bag.members for bag in bags})
    ]
    # Where only an absence has parted two groups, one of them still keeps the other.
    while tied := next((pair for pair in _untested(groups) if _are_tied(*pair)), None):
        groups.remove(tied[1])
        tied[0].extend(tied[1])
    if any(_untested(groups)):
        return ()
    return tuple(tuple(sorted(bag.site for bag in group)) for group in groups)


def _untested(groups: list[list[LastBag]]) -> Iterator[tuple[list[LastBag], list[LastBag]]]:
    """Yield the pairs of groups in which no site has rejected one of the other group."""
    for one, other in combinations(groups, 2):
        if not any(a.rejects(b) or b.rejects(a) for a, b in product(one, other)):
            yield one, other


def _are_tied(one: list[LastBag], other: list[LastBag]) -> bool:
    return any(a.site in b.members or b.site in a.members for a, b in product(one, other))
