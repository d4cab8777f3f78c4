"""`auto`: PANM behind a gate that lets a peer leave others only on evidence.

Real devices all differ, and most of them gain from one another all the same. So similarities only
propose whom to leave, and tests decide. What remains is the peer's bag. The others may still share
the body of the network, while the head, its last layer, is averaged within the bag.

Evidence comes in two ways. `peer.matching.auto.conference` adds up that of many sites, and so finds
groups that no single site could show. The peer's own search, which is in this file, finds what one
site can show by itself, such as a broken device, and trusts nobody's word. There, NSMC and NAEM
propose by cosines, and a test of `peer.matching.auto.harm` must show harm. Only a test lets such a
peer back in. Losses would cost a forward pass for each network, and would propose by the very
samples that then test the proposal.

Sites of one distribution should be reported as groups in at most 5 % of the runs, which
`real_devices.py --deal` in docs/research/repeat measures.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from statistics import median
from typing import Any, ClassVar

import numpy as np

from peer.matching.abilities import Descriptions, Networks
from peer.matching.accounts import Account
from peer.matching.auto.circles import circle
from peer.matching.auto.conference import Conference, early_rounds, last_common_body
from peer.matching.auto.geometry import Geometry
from peer.matching.auto.harm import OUTNUMBERED, Harm, blown_up
from peer.matching.base import Choice, Matcher, MatcherSettings, PulledModels
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import Without, among
from peer.matching.panm import naem, nsmc
from peer.matching.panm.matcher import PanmGrad
from peer.matching.registry import method
from peer.matching.selection import check_keys, draw, read_count, read_peers

DONORS = 2
"""[choice] The least number of peers outside the bag whose bodies a round takes, if they help."""


@method("auto")
def auto(settings: MatcherSettings) -> Matcher:
    """Return the matcher; with privacy PANM-Grad, as epsilon covers neither accounts nor tests."""
    return PanmGrad(settings) if settings.private else GatedPanm(settings)


class GatedPanm(BaseMatcher):
    """Averages within a circle of k others a round. A search hears l more, and renews the bag.
    In stage 1, NSMC chooses whom it hears.

    It is a `GroupingMatcher`. The notes have the `stage`, and `alone` where the peer conflicts with
    all that it has heard. They say what seems to `differ` between the groups, if that is known.
    """

    merges_bag: ClassVar[bool] = True

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._conference = Conference(settings)
        self._bag: set[int] = set()  # those whose whole networks count, also after renaming
        self._apart: set[int] = set()  # those that the peer's own search has left
        self._donors: set[int] = set()  # those of them whose bodies help
        self._refused: set[int] = set()  # those of them that only the gate or their norm keeps out
        self._nearest: list[int] = []  # NSMC's N_i: the k most similar of the last search
        self._is_unsettled = False  # whether the last search has changed the bag
        self._rounds_alone = 0  # those in which it wanted nothing of anybody
        self._damping: dict[int, float] = {}
        self._t = 0
        self._searches = False

    def search_next(self) -> None:
        """Search in the next round. A peer that has missed rounds may not know of the groups."""
        self._is_unsettled = True

    def conferees(self, t: int, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """See `GroupingMatcher`."""
        return self._conference.conferees(t, known, self._bag | self._apart, rng)

    def account(self, t: int, site: Descriptions) -> Account:
        """See `GroupingMatcher`."""
        return self._conference.account(t, self.bag, site)

    def confer(self, t: int, accounts: Mapping[int, Account]) -> None:
        """See `GroupingMatcher`."""
        self._take_placed(self._conference.confer(t, accounts, self.bag))

    def _take_placed(self, mates: set[int]) -> None:
        """Renew the bag after the conference has changed its borders, and found these `mates`."""
        borders = self._conference.borders
        self._bag = (self._bag | mates | borders.members) - self._beyond - self._apart

    def choose(self, now: Round) -> list[int]:
        """Return the peers whose networks are pulled; `weigh` decides which of them count."""
        s, borders = self._settings, self._conference.borders
        self._t = now.t
        untried = Without(now.known, self._bag | self.apart)
        is_unsettled = self._is_unsettled or borders.is_on_trial or bool(self.apart and untried)
        is_due = now.t % s.tau == 0 and now.t != s.rounds
        self._searches = self._is_early or is_unsettled or is_due
        if not self._shares_bodies:
            self._donors = set()
        if self._searches and now.t <= s.t1 and not borders.groups:
            return nsmc.candidates(now.known, self._nearest, s.l, now.rng)
        merges = self._ends_period
        if not self.apart:
            return circle(s, now.t, now.known, s.k + s.l if self._searches or merges else s.k)
        members = among(sorted(self._bag), now.known)
        if not self._searches:
            pulled = circle(s, now.t, members, s.k + s.l if merges else s.k)
            count = min(max(DONORS, s.k - len(pulled)), s.k + s.l - len(pulled))
            return sorted(pulled + draw(among(self._all_donors, now.known), count, now.rng))
        # A member may have slipped through, so half of a search is for the members.
        pulled = circle(s, now.t, members, max(s.k, (s.k + s.l) // 2))
        # Strangers wait during a trial: the conference places them better than one site can.
        first = among(borders.members - {*pulled}, now.known) if borders.is_on_trial else untried
        pulled += draw(first, s.k + s.l - len(pulled), now.rng)
        tried = among((self._bag | self.apart) - {*pulled}, now.known)
        return sorted(pulled + draw(tried, s.k + s.l - len(pulled), now.rng))

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:  # noqa: ARG002
        """Return the peers to average with. Those outside the bag give only their bodies."""
        me = self._settings.index
        refused = [*pulled.refused, *blown_up(pulled, me)]
        beyond = self._beyond
        # A gate refuses the heads of other groups, which is no news of them.
        broken = [j for j in refused if j not in beyond or j not in pulled.refused]
        self._refused.update(j for j in broken if j not in self._apart)
        self._sort(broken, bag=[], donors=[])
        heard = [j for j in pulled.accepted if j not in refused]
        self._damping = {}
        has_crossed = False
        if heard:
            pulled = pulled._replace(accepted=heard)
            geometry = self._geometry(pulled)
            self._damping = _damping(geometry, Networks.of(pulled).samples, me)
            if not self._searches:
                self._check_strays(pulled, geometry)
            elif not (has_crossed := self._test_borders(pulled)):
                self._search_within_borders(pulled, geometry)
        self._bag.update({*heard} - self.apart)
        self._notes["stage"] = "group" if self.apart else "everybody"
        if (heard or refused) and self._bag.isdisjoint(heard):
            self._notes["alone"] = True
        if differ := self.differ:
            self._notes["differ"] = differ
        # The networks of this round were renamed for the group that the peer has just left.
        partners = [] if has_crossed else among(heard, sorted(self._bag | self._all_donors))
        if self._ends_period and not self._searches:
            self._weigh_as_a_circle(partners)
        self._count_round()
        return Choice(partners)

    def _count_round(self) -> None:
        """Count the rounds alone. In a long run, old refusals must not count for ever."""
        rounds = self._settings.rounds
        if self.apart and not (self._bag or self._all_donors):
            self._rounds_alone = min(self._rounds_alone + 1, rounds)
        elif self._t > rounds:
            self._rounds_alone = max(self._rounds_alone - 1, 0)

    def _geometry(self, pulled: PulledModels) -> Geometry:
        me, networks = self._settings.index, Networks.of(pulled)
        models = {j: networks.values(j) for j in (me, *pulled.accepted)}
        return Geometry(models, me, networks.trainable)

    def _test_borders(self, pulled: PulledModels) -> bool:
        """Measure what the borders are worth to this site. Tell whether it has crossed one."""
        heard = [j for j in pulled.accepted if j not in self._apart]
        mates = self._conference.test(self._t, heard, self._harm(pulled), self.bag)
        if mates is not None:
            self._take_placed(mates)
        return mates is not None

    def _search_within_borders(self, pulled: PulledModels, geometry: Geometry) -> None:
        beyond = self._beyond
        within = pulled._replace(accepted=[j for j in pulled.accepted if j not in beyond])
        s = self._settings
        has_news = self._is_unsettled or not (self._bag | self._apart).issuperset(within.accepted)
        if self._conference.borders.groups and not (has_news or self._t % s.tau == 0):
            # The conference has just sorted these peers, and this round is for its borders.
            self._check_strays(pulled, geometry)
        elif within.accepted == pulled.accepted:
            self._search(pulled, geometry)
        elif within.accepted:
            self._search(within, self._geometry(within))

    def _weigh_as_a_circle(self, partners: Sequence[int]) -> None:
        """Let all `partners` together count as k of them do. More of them then only lessen the
        noise of the mean, and the peer's own last training keeps its share of the final network."""
        if len(partners) > (k := self._settings.k):
            self._damping = {j: self._damping.get(j, 1.0) * k / len(partners) for j in partners}

    def _check_strays(self, pulled: PulledModels, geometry: Geometry) -> None:
        """Between two searches, leave those whose networks lie far off and do harm."""
        strays = geometry.strays()
        harm = self._harm(pulled)
        outside = self._apart | self._beyond
        members = [j for j in pulled.accepted if j not in outside]
        far = [j for j in members if j in strays]
        near = [j for j in members if j not in strays]
        if far and harm.of_strays(far, near):
            self._sort(far, bag=[], donors=[])
            self._is_unsettled = True
        donors = among(strays, sorted(self._all_donors))
        if donors and harm.of_bodies(donors, near):
            self._donors.difference_update(donors)
            self._conference.end_sharing(donors)

    def _search(self, pulled: PulledModels, geometry: Geometry) -> None:
        """Sort the peers that were heard into the bag, the donors of a body, and the rest."""
        heard = pulled.accepted
        harm = self._harm(pulled)
        far_off = geometry.strays()
        strays = [j for j in heard if j in far_off]
        bag = [j for j in heard if j not in strays]
        if not (strays and harm.of_strays(strays, bag)):
            strays, bag = [], heard
        geometries = [*self._of_heads(pulled), geometry]
        while bag and (far := self._harmful_side(pulled, geometries, bag)):
            bag = [j for j in bag if j not in far]
        # A body that was refused has gone its own way since, and stays out.
        refused = (self._apart - self._donors).union(strays)
        others = [j for j in heard if j not in bag and j not in refused]
        gives_bodies = bool(others) and self._shares_bodies and not harm.of_bodies(others, bag)
        before = self._apart
        self._sort(heard, bag=bag, donors=others if gives_bodies else [])
        self._refused.difference_update(heard)
        self._is_unsettled = self._apart != before and self._t <= self._settings.t1

    def _harmful_side(
        self, pulled: PulledModels, geometries: Sequence[Geometry], peers: Sequence[int]
    ) -> list[int]:
        """Return some of the `peers` whom a test shows to do harm, or else those who were left
        before and whom no test lets back in."""
        harm = self._harm(pulled)
        for kept in self._proposals(geometries, peers):
            near = [j for j in peers if j in kept]
            far = [j for j in peers if j not in kept]
            if far and harm.of_side(far, near, were_apart=self._were_apart(far)):
                return far
        # PANM always keeps the most similar peers, also for a peer that is like none of them.
        is_odd = len(peers) > 1 and any(geometry.is_farthest(peers) for geometry in geometries)
        # Profiles show little of a single small site, so this test stays hasty.
        if is_odd and self._harm(pulled, is_hasty=True).of_all(
            peers, were_apart=self._were_apart(peers)
        ):
            return [*peers]
        return self._not_cleared(harm, peers)

    def _not_cleared(self, harm: Harm, peers: Sequence[int]) -> list[int]:
        """Return those of the `peers` that a test has left before, unless a test clears them."""
        left = [j for j in peers if j in self._apart and j not in self._refused]
        # Newcomers alone are no yardstick, since they may be of the side that was left.
        has_member = not self._bag.isdisjoint(peers)
        near = [j for j in peers if j not in left] if has_member else []
        return [] if not left or harm.clears(left, near) else left

    def _were_apart(self, peers: Sequence[int]) -> bool:
        """Tell whether most of these peers were left before, or are new among many who were."""
        has_left_many = OUTNUMBERED * len(self._apart) > len(self._bag)
        suspects = [j for j in peers if j in self._apart or (has_left_many and j not in self._bag)]
        return 2 * len(suspects) > len(peers)

    def _proposals(
        self, geometries: Sequence[Geometry], peers: Sequence[int]
    ) -> list[frozenset[int]]:
        """Renew NSMC's neighbours, and return the sides that this peer might keep, in the order
        in which they are tested. The samples that will test them have no part in this, or the tests
        would find what they were shown.

        [choice] The least similar peer is first tried by itself, or one mislabelled device would
        take healthy ones with it. NAEM begins with the peers above the mean, since the bag begins
        with everybody. It needs no guard of its own here, and so works for few peers, too.
        """
        cosines = [geometry.cosines(peers) for geometry in geometries]
        similarities = dict(zip(peers, np.mean(cosines, axis=0).tolist(), strict=True))
        self._nearest = nsmc.neighbours(similarities, self._settings.k)
        everybody = frozenset(peers)
        sides = [everybody - {min(peers, key=similarities.__getitem__)}]
        for y in cosines:
            found = naem.fit_two_gaussians(y, initial=y > y.mean(), guarded=False)
            if found.separated:
                sides.append(frozenset(compress(peers, found.same)))
        sides.append(everybody - self._apart)
        if self._t <= self._settings.t1:
            sides.append(frozenset(self._nearest))
        return [*dict.fromkeys(sides)]

    def _of_heads(self, pulled: PulledModels) -> list[Geometry]:
        """Return the geometry of the heads, if the networks have any. Labels that conflict show
        there, and other inputs in the whole network."""
        me, networks = self._settings.index, Networks.of(pulled)
        if not networks.head:
            return []
        models = {j: networks.values(j) for j in (me, *pulled.accepted)}
        heads = {j: np.concatenate([own[at] for at in networks.head]) for j, own in models.items()}
        return [Geometry(heads, me, None)]

    def _harm(self, pulled: PulledModels, *, is_hasty: bool = False) -> Harm:
        s = self._settings
        validates = self._t <= s.validated_until
        # A hasty test is for conflicts that nothing else would show in time.
        is_informed = self._conference.has_compared_classes or bool(self._conference.borders.groups)
        is_early = self._is_early and (is_hasty or not is_informed)
        return Harm(pulled, s.index, validates=validates, is_early=is_early)

    @property
    def _is_early(self) -> bool:
        return self._t <= early_rounds(self._settings)

    @property
    def _ends_period(self) -> bool:
        """Whether this is the last round that merges, which has a wide circle. A user's step may
        still have its full rate, so that networks part again after any earlier one."""
        s = self._settings
        ends = self._t == s.rounds if s.periods is None else s.periods.ends(self._t)
        # Where all rounds merge, wide circles would multiply the traffic.
        return s.merge is not None and ends and not s.merges(self._t - s.merge_rounds)

    @property
    def _shares_bodies(self) -> bool:
        return self._t <= last_common_body(self._settings)

    @property
    def _beyond(self) -> set[int]:
        """The peers beyond a border whose heads are of no use here."""
        borders = self._conference.borders
        return borders.members.difference(borders.renamings)

    @property
    def _all_donors(self) -> set[int]:
        return self._donors | (self._conference.borders.donors(self._t) - self._apart)

    def _sort(self, heard: Sequence[int], *, bag: Sequence[int], donors: Sequence[int]) -> None:
        self._bag = self._bag.difference(heard).union(bag)
        self._apart = self._apart.union(heard).difference(bag)
        self._donors = self._donors.difference(heard).union(donors)

    @property
    def bag(self) -> frozenset[int]:
        """The peers of the own group."""
        return frozenset(self._bag - self._conference.borders.members)

    @property
    def apart(self) -> frozenset[int]:
        """The peers that are left out of the bag on evidence."""
        return frozenset(self._apart | self._conference.borders.members)

    @property
    def renamings(self) -> Mapping[int, Mapping[int, int]]:
        """See `GroupingMatcher`."""
        return self._conference.borders.renamings

    @property
    def is_unlike_all(self) -> bool:
        """See `GroupingMatcher`."""
        return not self._bag and 2 * self._rounds_alone > self._settings.rounds

    @property
    def heads(self) -> frozenset[int]:
        """See `GroupingMatcher`."""
        return frozenset(self._bag)

    @property
    def differ(self) -> str | None:
        """See `GroupingMatcher`."""
        return self._conference.differ if self.apart else None

    @property
    def damping(self) -> Mapping[int, float]:
        """The factors of those of this round's networks that count for less."""
        return self._damping

    def state(self) -> dict[str, Any]:
        """Return how the peers are sorted."""
        return {
            "bag": sorted(self._bag),
            "apart": sorted(self._apart),
            "donors": sorted(self._donors),
            "refused": sorted(self._refused),
            "nearest": self._nearest,
            "unsettled": self._is_unsettled,
            "alone": self._rounds_alone,
            "conference": self._conference.state(),
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        names = ("bag", "apart", "donors", "refused")
        check_keys(state, *names, "nearest", "unsettled", "alone", "conference")
        nearest = read_peers(state["nearest"], self._settings)
        peers = [set(read_peers(state[name], self._settings)) for name in names]
        self._conference.restore(state["conference"])
        self._bag, self._apart, self._donors, self._refused = peers
        self._nearest, self._rounds_alone = nearest, read_count(state["alone"])
        self._is_unsettled = bool(state["unsettled"])


def _damping(geometry: Geometry, samples: Mapping[int, int], me: int) -> dict[int, float]:
    """Return the factors with which the strays move a mean no more than if they were none.

    A test on few samples can miss a training that has blown up, and one such mean spoils all later
    rounds. [choice] A peer may go farther by as much as it has more samples than the median one,
    since it may take more steps.
    """
    usual = median(samples.values()) if samples else 0
    factors = {
        j: share * max(1, samples[j] / usual if usual else 1)
        for j, share in geometry.strays().items()
    }
    # The factor is 0 where most networks are the same, and then no distance is the usual one.
    return {j: factor for j, factor in factors.items() if j != me and 0 < factor < 1}
