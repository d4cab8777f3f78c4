"""Groups of sites in whole sentences, the same for terminals, logs and pages.

Names of sites and columns are users' text, so callers escape markup. People count groups from 1.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.base.names import printable
from peer.metrics.formatting import peer_names
from peer.metrics.found_groups import FoundGroups
from peer.metrics.groups import FEWEST_SITES, MOST_SITES, Answer, Grouping
from peer.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS

_DIFFER = "The sites differ beyond chance"
ANSWERS: Mapping[Answer, str] = {
    "alike": "No groups were found. In how the inputs predict the label, the sites differ no more "
    "than chance explains.",
    "few-sites": f"No groups were found. {_DIFFER}, but groups need {FEWEST_SITES} sites.",
    "many-sites": f"No groups were found. {_DIFFER}, but groups are looked for among at most "
    f"{MOST_SITES} sites.",
    "no-split": f"No groups were found. {_DIFFER}, but no division into groups of {LEAST_MEMBERS} "
    "or more explains it.",
    "dissolved": f"No groups are in use. {_DIFFER}, but too many members dropped out of the fit.",
    "declined": f"No groups are in use. {_DIFFER}, but a site declined its group, which had too "
    "few of the members that its owner has listed.",
    "groups": f"{{count}} groups were found. {_DIFFER}.",
}
MAY_BE_CHANCE = (
    "Whose networks a site averages with is no evidence of likeness: that also comes by chance."
)
ONLY_CHANCE = "No partners are listed, because among sites that are alike they come by chance."
ODD_IN_GROUP = (
    "Such a site stays in its nearest group, since sums without it would reveal its part. It can "
    "distort that group's gain and effects: check its table, or try without it."
)
_GAINS = "The common models are those of all sites. These errors are of held-out training rows."
LIKE_NOBODY = (
    "This site is like no other, as far as sums can tell: its own models fit its rows clearly "
    "better than those that it shares with others. Check whether its label and columns mean the "
    "same as theirs."
)


def answer_line(grouping: Grouping) -> str:
    """Return how a search has ended."""
    return ANSWERS[grouping.answer].format(count=len(grouping.groups))


def headline(plan: Plan, found: FoundGroups) -> str:
    """Return the answer with the odd sites, which may be all that makes the sites differ."""
    return " ".join([answer_line(found.grouping), *nobody_lines(plan, found)[:1]])


def no_answer_line(plan: Plan) -> str:
    """Return why nothing is known of groups."""
    if plan.finds_groups:
        return (
            "No test for groups is known here. It comes with the common models, which need "
            f"{LEAST_MEMBERS} sites."
        )
    if plan.has_noise:
        return "Groups are not looked for under differential privacy."
    keys = "final.groups" if plan.has_sums else "final.sums and final.groups"
    return f"Groups were not looked for. That needs {keys} in the plan."


def error_text(ratio: float) -> str:
    """Return an error that is a `ratio` of the common models': "12 % lower error"."""
    change = round(100 * (ratio - 1))
    if not change:
        return "no lower error"
    return f"{abs(change):,} % {'lower' if change < 0 else 'higher'} error"


def lines(plan: Plan, found: FoundGroups, most: int = MOST_SITES) -> list[str]:
    """Return all that a terminal says, with at `most` so many names for a group."""
    groups = [
        f"Group {number + 1} ({error_text(group.error)} than the common models): "
        f"{peer_names(plan, found.sites_of(number), most)}."
        for number, group in enumerate(found.grouping.groups)
    ]
    if groups:
        groups.append(_GAINS)
    return [answer_line(found.grouping), *groups, *column_lines(found), *nobody_lines(plan, found)]


def column_lines(found: FoundGroups) -> list[str]:
    """Return a sentence that names the columns whose effects differ, if there are any."""
    separator = "; " if any("," in name for name in found.columns) else ", "
    names = separator.join(map(printable, found.columns))
    return [f"The groups differ most in the effect of {names}."] if names else []


def nobody_lines(plan: Plan, found: FoundGroups) -> list[str]:
    """Return the sites that are like no other, if any are known, and what they do to a group."""
    odd = found.like_nobody
    if not odd:
        return []
    names = peer_names(plan, odd)
    said = [f"Like no other site, and better fitted by own models: {names}."]
    if len(odd) > 1:  # two that are alike are too few for a group
        said = [f"No shared model suits these sites, though some of them may be alike: {names}."]
    if any(found.grouping.group_of(index) is not None for index in odd):
        said.append(ODD_IN_GROUP)
    return said


def site_lines(plan: Plan, found: FoundGroups, index: int) -> list[str]:
    """Return whom one site is like, if that says more than the `answer_line`."""
    group = found.group_of(index)
    if index in found.like_nobody:
        return [LIKE_NOBODY] + ([] if group is None else [f"Its nearest group is {group + 1}."])
    if group is None:
        return []
    others = peer_names(plan, sorted({*found.sites_of(group)} - {index, *found.like_nobody}))
    likeness = f", so it is most like {others}" if others else ""
    said = [f"This site is in group {group + 1}{likeness}."]
    if found.grouping.group_of(index) is None:
        said.append("It had no part in the groups' fit, and chose the group that fits its rows.")
    return said
