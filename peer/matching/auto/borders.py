"""The other groups that a peer knows of, and the test by which many sites decide on a border.

A division of `peer.matching.auto.division` only opens a border on trial. One round of training
shows little of a conflict, but a few rounds apart do. So each site on either side then measures
whether the border helps it, and all add up these findings (S. Stouffer et al., 1949). A border that
does not pay is gone when the trial ends.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from statistics import NormalDist, fmean
from typing import Any, Final, Literal, Self

from peer.matching.accounts import Account
from peer.matching.auto.harm import LEAVING, STAYING
from peer.matching.base import MatcherSettings
from peer.matching.selection import check_keys, read_count, read_peers

_CONFIRMING: Final = NormalDist().inv_cdf(1 - LEAVING)
_PROMISING: Final = NormalDist().inv_cdf(1 - STAYING)
_CLEAR_MAJORITY: Final = 0.75
"""[choice] A peer belongs to the group that has this share of the mates that it names."""

UNMATCHED: Final = -1
Renaming = dict[int, int]
"""For some of a site's classes, the label that another group gives to the same samples, or
`UNMATCHED` if that is not known. All other classes have the same label in both."""
Difference = Literal["labels", "inputs"]


@dataclass(eq=False)
class Group:
    """Some peers beyond a border, and what seems to `differ` there, if that is known.

    With a `renaming`, their networks are of use as a whole. Without, they may give their bodies
    until round `shares_until`. The border is on trial until round `trial_until`; 0 once it pays.
    """

    members: set[int]
    trial_until: int
    shares_until: int
    differ: Difference | None = None
    renaming: Renaming | None = None

    def state(self) -> dict[str, Any]:
        """Return the group, JSON-able."""
        pairs = None if self.renaming is None else sorted(map(list, self.renaming.items()))
        return vars(self) | {"members": sorted(self.members), "renaming": pairs}

    @classmethod
    def restored(cls, state: Mapping[str, Any], settings: MatcherSettings) -> Self:
        """Return the group of a `state`. Raises ValueError when it is none."""
        check_keys(state, "members", "trial_until", "shares_until", "differ", "renaming")
        rounds = read_count(state["trial_until"]), read_count(state["shares_until"])
        renaming = None if state["renaming"] is None else dict(state["renaming"])
        return cls({*read_peers(state["members"], settings)}, *rounds, state["differ"], renaming)


class Borders:
    """The `groups` beyond a peer's borders. No peer is in two of them, and none is empty."""

    def __init__(self, groups: Iterable[Group] = ()) -> None:
        self.groups = [*groups]

    @property
    def members(self) -> set[int]:
        """The peers of all these groups."""
        return {j for group in self.groups for j in group.members}

    @property
    def renamings(self) -> dict[int, Renaming]:
        """The renaming of each peer that has one."""
        return {j: group.renaming for group in self.groups if group.renaming for j in group.members}

    @property
    def is_on_trial(self) -> bool:
        """Whether some border is."""
        return any(group.trial_until for group in self.groups)

    def donors(self, t: int) -> set[int]:
        """Return the peers that give only their bodies in round t."""
        sharing = [group for group in self.groups if not group.renaming and t <= group.shares_until]
        return {j for group in sharing for j in group.members}

    def forget(self, peers: Collection[int]) -> None:
        """Take some peers out of their groups."""
        for group in self.groups:
            group.members.difference_update(peers)
        self.groups = [group for group in self.groups if group.members]

    def place(self, accounts: Mapping[int, Account], own: set[int]) -> set[int]:
        """Put each peer into the group of the mates that it names. Return those who thus belong to
        the peer's `own` group, which includes the peer itself."""
        group_of = self._group_of(own)
        majorities = {j: _majority(account.mates, group_of) for j, account in accounts.items()}
        moves = {j: groups[0] for j, groups in majorities.items() if groups}
        for group in self.groups:
            group.members.difference_update(moves)
            group.members.update(j for j, chosen in moves.items() if chosen is group)
        self.forget(())
        return {j for j, group in moves.items() if group is None}

    def judge(
        self, t: int, accounts: Mapping[int, Account], own: set[int], *, grace: int, reviews: bool
    ) -> None:
        """Confirm or drop borders by the findings in the `accounts` of round t. A promising trial
        may take `grace` more rounds. A round that `reviews` drops the borders that no longer pay.

        A border pays if both sides together gain. A side that is outnumbered two to one may also
        decide by itself, since the others hardly feel it. Where inputs differ a little, no single
        border may have enough evidence. If all together have, or one of them has had, it is enough
        for each that its sites gain at all.
        """
        findings = self._findings(accounts, own)
        plain = [group for group in self.groups if group.trial_until and not group.renaming]
        confirmed = (group for group in self.groups if not group.trial_until)
        has_one_paid = any(group.differ == "inputs" for group in confirmed)
        do_all_pay = has_one_paid or _pooled(findings[group] for group in plain) >= _CONFIRMING
        for group in self.groups:
            of_both = _pooled([findings[group]])
            few, many = sorted((own, group.members), key=len)
            of_few = {j: z for j, z in findings[group].items() if j in few}
            z = max(of_both, _pooled([of_few])) if 2 * len(few) <= len(many) else of_both
            if z >= _CONFIRMING or (do_all_pay and group in plain and of_both > 0):
                group.trial_until = 0
                continue
            last = group.trial_until + grace * (z >= _PROMISING)
            if group.renaming:
                is_refuted = of_both <= -_CONFIRMING
            else:
                is_refuted = reviews and not group.trial_until and z <= -_PROMISING
            if is_refuted or (group.trial_until and t >= last):
                group.members.clear()
        self.forget(())

    def cross(self, group: Group, mates: set[int]) -> None:
        """Let the peer join a `group`, and leave its `mates` beyond that border."""
        joined = group.renaming
        for other in self.groups:
            theirs = {} if other is group else other.renaming
            other.renaming = None if None in (joined, theirs) else _seen_from(joined, theirs)
        group.members = mates
        self.forget(())

    def _findings(
        self, accounts: Mapping[int, Account], own: set[int]
    ) -> dict[Group, dict[int, float]]:
        """Return for each border the z of every site on either side that has tested it."""
        group_of = self._group_of(own)
        findings: dict[Group, dict[int, float]] = {group: {} for group in self.groups}
        for j in accounts.keys() & group_of.keys():
            for members, z in accounts[j].findings:
                for tested in _majority(members, group_of):
                    sides = {group_of[j], tested}
                    if None in sides and (beyond := tested or group_of[j]):
                        findings[beyond][j] = z
        return findings

    def _group_of(self, own: set[int]) -> dict[int, Group | None]:
        """Return the group of each peer that has one; None stands for the peer's `own`."""
        return dict.fromkeys(own) | {j: group for group in self.groups for j in group.members}


def _majority(peers: Collection[int], group_of: Mapping[int, Group | None]) -> list[Group | None]:
    """Return the one group that clearly most of some peers are known to be in, or nothing."""
    counts = Counter(group_of[j] for j in peers if j in group_of)
    least = max(min(2, len(peers)), _CLEAR_MAJORITY * counts.total())
    return [group for group, count in counts.items() if count >= least]


def _pooled(findings: Iterable[Mapping[int, float]]) -> float:
    """Return the z of some borders' findings together. Those of one site count as one, since they
    come of the same samples."""
    of_sites: dict[int, list[float]] = {}
    for of_border in findings:
        for j, z in of_border.items():
            of_sites.setdefault(j, []).append(z)
    return math.fsum(map(fmean, of_sites.values())) / math.sqrt(len(of_sites) or 1)


def _seen_from(joined: Renaming | None, theirs: Renaming | None) -> Renaming | None:
    """Return the renaming `theirs` as a group sees it whose own renaming is `joined`."""
    assert joined is not None and theirs is not None
    classes = {*joined, *joined.values(), *theirs} - {UNMATCHED}
    renaming = dict.fromkeys(classes, UNMATCHED)
    renaming |= {joined.get(c, c): theirs.get(c, c) for c in classes}
    return {c: other for c, other in renaming.items() if c not in (other, UNMATCHED)} or None
