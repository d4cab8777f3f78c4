"""Divides sites into groups by their bags, which are noisy, one-sided and incomplete.

[choice] Sites gather around those whom they keep and who keep them. These gatherings are then
merged until any two are clearly apart, so a doubt gives fewer groups. The bootstrap node runs this,
so it imports neither torch nor numpy.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping
from itertools import combinations
from statistics import median_low

RARELY = 0.25
"""[choice] Up to this share of the usual rate, keeping a site counts as a mistake."""
LEVEL = 0.01
"""[choice] What random bags would show more often than this is taken for chance."""
_SWEEPS = 5
"""[choice] Sites have usually stopped moving by then, but two may swap places for ever."""

_Bags = Mapping[int, set[int]]


def divide(bags: Mapping[int, Collection[int]]) -> list[list[int]]:
    """Return the groups of the sites that have these `bags`, in the order of their first sites.

    A site that stands by itself is a group of one. A site is left out if nothing is known of any
    member of its bag.
    """
    known = {site for site, bag in bags.items() if not bag or any(other in bags for other in bag)}
    company = _among(bags, {site for site in known if bags[site]})
    company = _among(company, company.keys() - _shunned(company))
    links = {site: sorted(bag) for site, bag in company.items()}
    for site, bag in company.items():
        for other in bag:
            links[other].append(site)
    group_of = {site: site for site in links if links[site]}
    _gather(links, group_of)
    while merged := _merges(company, links, group_of):
        group_of = {site: merged.get(group, group) for site, group in group_of.items()}
        _gather(links, group_of)
    alone = [[site] for site in known - group_of.keys()]
    return sorted([*map(sorted, _members(group_of).values()), *alone])


def _among(bags: Mapping[int, Collection[int]], sites: set[int]) -> _Bags:
    return {site: sites.intersection(bags[site]) - {site} for site in sorted(sites)}


def _members(group_of: Mapping[int, int]) -> dict[int, set[int]]:
    members: dict[int, set[int]] = {}
    for site, group in group_of.items():
        members.setdefault(group, set()).add(site)
    return members


def _shunned(bags: _Bags) -> set[int]:
    """Return the sites that nearly nobody keeps, unless small bags explain that."""
    kept = Counter(other for bag in bags.values() for other in bag)
    # A site is compared with those in its bag, since few keep any member of a small group.
    suspects = {
        site
        for site, bag in bags.items()
        if bag
        and kept[site] <= RARELY * median_low(kept[other] for other in bag)
        and _returned(bags, site) <= RARELY * len(bag)
    }
    others = _among(bags, bags.keys() - suspects)
    choices = sum(map(len, others.values()))
    if not choices:
        return set()
    rate = sum(_returned(others, site) for site in others) / choices
    shunned = set()
    for site in suspects:
        tries = max(len(bags[site]), choices // len(others))
        # With bags of one, somebody is often left over.
        if tries > 1 and _chance_of_at_most(kept[site], tries, rate) * len(bags) < LEVEL:
            shunned.add(site)
    return shunned


def _returned(bags: _Bags, site: int) -> int:
    """Return how many of a site's bag keep that site, too."""
    return sum(site in bags[other] for other in bags[site])


def _chance_of_at_most(hits: int, tries: int, rate: float) -> float:
    """Return the lower tail of a binomial distribution."""
    if hits >= rate * tries:
        return 1.0
    if rate == 1:
        return 0.0
    return sum(
        math.exp(_log_ways(tries, k) + k * math.log(rate) + (tries - k) * math.log1p(-rate))
        for k in range(hits + 1)
    )


def _gather(links: Mapping[int, list[int]], group_of: dict[int, int]) -> None:
    """Move each site to the group with which it has the closest ties."""
    sizes = Counter(group_of.values())
    for _ in range(_SWEEPS):
        before = group_of.copy()
        for site, own in before.items():
            sizes[own] -= 1
            counts = Counter(map(group_of.__getitem__, links[site]))
            # The number of links alone would favour large groups, and their density tiny ones.
            ties = {group: count * count / sizes[group] for group, count in counts.items()}
            group_of[site] = max(ties, key=ties.__getitem__)
            sizes[group_of[site]] += 1
        if group_of == before:
            return


def _merges(
    bags: _Bags, links: Mapping[int, list[int]], group_of: Mapping[int, int]
) -> dict[int, int]:
    """Return which group joins which: those that are not apart, and each other's closest."""
    members = _members(group_of)
    kept = Counter((group_of[site], group_of[other]) for site in group_of for other in bags[site])
    torn = set()
    for site, own in group_of.items():
        counts = Counter(map(group_of.__getitem__, links[site]))
        torn |= {(own, group) for group, count in counts.items() if 2 * count >= counts[own]}
    close = []
    for a, b in combinations(members, 2):
        sizes = len(members[a]), len(members[b])
        across = kept[a, b], kept[b, a]
        # Where preferences overlap, any border has sites on both sides that lean across it.
        overlap = (a, b) in torn and (b, a) in torn
        if overlap or not _are_apart(sizes, (kept[a, a], kept[b, b]), across):
            close.append((sum(across) / math.prod(sizes), a, b))
    merged = {}
    seen: set[int] = set()
    for _, a, b in sorted(close, reverse=True):
        if seen.isdisjoint((a, b)):
            merged[b] = a
        seen |= {a, b}
    return merged


def _are_apart(sizes: tuple[int, int], inside: tuple[int, int], across: tuple[int, int]) -> bool:
    """Tell whether two groups rarely keep each other, and chance does not explain it. `inside` and
    `across` count, for each group, the members of its bags in itself and in the other."""
    room_inside = tuple(size * (size - 1) for size in sizes)
    room_across = math.prod(sizes)
    if not all(inside):
        return False
    if inside == room_inside and not any(across):
        return True  # two pairs can give no more evidence than this
    density = min(count / room for count, room in zip(inside, room_inside, strict=True))
    if sum(across) / (2 * room_across) > RARELY * density:
        return False
    # The hypergeometric chance of these counts, times the divisions that could have been chosen.
    log_chance = _log_ways(sum(sizes), sizes[0])
    for room, own, other in zip(room_inside, inside, across, strict=True):
        log_chance += _log_ways(room, own) + _log_ways(room_across, other)
        log_chance -= _log_ways(room + room_across, own + other)
    return log_chance < math.log(LEVEL)


def _log_ways(n: int, k: int) -> float:
    return math.lgamma(n + 1) - math.lgamma(k + 1) - math.lgamma(n - k + 1)
