"""How a peer of `auto` uses the evidence of many sites, without a server.

These are PANM's two stages, with whole groups in the place of single peers.

1. In stage 1 the peer hears a random draw of accounts, and divides their sites: in round 1 by their
   profiles, and after the early rounds by their updates. Each border then goes on trial.
2. From then on it hears accounts in every search, those of strangers first. A stranger joins the
   group of the mates that it names, so the bag grows to the whole group.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from peer.base.rng import Purpose, generator
from peer.matching.abilities import Descriptions
from peer.matching.accounts import HEARD, MOST_FINDINGS, NAMED, Account, Finding
from peer.matching.auto.borders import Borders, Difference, Group, Renaming
from peer.matching.auto.division import by_class_means, by_updates, have_equal_shares
from peer.matching.auto.harm import Harm
from peer.matching.base import MatcherSettings
from peer.matching.indices import Without, among
from peer.matching.selection import check_keys, draw, read_peers

_EARLY: Final = 0.6
_LEAST_EARLY: Final = 4
"""[choice] The share of stage 1, and the least number of rounds, in which every round searches.
Conflicts show best before a network has learned its samples by heart."""
_COMMON_BODY: Final = 0.6
"""[choice] The share of the rounds in which bodies are shared beyond the bag. The rest is left for
what only the group's inputs have."""


def early_rounds(settings: MatcherSettings) -> int:
    """Return the number of the first rounds, which all search. A trial lasts as long."""
    return int(max(_LEAST_EARLY, _EARLY * settings.t1))


def last_common_body(settings: MatcherSettings) -> int:
    """Return the last round in which bodies are shared beyond the bag."""
    return int(_COMMON_BODY * settings.rounds)


class Conference:
    """A peer's `borders`, and its part in finding them. `mates` are the others of its group."""

    def __init__(self, settings: MatcherSettings) -> None:
        self._settings = settings
        self.borders = Borders()
        self._own = Account(0)  # of this round
        self._classes = 0  # as in `Descriptions`, in round 1
        self._findings: list[Finding] = []
        self.has_compared_classes = False
        self._needs_updates = True
        self._updates: list[float] = []  # their sum over the early rounds

    @property
    def differ(self) -> str | None:
        """What seems to differ at the borders that pay: "labels", "inputs" or "both"; if known."""
        paying = (group for group in self.borders.groups if not group.trial_until)
        found = {group.differ for group in paying if group.differ}
        return "both" if len(found) > 1 else next(iter(found), None)

    def conferees(
        self, t: int, known: Sequence[int], placed: Collection[int], rng: np.random.Generator
    ) -> list[int]:
        """Return whom of the `known` peers to hear in round t. Those that are neither `placed` nor
        beyond a border are strangers."""
        beyond = self.borders.members
        if self._divides(t):
            return draw(Without(known, beyond), HEARD, rng)
        if not beyond:
            return []
        strangers = Without(known, {*placed, *beyond})
        if not (self._findings or strangers or self.borders.is_on_trial or self._is_due(t)):
            return []
        heard = draw(strangers, HEARD, rng)
        return sorted(heard + draw(Without(known, heard), HEARD - len(heard), rng))

    def account(self, t: int, mates: Collection[int], site: Descriptions) -> Account:
        """Return what the peer tells in round t."""
        named = self._some(mates, t) if self.borders.groups else ()
        profile = site.profile() if t == 1 and self._divides(t) else None
        self._classes = site.classes() if t == 1 else 0
        if self._classes and profile is None:  # the update of so few samples shows just these
            self._needs_updates = False
        update = self._sum_of_updates(t, site)
        told = update if self._divides(t) else None
        self._own = Account(t, profile, told, named, tuple(self._findings))
        return self._own

    def _sum_of_updates(self, t: int, site: Descriptions) -> npt.NDArray[np.float16] | None:
        """Add the update of an early round t to those before, and return the sum as an account has
        it. A conflict pulls the same way in every round, and the noise of the batches does not."""
        last = early_rounds(self._settings) + 1
        before, self._updates = self._updates, []
        if not self._needs_updates or t > last or (update := site.update()) is None:
            return None
        total = update.astype(np.float64) + (before if len(before) == update.size else 0.0)
        if t < last:
            self._updates = total.tolist()
        return (total / (np.abs(total).max() or 1.0)).astype(np.float16)

    def confer(self, t: int, others: Mapping[int, Account], mates: Collection[int]) -> set[int]:
        """Renew the borders by the `others`' accounts of round t. Return those who are mates."""
        me = self._settings.index
        accounts = {**others, me: self._own}
        self._findings = []
        found: set[int] = set()
        if self.borders.groups:
            found = self.borders.place(others, {me, *mates})
            before = self.borders.members
            own = {me, *mates, *found} - before
            grace, reviews = early_rounds(self._settings), self._reviews(t - 1)
            self.borders.judge(t, accounts, own, grace=grace, reviews=reviews)
            found |= before - self.borders.members
        if self._divides(t):
            beyond = self.borders.members
            current = {j: own for j, own in accounts.items() if own.t == t and j not in beyond}
            found |= self._divide(t, current)
        return found

    def _divide(self, t: int, accounts: Mapping[int, Account]) -> set[int]:
        """Open the borders that the accounts show, and return the peers on this side of them."""
        s = self._settings
        division = by_class_means(accounts, s.index, self._classes)
        classes = 0 if division is None else self._classes
        if division is not None:
            self.has_compared_classes = True
            # Where the shares of classes differ, updates are alike by these shares.
            self._needs_updates = not division.others and have_equal_shares(accounts, s.index)
        if (division := division or by_updates(accounts, s.index)) is None or not division.others:
            return set()
        for members, renaming in division.others:
            self.borders.groups.append(self._on_trial(t, members, renaming, classes))
        return division.mates

    def _on_trial(
        self, t: int, members: set[int], renaming: Renaming | None, classes: int
    ) -> Group:
        """Return a group that round t has found. `classes` is as in `Descriptions`.

        [choice] Other inputs need another body, so these groups share theirs only in stage 1.
        """
        s = self._settings
        differ: Difference | None = "labels" if renaming else "inputs" if classes else None
        shares_until = min(s.t1 if differ == "inputs" else s.rounds, last_common_body(s))
        usable = renaming if classes > 1 else None
        return Group(members, t + early_rounds(s) - 1, shares_until, differ, usable)

    def test(
        self, t: int, heard: Sequence[int], harm: Harm, mates: Collection[int]
    ) -> set[int] | None:
        """Make this site's findings on the networks that it has `heard` in round t. If its samples
        show that it belongs to another group, cross that border, and return the new mates."""
        near = [j for j in heard if j in mates]
        for group in self.borders.groups:
            if not (far := [j for j in heard if j in group.members]):
                continue
            if not group.trial_until and _suits_better(group, far, mates, harm):
                joined = {*group.members}
                self.borders.cross(group, {*mates})
                self._findings = []
                return joined
            if (z := self._finding(t, group, far, near, harm)) is not None:
                self._findings.append(Finding(self._some(group.members, t), z))
        del self._findings[MOST_FINDINGS:]
        donors = among(heard, sorted(self.borders.donors(t)))
        if donors and harm.of_bodies(donors, near):
            self.end_sharing(donors)
        return None

    def _finding(
        self, t: int, group: Group, far: Sequence[int], near: Sequence[int], harm: Harm
    ) -> float | None:
        """Return the z of a border, if round t tests it.

        A border that pays is tested for ever, since data change. Real sites also differ most while
        the network knows little. So from the end of stage 1 on, a group that shares no head must
        still do much harm.
        """
        if group.trial_until:
            return harm.of_their_labels(far) if group.renaming else harm.of_merging(far, near)
        if group.renaming:
            return harm.of_their_labels(far) if self._is_due(t) else None
        return harm.of_group(far, near) if self._reviews(t) else None

    def end_sharing(self, donors: Collection[int]) -> None:
        """Take no more bodies from the groups of these peers."""
        for group in self.borders.groups:
            if not group.members.isdisjoint(donors):
                group.shares_until = 0

    def _divides(self, t: int) -> bool:
        """Tell whether round t looks for borders, for which the rounds must leave a trial."""
        early = early_rounds(self._settings)
        is_second = t == early + 1 and self._needs_updates
        return (t == 1 or is_second) and t + _LEAST_EARLY - 1 <= self._settings.rounds

    def _is_due(self, t: int) -> bool:
        return t % self._settings.tau == 0

    def _reviews(self, t: int) -> bool:
        return self._is_due(t) and t >= self._settings.t1

    def _some(self, peers: Iterable[int], t: int) -> tuple[int, ...]:
        s = self._settings
        return tuple(draw(peers, NAMED, generator(s.seed, Purpose.NAMED, index=s.index, t=t)))

    def state(self) -> dict[str, Any]:
        """Return what must survive a restart, JSON-able."""
        return {
            "groups": [group.state() for group in self.borders.groups],
            "findings": [[[*members], z] for members, z in self._findings],
            "compared_classes": self.has_compared_classes,
            "needs_updates": self._needs_updates,
            "updates": self._updates,
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is something else."""
        check_keys(state, "groups", "findings", "compared_classes", "needs_updates", "updates")
        s = self._settings
        self.borders = Borders(Group.restored(group, s) for group in state["groups"])
        self._findings = [
            Finding(tuple(read_peers(members, s)), float(z)) for members, z in state["findings"]
        ]
        self.has_compared_classes = bool(state["compared_classes"])
        self._needs_updates = bool(state["needs_updates"])
        self._updates = [*map(float, state["updates"])]


def _suits_better(group: Group, far: Sequence[int], mates: Collection[int], harm: Harm) -> bool:
    """Tell whether a site belongs to a group, of which it has heard the peers `far`.

    That the group's networks are better than those of its `mates` is no reason, since one group may
    just have learned faster. The site's own search must have left all of these first.
    """
    if group.renaming:
        return harm.prefers_their_labels(far)
    return not mates and harm.prefers_company(far)
