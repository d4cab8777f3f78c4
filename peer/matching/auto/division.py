"""Divides the sites that a peer has heard into groups, by all their evidence together.

Nothing here depends on which peer asks. So peers that have heard the same sites find the same
groups, without a server and without a vote.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from itertools import combinations
from statistics import median_low
from typing import Final, NamedTuple

import numpy as np

from peer.base.blur import VARIANCE
from peer.base.profile import Labels, Profile, Values
from peer.matching.accounts import Account
from peer.matching.auto.borders import Renaming
from peer.matching.auto.class_means import ClassMeans
from peer.matching.panm import naem

MOST_GROUPS: Final = 12
"""[choice] Of the sites that a peer hears, too few would be left for each of more groups."""
_FEWEST_UPDATES: Final = 6
"""[choice] The cosines of fewer sites fall into two heaps by chance."""
_FEWEST_MATES: Final = 4
_CLEAR_LEAD: Final = 3.0
"""[choice] Groups of so many sites or more are clear if the sites' mean lead is so many deviations
of a single site's. Any line through one heap has leads near 0, and gives about half of that."""
_OUTSIZED: Final = 10
"""[choice] A profile of over so many times the usual size is left out, since it would hide how the
others differ. Each peer's own tests judge such a site."""
_CLEARLY_ALONE: Final = math.log(1000)
"""[choice] The log odds from which on a single site is a group of its own."""
_UNEVEN: Final = 0.001
"""[choice] The level of Pearson's test at which the sites' shares of classes differ."""
_SWEEPS: Final = 10
"""Sites have usually stopped moving long before."""

Groups = list[list[int]]
"""Each group's sites, by their places among those that were heard."""
Members = frozenset[int]
Score = Callable[[Members], float]
"""Returns the log probability that some sites are a group, but for a constant."""


class Division(NamedTuple):
    """The `mates` of a peer, and the `others` in their groups. Where profiles have told, each group
    comes with the renaming that explains how it differs, if any does."""

    mates: set[int]
    others: list[tuple[set[int], Renaming | None]]


def by_class_means(accounts: Mapping[int, Account], me: int, classes: int = 0) -> Division | None:
    """Return how the profiles in some accounts divide their peers; None unless `me` has one. The
    task has so many `classes`, if that is known."""
    profiles = _comparable_profiles(accounts, me)
    if len(profiles) < 2:
        return None
    peers = [*profiles]
    groups, means = _by_profiles([*profiles.values()])
    (own,) = (group for group in groups if peers.index(me) in group)
    others = [
        ({peers[place] for place in group}, means.renaming(own, group, classes))
        for group in groups
        if group is not own
    ]
    return Division({peers[place] for place in own} - {me}, others)


def have_equal_shares(accounts: Mapping[int, Account], me: int) -> bool:
    """Tell whether the sites' profiles, if `me` has one, have about the same shares of classes."""
    from scipy.special import chdtrc

    profiles = [*_comparable_profiles(accounts, me).values()]
    if len(profiles) < 2:
        return True
    classes = sorted({c for profile in profiles for c in profile.classes})
    counts = [dict(zip(own.classes, own.counts, strict=True)) for own in profiles]
    table = np.array([[of_site.get(c, 0) for c in classes] for of_site in counts])
    expected = np.outer(table.sum(axis=1), table.sum(axis=0)) / table.sum()
    freedom = (len(profiles) - 1) * (len(classes) - 1)
    chi_squared = ((table - expected) ** 2 / (expected + VARIANCE)).sum()
    return bool(chdtrc(freedom, chi_squared) > _UNEVEN)


def _comparable_profiles(accounts: Mapping[int, Account], me: int) -> dict[int, Profile]:
    if (own := accounts[me].profile) is None:
        return {}
    given = ((j, accounts[j].profile) for j in sorted(accounts))
    alike = {j: profile for j, profile in given if profile and profile.widths == own.widths}
    largest = _OUTSIZED * median_low(profile.unit for profile in alike.values())
    usual = {j: profile for j, profile in alike.items() if profile.unit <= largest}
    return usual if me in usual else {}


def _by_profiles(profiles: Sequence[Profile]) -> tuple[Groups, ClassMeans]:
    """Return the most probable groups of the sites that have these profiles, and their means."""
    means = ClassMeans(profiles, [[*range(len(profiles))]])
    groups, score = _most_probable(means)
    # With uneven classes, a site's offset is right only once its group is about known.
    if len(first := _without_loners(groups, means, score, math.inf)) > 1:
        means = ClassMeans(profiles, first)
        groups, score = _most_probable(means)
    return _without_loners(groups, means, score, _CLEARLY_ALONE), means


def _most_probable(means: ClassMeans) -> tuple[list[Members], Score]:
    """The prior is that of the Chinese restaurant process (D. Aldous, 1985)."""

    @cache
    def score(members: Members) -> float:
        return math.lgamma(len(members)) + means.log_odds(sorted(members)) if members else 0.0

    # Sites move between the groups of each stage, since an early merger may have been wrong.
    stages = [_after_moves(groups, score) for groups in _mergers(len(means.means), score)]
    return max(reversed(stages), key=lambda stage: sum(map(score, stage))), score


def _mergers(count: int, score: Score) -> Iterator[list[Members]]:
    """Merge the sites pair by pair until one group is left, and yield the last stages."""

    def gain(pair: tuple[Members, Members]) -> float:
        return score(pair[0] | pair[1]) - score(pair[0]) - score(pair[1])

    groups = [frozenset([site]) for site in range(count)]
    while len(groups) > 1:
        pair = max(combinations(groups, 2), key=gain)
        groups = [group for group in groups if group not in pair] + [pair[0] | pair[1]]
        if len(groups) <= MOST_GROUPS:
            yield groups


def _after_moves(groups: list[Members], score: Score) -> list[Members]:
    """Return the groups after each site has moved to the one that suits it best."""
    sites = sorted(site for group in groups for site in group)
    for _ in range(_SWEEPS):
        before = groups
        for site in sites:
            groups = _joined([group - {site} for group in groups], site, score)
        if groups == before:
            break
    return [group for group in groups if group]


def _joined(groups: list[Members], site: int, score: Score) -> list[Members]:
    """Return the groups with a further site in the one that suits it best."""
    best = np.argmax([score(group | {site}) - score(group) for group in groups])
    return [group | {site} if place == best else group for place, group in enumerate(groups)]


def _without_loners(groups: list[Members], means: ClassMeans, score: Score, odds: float) -> Groups:
    """Let each site that is by itself join a group, unless it has other labels than that one or is
    unlike it by these log `odds`. One site's noise has heavier tails than the model's."""
    for (site,) in [group for group in groups if len(group) == 1]:
        others = [group for group in groups if group != {site}]
        joined = _joined(others, site, score) if len(others) < len(groups) else groups
        company = next(group for group in joined if site in group) - {site}
        is_near = sum(map(score, groups)) - sum(map(score, joined)) < odds
        if is_near and means.renaming([site], sorted(company)) is None:
            groups = joined
    return sorted(map(sorted, groups))


def by_updates(accounts: Mapping[int, Account], me: int) -> Division | None:
    """Return how the updates in some accounts divide their peers; None if they do not.

    Updates are taken from their mean. Unless their cosines fall into clear heaps, the sites differ
    by degrees, as with skewed classes, and are one group.
    """
    if (own := accounts[me].update) is None:
        return None
    given = ((j, accounts[j].update) for j in sorted(accounts))
    updates = {j: update for j, update in given if update is not None and update.size == own.size}
    if len(updates) < _FEWEST_UPDATES:
        return None
    directions = _normalised(np.array([*updates.values()], np.float64))
    directions = _normalised(directions - directions.mean(axis=0))
    numbers = _by_pairs(directions)
    if numbers is None and (numbers := _by_leads(directions)) is None:
        return None
    peers = np.array([*updates])
    groups = [{*peers[numbers == number].tolist()} for number in np.unique(numbers)]
    # One site has no evidence to add up, so it is left to each peer's own tests.
    groups = [group for group in groups if len(group) > 1]
    mates = next((group - {me} for group in groups if me in group), None)
    others = [group for group in groups if me not in group][:MOST_GROUPS]
    return None if mates is None else Division(mates, [(group, None) for group in others])


def _by_pairs(directions: Values) -> Labels | None:
    """Return the groups [m] of some `directions` [m, d], if NAEM's two Gaussians on the cosines of
    all pairs hardly overlap. That finds small groups, but only in a strong conflict."""
    y = (directions @ directions.T)[np.triu_indices(len(directions), 1)]
    separation = naem.fit_two_gaussians(y, initial=y > y.mean())
    if not separation.separated:
        return None
    from scipy.cluster.hierarchy import fcluster, linkage  # it is large, and most fleets agree

    border = (y[separation.same].min() + y[~separation.same].max()) / 2
    return np.asarray(fcluster(linkage((1 - y).clip(0), "average"), 1 - border, "distance"))


def _by_leads(directions: Values) -> Labels | None:
    """Return the groups [m] of some `directions` [m, d], if the sites are clearly nearer to their
    own group than to the next. The mean cosine with a whole group has less noise than a pair's."""
    if len(directions) < 2 * _FEWEST_MATES:
        return None
    from scipy.cluster.hierarchy import cut_tree, linkage

    cosines = directions @ directions.T
    np.fill_diagonal(cosines, 0.0)
    counts = range(len(directions) // _FEWEST_MATES, 1, -1)
    best, clearest = None, _CLEAR_LEAD
    for numbers in cut_tree(linkage(directions, "ward"), counts).T:
        is_member = numbers[:, None] == np.unique(numbers)
        sizes = is_member.sum(axis=0)
        if sizes.min() < _FEWEST_MATES:
            continue
        means = cosines @ is_member / (sizes - is_member)
        leads = means[is_member] - np.where(is_member, -np.inf, means).max(axis=1)
        if (clarity := leads.mean() / max(leads.std(ddof=1), 1e-12)) > clearest:
            best, clearest = numbers, clarity
    return best


def _normalised(rows: Values) -> Values:
    return np.asarray(rows / np.linalg.norm(rows, axis=1, keepdims=True).clip(1e-300))
